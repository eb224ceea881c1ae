-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "kept", "n", "added",
    coalesce(from_base64(CASE WHEN regexp_full_match((try_cast("#head" AS JSON)->>'valueBase64'),
        '(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?')
        THEN (try_cast("#head" AS JSON)->>'valueBase64') END),
      CASE WHEN "#head" LIKE '%,"text":%' THEN encode((try_cast("#head" AS JSON)->>'text'))
      WHEN substr("#text", length("#head"), 9) = ',"value":'
      THEN encode(substr("#text", length("#head") + 9, length("#text") - length("#head") - 9)
        || coalesce((try_cast("#head" AS JSON)->>'suffix'), '')) END) AS "_kafka_value"
  FROM (SELECT *, nullif(regexp_extract("#text", '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\]*(?:\\.[^"\\]*)*"|,"headers":\[(?:[^"\]]|"[^"\\]*(?:\\.[^"\\]*)*")*\])*'), '') || '}' AS "#head"
  FROM (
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
          'partition': {name: 'partition', type: 'VARCHAR', default_value: NULL},
          'offset': {name: 'offset', type: 'BIGINT', default_value: NULL},
          'transaction_id': {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
          'ts': {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
          'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL},
          'kept': {name: '#6', type: 'BIGINT', default_value: NULL}}))))));

-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- ClickHouse 25.8 needs this setting in every session that reads the views, or in the user's profile.
SET use_hive_partitioning = 0;
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "kept", "n", "added",
    coalesce(nullif(if((SELECT count() FROM system.functions WHERE name = 'tryBase64Decode') > 0,
        tryBase64Decode(JSONExtract("#head", 'valueBase64', 'Nullable(String)')),
        substr(unbin(replaceRegexpAll(bin(translate(
          extract(JSONExtract("#head", 'valueBase64', 'Nullable(String)'), '^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$'),
          'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=',
          unhex('000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f40'))),
          '..(.{6})', '\\1')), 1, intDiv(length(replaceAll(JSONExtract("#head", 'valueBase64', 'Nullable(String)'), '=', '')) * 3, 4))), ''),
      CASE WHEN "#head" LIKE '%,"text":%' THEN JSONExtract("#head", 'text', 'Nullable(String)')
      WHEN substr(payload, length("#head"), 9) = ',"value":'
      THEN substr(payload, length("#head") + 9, length(payload) - length("#head") - 9)
        || coalesce(JSONExtract("#head", 'suffix', 'Nullable(String)'), '') END) AS "_kafka_value"
  FROM (SELECT *, nullif(extract(payload, '^[{]"kafka":1,"timestamp":-?[0-9]+(?:,"(?:key|keyBase64|suffix|text|valueBase64)":"[^"\\\\]*(?:\\\\.[^"\\\\]*)*"|,"headers":\\[(?:[^"\\]]|"[^"\\\\]*(?:\\\\.[^"\\\\]*)*")*\\])*'), '') || '}' AS "#head"
  FROM (
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "kept",
    CASE JSONExtractString("#envelope", 'value', 'n') WHEN 'true' THEN true WHEN 'false' THEN false END AS "n",
    CASE WHEN abs(JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) <= 1.7976931348623157e+308 THEN JSONExtract(replaceRegexpOne("#number9", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') END AS "added"
  FROM (SELECT *,
    extract(if(JSONType("#envelope", 'value', 'added') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'added'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'added')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number9"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "kept",
      extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "kept" Nullable(Int64)'))))))
SETTINGS use_hive_partitioning = 0;

-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, `kept` BIGINT, dt DATE, hour STRING)
USING parquet
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `kept`, `n`, `added`,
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
    `kept`,
    CASE from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`n`: STRING>>')['value']['n'] WHEN 'true' THEN true WHEN 'false' THEN false END AS `n`,
    CASE WHEN abs(try_cast(`#number9` AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast(`#number9` AS DOUBLE) END AS `added`
  FROM (SELECT *,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`added`: STRING>>')['value']['added'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number9`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `kept`
    FROM `_orders_parquet`)))));

