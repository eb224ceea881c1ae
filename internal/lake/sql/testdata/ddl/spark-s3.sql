-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c');
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c');
CREATE OR REPLACE TEMPORARY VIEW `a_b_c` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_a_b_c_jsonl`))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_a_b_c_parquet`));

-- tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_2_jsonl_by_day` (line STRING, dt DATE)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2');
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_2_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2');
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_2_parquet_by_day` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2');
CREATE OR REPLACE TEMPORARY VIEW `_a_b_c_2_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2');
CREATE OR REPLACE TEMPORARY VIEW `a_b_c_2` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, CAST(NULL AS STRING) AS hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_a_b_c_2_jsonl_by_day`))
UNION ALL
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_a_b_c_2_jsonl`))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, CAST(NULL AS STRING) AS hour
  FROM `_a_b_c_2_parquet_by_day`
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_a_b_c_2_parquet`));

-- tenant=00000000-0000-0000-0000-000000000001/queue=events
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE TEMPORARY VIEW `_events_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events/dt=*/hour=*/w-*',
  pathGlobFilter '*',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events');
CREATE OR REPLACE TEMPORARY VIEW `events` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_events_parquet`));

-- tenant=00000000-0000-0000-0000-000000000001/queue=mixed
CREATE OR REPLACE TEMPORARY VIEW `_mixed_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed');
CREATE OR REPLACE TEMPORARY VIEW `_mixed_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed');
CREATE OR REPLACE TEMPORARY VIEW `mixed` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_mixed_jsonl`))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_mixed_parquet`));

-- tenant=00000000-0000-0000-0000-000000000001/queue=order
CREATE OR REPLACE TEMPORARY VIEW `_order_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order');
CREATE OR REPLACE TEMPORARY VIEW `_order_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order');
CREATE OR REPLACE TEMPORARY VIEW `order` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_order_jsonl`))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_order_parquet`));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE TEMPORARY VIEW `_orders_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, dt DATE, hour STRING)
USING parquet
OPTIONS (path 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath 's3a://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(unbase64(CASE WHEN from_json(`#head`, 'valueBase64 STRING').valueBase64
        RLIKE '^(?:[A-Za-z0-9+/]{4})*+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?\\z'
        THEN from_json(`#head`, 'valueBase64 STRING').valueBase64 END),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
  FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
    FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
      substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
      FROM `_orders_jsonl`))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour
  FROM `_orders_parquet`));

