-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- Each view reads one format. Its queries fail if the queue's format changes.
-- Run the statements one at a time.
-- tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c
DROP TABLE IF EXISTS `_a_b_c_jsonl`;
CREATE EXTERNAL TABLE `_a_b_c_jsonl` (line string)
PARTITIONED BY (dt string, hour string)
STORED AS TEXTFILE
LOCATION 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "a_b_c" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id,
    CAST(at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS timestamp) AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM "_a_b_c_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

-- tenant=00000000-0000-0000-0000-000000000001/queue=events
DROP TABLE IF EXISTS `_events_parquet`;
CREATE EXTERNAL TABLE `_events_parquet` (`partition` string, `offset` bigint, transaction_id string, ts bigint, payload string)
PARTITIONED BY (dt string, hour string)
STORED AS PARQUET
LOCATION 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "events" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id,
    CAST(CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS timestamp) AS ts,
    payload, dt, hour
  FROM "_events_parquet"));

-- tenant=00000000-0000-0000-0000-000000000001/queue=order
DROP TABLE IF EXISTS `_order_jsonl`;
CREATE EXTERNAL TABLE `_order_jsonl` (line string)
PARTITIONED BY (dt string, hour string)
STORED AS TEXTFILE
LOCATION 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "order" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id,
    CAST(at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS timestamp) AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM "_order_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
DROP TABLE IF EXISTS `_orders_jsonl`;
CREATE EXTERNAL TABLE `_orders_jsonl` (line string)
PARTITIONED BY (dt string, hour string)
STORED AS TEXTFILE
LOCATION 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/'
TBLPROPERTIES (
  'projection.enabled' = 'true', 'projection.dt.type' = 'date', 'projection.dt.format' = 'yyyy-MM-dd', 'projection.dt.range' = '2026-10-03,NOW',
  'projection.hour.type' = 'integer', 'projection.hour.range' = '0,23', 'projection.hour.digits' = '2',
  'storage.location.template' = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=${dt}/hour=${hour}/');
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id,
    CAST(at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS timestamp) AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM "_orders_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

