-- tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c
CREATE TABLE hive.default."_a_b_c_jsonl" (line varchar, dt varchar, hour varchar)
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c', format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour']);
CALL hive.system.sync_partition_metadata('default', '_a_b_c_jsonl', 'ADD');
CREATE OR REPLACE VIEW hive.default."a_b_c" AS
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id, json_extract_scalar(head, '$.ts') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_a_b_c_jsonl");

-- tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2
CREATE TABLE hive.default."_a_b_c_2_2_jsonl" (line varchar, dt varchar, hour varchar)
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2', format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour']);
CALL hive.system.sync_partition_metadata('default', '_a_b_c_2_2_jsonl', 'ADD');
CREATE OR REPLACE VIEW hive.default."a_b_c_2_2" AS
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id, json_extract_scalar(head, '$.ts') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_a_b_c_2_2_jsonl");

-- tenant=00000000-0000-0000-0000-000000000001/queue=events
CREATE TABLE hive.default."events" ("partition" varchar, "offset" bigint, transaction_id varchar, ts timestamp(6), payload varchar, dt varchar, hour varchar)
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events', format = 'PARQUET', partitioned_by = ARRAY['dt', 'hour']);
CALL hive.system.sync_partition_metadata('default', 'events', 'ADD');

-- tenant=00000000-0000-0000-0000-000000000001/queue=order
CREATE TABLE hive.default."_order_jsonl" (line varchar, dt varchar, hour varchar)
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order', format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour']);
CALL hive.system.sync_partition_metadata('default', '_order_jsonl', 'ADD');
CREATE OR REPLACE VIEW hive.default."order" AS
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id, json_extract_scalar(head, '$.ts') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_order_jsonl");

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE TABLE hive.default."_orders_jsonl" (line varchar, dt varchar, hour varchar)
WITH (external_location = 's3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders', format = 'TEXTFILE', partitioned_by = ARRAY['dt', 'hour']);
CALL hive.system.sync_partition_metadata('default', '_orders_jsonl', 'ADD');
CREATE OR REPLACE VIEW hive.default."orders" AS
SELECT json_extract_scalar(head, '$.partition') AS "partition",
    CAST(json_extract_scalar(head, '$.offset') AS bigint) AS "offset",
    json_extract_scalar(head, '$.transactionId') AS transaction_id, json_extract_scalar(head, '$.ts') AS ts,
    payload, dt, hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM hive.default."_orders_jsonl");

