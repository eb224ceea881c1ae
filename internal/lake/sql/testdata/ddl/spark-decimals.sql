-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, `amount` decimal(18,2), `day` date, dt DATE, hour STRING)
USING parquet
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `amount`, `day`,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    CAST(CAST(CASE WHEN `#digits6` = '' OR `#kept6` < 0 THEN 0
      WHEN `#kept6` <= 18
      THEN nullif(try_cast(substr('0' || `#digits6` || '000000000000000000', 1, `#kept6` + 1) AS BIGINT)
        + CASE WHEN substr(`#digits6`, `#kept6` + 1, 1) >= '5' THEN 1 ELSE 0 END, 1000000000000000000)
        * CASE WHEN `#number6` LIKE '-%' THEN -1 ELSE 1 END END AS decimal(18,0))
      * CAST('0.01' AS decimal(19,2)) AS decimal(18,2)) AS `amount`,
    try_cast(regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`day`: STRING>>')['value']['day'], '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\u005cz', 0) AS DATE) AS `day`
  FROM (SELECT *,
    replace(regexp_replace(`#number6`,
        '^[-0.]*([0-9.]*).*', '\u00241'), '.', '') AS `#digits6`,
    length(replace(regexp_replace(`#number6`,
        '^[-0.]*([0-9.]*).*', '\u00241'), '.', '')) - length(regexp_replace(`#number6`,
        '^[-0-9]*[.]?([0-9]*).*', '\u00241'))
      + try_cast(regexp_replace(`#number6` || 'e0',
        '^[^eE]*[eE][+]?(-?)0*([0-9]{1,9}).*', '\u00241\u00242') AS BIGINT) + 2 AS `#kept6`
  FROM (SELECT *,
    nullif(regexp_extract(if((position('amount' IN `#quoted_envelope`) > 0 OR position('\u005c' IN `#quoted_envelope`) > 0)
      AND `#quoted_envelope` RLIKE '^\\s*[{]' AND from_json(`#quoted_envelope`, 'MAP<STRING, STRING>') IS NULL,
      raise_error('cannot compute the column amount, because a payload is too deep or too large for this engine: use queen lake ddl --for duckdb'),
      substr(from_json(from_json(`#quoted_envelope`, 'MAP<STRING, STRING>')['_value'], 'MAP<STRING, STRING>')['_amount'], 2)), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0), '') AS `#number6`
  FROM (SELECT *,
    regexp_replace(`#envelope`, '"([^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+)"|(-?[0-9][-+.0-9eE]*+)', '"_$1$2"') AS `#quoted_envelope`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
    FROM `_orders_parquet`
    WHERE dt <= DATE '2026-10-03' AND (dt < DATE '2026-10-03' OR ts < TIMESTAMP '2026-10-03 06:00:01.000000Z'))))))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    `amount`,
    `day`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `amount`, `day`
    FROM `_orders_parquet`
    WHERE dt >= DATE '2026-10-03' AND ts >= TIMESTAMP '2026-10-03 06:00:01.000000Z')));

