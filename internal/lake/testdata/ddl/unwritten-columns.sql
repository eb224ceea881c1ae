-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "kept", "n", "added",
    coalesce(try(from_base64((try_cast("#head" AS JSON)->>'valueBase64'))),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "#text",
    coalesce(try_cast(regexp_extract("#number6", '^[-0-9]+\z') AS BIGINT),
      CASE WHEN abs(try_cast("#number6" AS DOUBLE)) < 9007199254740992 AND try_cast("#number6" AS DOUBLE) % 1 = 0
      THEN try_cast(try_cast("#number6" AS DOUBLE) AS BIGINT) END) AS "kept",
    CASE json_extract_string("#envelope", '/value/n') WHEN 'true' THEN true WHEN 'false' THEN false END AS "n",
    CASE WHEN abs(try_cast("#number9" AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast("#number9" AS DOUBLE) END AS "added"
  FROM (SELECT *,
    regexp_extract(json_extract_string("#envelope", '/value/kept'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z') AS "#number6",
    regexp_extract(json_extract_string("#envelope", '/value/added'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z') AS "#number9"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
      head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
      payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
      replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
        '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload, dt, hour
    FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
        substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
      FROM read_csv('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
        hive_partitioning = true, hive_types = {tenant: 'VARCHAR', queue: 'VARCHAR', dt: 'DATE', hour: 'VARCHAR'},
        columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
        max_line_size = 67108864, buffer_size = 67108864, filename = true)
      WHERE NOT ends_with(filename, '.parquet')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "#text",
    "kept",
    CASE json_extract_string("#envelope", '/value/n') WHEN 'true' THEN true WHEN 'false' THEN false END AS "n",
    CASE WHEN abs(try_cast("#number9" AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast("#number9" AS DOUBLE) END AS "added"
  FROM (SELECT *,
    regexp_extract(json_extract_string("#envelope", '/value/added'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z') AS "#number9"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, "offset", transaction_id, ts, "#6" AS "kept",
      payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
      replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
        '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
      regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
      nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
    FROM read_parquet('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
        hive_partitioning = false, filename = true, schema = MAP {
          1: {name: 'partition', type: 'VARCHAR', default_value: NULL},
          2: {name: 'offset', type: 'BIGINT', default_value: NULL},
          3: {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
          4: {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
          5: {name: 'payload', type: 'VARCHAR', default_value: NULL},
          6: {name: '#6', type: 'BIGINT', default_value: NULL}})
    WHERE ends_with(filename, '.parquet'))))));

-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "kept", "n", "added",
    coalesce(nullif(tryBase64Decode(JSONExtract("#head", 'valueBase64', 'Nullable(String)')), ''),
      CASE WHEN "#head" LIKE '%,"text":%' THEN JSONExtract("#head", 'text', 'Nullable(String)')
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(JSONExtract("#head", 'suffix', 'Nullable(String)'), '') END) AS "_kafka_value"
  FROM (SELECT *, nullif(extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*(?:\\\\.[^"\\\\]*)*"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*(?:\\\\.[^"\\\\]*)*")*\\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    coalesce(accurateCastOrNull(extract("#number6", '^[-0-9]+\x5cz'), 'Int64'),
      CASE WHEN abs(JSONExtract(replaceRegexpOne("#number6", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) < 9007199254740992 AND JSONExtract(replaceRegexpOne("#number6", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') % 1 = 0
      THEN accurateCastOrNull(JSONExtract(replaceRegexpOne("#number6", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)'), 'Int64') END) AS "kept",
    CASE JSONExtractString("#envelope", 'value', 'n') WHEN 'true' THEN true WHEN 'false' THEN false END AS "n",
    CASE WHEN abs(JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) <= 1.7976931348623157e+308 THEN JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') END AS "added"
  FROM (SELECT *,
    extract(if(JSONType("#envelope", 'value', 'kept') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'kept'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'kept')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number6",
    extract(if(JSONType("#envelope", 'value', 'added') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'added'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'added')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number9"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT JSONExtractString(head, 'partition') AS partition,
      JSONExtractInt(head, 'offset') AS offset, JSONExtractString(head, 'transactionId') AS transaction_id,
      parseDateTime64BestEffort(JSONExtractString(head, 'ts'), 6, 'UTC') AS ts, payload, dt, hour
    FROM (SELECT concat(substr(line, 1, position(line, ',"payload":') - 1), '}') AS head,
        substr(line, position(line, ',"payload":') + 11, length(line) - position(line, ',"payload":') - 11) AS payload,
        extract(_path, 'dt=([0-9-]+)') AS dt, extract(_path, 'hour=([0-9]+)') AS hour
      FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.{jsonl,jsonl.gz,jsonl.zst}', 'LineAsString', 'line String')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "kept",
    CASE JSONExtractString("#envelope", 'value', 'n') WHEN 'true' THEN true WHEN 'false' THEN false END AS "n",
    CASE WHEN abs(JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) <= 1.7976931348623157e+308 THEN JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') END AS "added"
  FROM (SELECT *,
    extract(if(JSONType("#envelope", 'value', 'added') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'added'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'added')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number9"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "kept",
      extract(_path, 'dt=([0-9-]+)') AS dt, extract(_path, 'hour=([0-9]+)') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "kept" Nullable(Int64)'))))));

-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE TEMPORARY VIEW `_orders_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, `kept` BIGINT, dt DATE, hour STRING)
USING parquet
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `kept`, `n`, `added`,
    coalesce(try_to_binary(from_json(`#head`, 'valueBase64 STRING').valueBase64, 'base64'),
      CASE WHEN `#head` LIKE '%,"text":%' THEN CAST(from_json(`#head`, 'text STRING').text AS BINARY)
      WHEN substr(payload, length(`#head`), 9) = ',"value":'
      THEN CAST(substr(payload, length(`#head`) + 9, length(payload) - length(`#head`) - 9)
        || coalesce(from_json(`#head`, 'suffix STRING').suffix, '') AS BINARY) END) AS `_kafka_value`
  FROM (SELECT *, nullif(regexp_extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*+(?:\\\\.[^"\\\\]*+)*+")*+\\])*+', 0), '') || '}' AS `#head`
  FROM (
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    coalesce(try_cast(regexp_extract(`#number6`, '^[-0-9]+\u005cz', 0) AS BIGINT),
      CASE WHEN abs(try_cast(`#number6` AS DOUBLE)) < 9007199254740992 AND try_cast(`#number6` AS DOUBLE) % 1 = 0
      THEN try_cast(try_cast(`#number6` AS DOUBLE) AS BIGINT) END) AS `kept`,
    CASE from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`n`: STRING>>')['value']['n'] WHEN 'true' THEN true WHEN 'false' THEN false END AS `n`,
    CASE WHEN abs(try_cast(`#number9` AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast(`#number9` AS DOUBLE) END AS `added`
  FROM (SELECT *,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`kept`: STRING>>')['value']['kept'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number6`,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`added`: STRING>>')['value']['added'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number9`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
    FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
      FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
        substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
        FROM `_orders_jsonl`)))))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    `kept`,
    CASE from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`n`: STRING>>')['value']['n'] WHEN 'true' THEN true WHEN 'false' THEN false END AS `n`,
    CASE WHEN abs(try_cast(`#number9` AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast(`#number9` AS DOUBLE) END AS `added`
  FROM (SELECT *,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`added`: STRING>>')['value']['added'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number9`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `kept`
    FROM `_orders_parquet`)))));

