-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c
CREATE OR REPLACE VIEW "a_b_c" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/dt=*/hour=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a%2Fb.c/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')));

-- tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2
CREATE OR REPLACE VIEW "a_b_c_2" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/hour=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=a_b_c_2/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')));

-- tenant=00000000-0000-0000-0000-000000000001/queue=events
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE VIEW "events" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=events/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})));

-- tenant=00000000-0000-0000-0000-000000000001/queue=mixed
CREATE OR REPLACE VIEW "mixed" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed/dt=*/hour=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=mixed/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')));

-- tenant=00000000-0000-0000-0000-000000000001/queue=order
CREATE OR REPLACE VIEW "order" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/dt=*/hour=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=order/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
    head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
      substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
    FROM read_csv('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*', hive_partitioning = false,
      columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
      max_line_size = 67108864, buffer_size = 67108864, filename = true)
    WHERE NOT ends_with(filename, '.parquet'))
UNION ALL
SELECT partition, "offset", transaction_id, ts,
    payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
    replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
      '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
    regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
    nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
  FROM read_parquet('s3://lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
      hive_partitioning = false, filename = true, schema = MAP {
        'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
        'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
        'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
        'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
        'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
  WHERE ends_with(filename, '.parquet')));

