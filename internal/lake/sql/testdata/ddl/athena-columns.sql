-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- Each view reads one format. Its queries fail if the queue's format changes.
-- Run the statements one at a time.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
DROP TABLE IF EXISTS `_orders_parquet`;
CREATE EXTERNAL TABLE `_orders_parquet` (`partition` string, `offset` bigint, transaction_id string, ts bigint, payload string, `select` string, `n` bigint, `x` double, `b` boolean, `at` bigint)
PARTITIONED BY (dt string, hour string)
STORED AS PARQUET
LOCATION '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "select", "n", "x", "b", "at",
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "select",
    "n",
    "x",
    "b",
    CAST(at_timezone(try_cast(replace(regexp_replace(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(json_extract_scalar("#envelope", '$["value"]["at"]'),
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '$1.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '$2 $1 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0$1'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \([\s\S]*\))?\z', '$3-$2:010203040506070809101112-$1T$4Z$5'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\z', '$1$2$3$4$5'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\[[ -~]*\])?| ([+-][0-9]{4}) [ -~]*)\z', '$1T$2$3$4'),
        '^(.{16})([^:.])', '$1:00$2'),
        'UTC\z', 'Z'),
        '([+-][0-9]{2})\z', '$1:00'),
        '([+-][0-9]{2})([0-9]{2})\z', '$1:$2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\z'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS timestamp) AS "at"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE format('{"value":%s}', payload) END AS "#envelope"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS ts,
      payload, dt, hour, "select", "n", "x", "b"
    FROM "_orders_parquet"
    WHERE dt <= '2026-10-03' AND (dt < '2026-10-03' OR ts < 1791007201000000)))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "select",
    "n",
    "x",
    "b",
    "at"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS ts,
      payload, dt, hour, "select", "n", "x", "b",
      CAST(CAST(at_timezone(from_unixtime_nanos(CAST("at" AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS "at"
    FROM "_orders_parquet"
    WHERE dt >= '2026-10-03' AND ts >= 1791007201000000)));

