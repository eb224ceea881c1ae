-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- Each view reads one format. Its queries fail if the queue's format changes.
-- Run the statements one at a time.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
DROP TABLE IF EXISTS `_orders_parquet`;
CREATE EXTERNAL TABLE `_orders_parquet` (`partition` string, `offset` bigint, transaction_id string, ts bigint, payload string, `amount` decimal(18,2), `day` date)
PARTITIONED BY (dt string, hour string)
STORED AS PARQUET
LOCATION '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "amount", "day",
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    CAST(CAST(CASE WHEN "#digits6" = '' OR "#kept6" < 0 THEN 0
      WHEN "#kept6" <= 18
      THEN nullif(try_cast(substr('0' || "#digits6" || '000000000000000000', 1, "#kept6" + 1) AS bigint)
        + CASE WHEN substr("#digits6", "#kept6" + 1, 1) >= '5' THEN 1 ELSE 0 END, 1000000000000000000)
        * CASE WHEN "#number6" LIKE '-%' THEN -1 ELSE 1 END END AS decimal(18,0))
      * CAST('0.01' AS decimal(19,2)) AS decimal(18,2)) AS "amount",
    try_cast(regexp_extract(json_extract_scalar("#envelope", '$["value"]["day"]'), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\z') AS date) AS "day"
  FROM (SELECT *,
    replace(regexp_replace("#number6",
        '^[-0.]*([0-9.]*).*', '$1'), '.', '') AS "#digits6",
    length(replace(regexp_replace("#number6",
        '^[-0.]*([0-9.]*).*', '$1'), '.', '')) - length(regexp_replace("#number6",
        '^[-0-9]*[.]?([0-9]*).*', '$1'))
      + try_cast(regexp_replace("#number6" || 'e0',
        '^[^eE]*[eE][+]?(-?)0*([0-9]{1,9}).*', '$1$2') AS bigint) + 2 AS "#kept6"
  FROM (SELECT *,
    nullif(regexp_extract(json_extract_scalar("#envelope", '$["value"]["amount"]'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z'), '') AS "#number6"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE format('{"value":%s}', payload) END AS "#envelope"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS ts,
      payload, dt, hour
    FROM "_orders_parquet"
    WHERE dt <= '2026-10-03' AND (dt < '2026-10-03' OR ts < 1791007201000000)))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "amount",
    "day"
  FROM (SELECT "partition", "offset", transaction_id,
      CAST(CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS ts,
      payload, dt, hour, "amount", "day"
    FROM "_orders_parquet"
    WHERE dt >= '2026-10-03' AND ts >= 1791007201000000)));

