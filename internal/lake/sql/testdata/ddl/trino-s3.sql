-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- Each view reads one format. Its queries fail if the queue's format changes.
-- The catalog hive needs hive.partition-projection-enabled=true.
CREATE SCHEMA IF NOT EXISTS hive.default;
-- tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c
DROP TABLE IF EXISTS hive.default."_a_b_c_jsonl";
CREATE TABLE hive.default."_a_b_c_jsonl" (line varchar,
  dt varchar WITH (partition_projection_type = 'date', partition_projection_format = 'yyyy-MM-dd',
    partition_projection_range = ARRAY['2026-10-03', 'NOW']),
  hour varchar WITH (partition_projection_type = 'integer', partition_projection_digits = 2,
    partition_projection_range = ARRAY['0', '23']))
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c',
  format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour'], partition_projection_enabled = true);
CREATE OR REPLACE VIEW hive.default."a_b_c" AS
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
    at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_a_b_c_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

-- tenant=00000000-0000-0000-0000-000000000001/queue=events
DROP TABLE IF EXISTS hive.default."_events_parquet";
CREATE TABLE hive.default."_events_parquet" ("partition" varchar, "offset" bigint, transaction_id varchar, ts bigint, payload varchar,
  dt varchar WITH (partition_projection_type = 'date', partition_projection_format = 'yyyy-MM-dd',
    partition_projection_range = ARRAY['2026-10-03', 'NOW']),
  hour varchar WITH (partition_projection_type = 'integer', partition_projection_digits = 2,
    partition_projection_range = ARRAY['0', '23']))
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events',
  format = 'PARQUET', partitioned_by = ARRAY['dt', 'hour'], partition_projection_enabled = true);
CREATE OR REPLACE VIEW hive.default."events" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(try(from_base64(json_extract_scalar("#head", '$.valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN to_utf8(json_extract_scalar("#head", '$.text'))
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN to_utf8(substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(json_extract_scalar("#head", '$.suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id,
    CAST(at_timezone(from_unixtime_nanos(CAST(ts AS decimal(19)) * 1000), 'UTC') AS timestamp(6) with time zone) AS ts,
    payload, dt, hour
  FROM hive.default."_events_parquet"));

-- tenant=00000000-0000-0000-0000-000000000001/queue=order
DROP TABLE IF EXISTS hive.default."_order_jsonl";
CREATE TABLE hive.default."_order_jsonl" (line varchar,
  dt varchar WITH (partition_projection_type = 'date', partition_projection_format = 'yyyy-MM-dd',
    partition_projection_range = ARRAY['2026-10-03', 'NOW']),
  hour varchar WITH (partition_projection_type = 'integer', partition_projection_digits = 2,
    partition_projection_range = ARRAY['0', '23']))
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order',
  format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour'], partition_projection_enabled = true);
CREATE OR REPLACE VIEW hive.default."order" AS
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
    at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_order_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
DROP TABLE IF EXISTS hive.default."_orders_jsonl";
CREATE TABLE hive.default."_orders_jsonl" (line varchar,
  dt varchar WITH (partition_projection_type = 'date', partition_projection_format = 'yyyy-MM-dd',
    partition_projection_range = ARRAY['2026-10-03', 'NOW']),
  hour varchar WITH (partition_projection_type = 'integer', partition_projection_digits = 2,
    partition_projection_range = ARRAY['0', '23']))
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders',
  format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour'], partition_projection_enabled = true);
CREATE OR REPLACE VIEW hive.default."orders" AS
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
    at_timezone(try_cast(replace(regexp_replace(json_extract_scalar(head, '$.ts'), '([.][0-9]{6})[0-9]+', '$1'), 'T', ' ') AS timestamp(6) with time zone), 'UTC') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_orders_jsonl"
    WHERE CAST(if(starts_with(line, '{'), 'true', 'an object is not JSONL: run queen lake ddl again') AS boolean))));

