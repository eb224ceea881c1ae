-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- Each view reads one format. Its queries fail if the queue's format changes.
-- The catalog hive needs hive.partition-projection-enabled=true.
CREATE SCHEMA IF NOT EXISTS hive.default;
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
DROP TABLE IF EXISTS hive.default."_orders_parquet";
CREATE TABLE hive.default."_orders_parquet" ("partition" varchar, "offset" bigint, transaction_id varchar, ts bigint, payload varchar, "select" varchar, "n" bigint, "x" double, "b" boolean, "at" bigint,
  dt varchar WITH (partition_projection_type = 'date', partition_projection_format = 'yyyy-MM-dd',
    partition_projection_range = ARRAY['2026-10-03', 'NOW']),
  hour varchar WITH (partition_projection_type = 'integer', partition_projection_digits = 2,
    partition_projection_range = ARRAY['0', '23']))
WITH (external_location = '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders',
  format = 'PARQUET', partitioned_by = ARRAY['dt', 'hour'], partition_projection_enabled = true);
CREATE OR REPLACE VIEW hive.default."orders" AS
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
    at_timezone(try_cast(replace(regexp_replace(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(json_extract_scalar("#envelope", '$["value"]["at"]'),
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
        '([+-][0-9]{2})([0-9]{2})\z', '$1:$2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\z'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS "at"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE format('{"value":%s}', payload) END AS "#envelope"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS ts,
      payload, dt, hour, "select", "n", "x", "b"
    FROM hive.default."_orders_parquet"
    WHERE dt <= '2026-10-03' AND (dt < '2026-10-03' OR ts < 1791007201000000)))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "select",
    "n",
    "x",
    "b",
    "at"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS ts,
      payload, dt, hour, "select", "n", "x", "b",
      CAST(at_timezone(from_unixtime_nanos(CAST("at" AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS "at"
    FROM hive.default."_orders_parquet"
    WHERE dt >= '2026-10-03' AND ts >= 1791007201000000)));

