-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "kept",
    CASE WHEN json_type(payload, '/n') = 'BOOLEAN'
      THEN json_extract_string(payload, '/n') = 'true' END AS "n",
    CASE WHEN json_type(payload, '/added') IN ('BIGINT', 'UBIGINT', 'DOUBLE')
      THEN nullif(nullif(try_cast(json_extract_string(payload, '/added') AS DOUBLE), 'inf'), '-inf') END AS "added"
  FROM (SELECT partition, "offset", transaction_id, ts, _6 AS "kept",
      coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
      replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
        '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
      regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
      nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
    FROM read_parquet(['/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet'],
        hive_partitioning = false, filename = true, schema = MAP {
          1: {name: 'partition', type: 'VARCHAR', default_value: NULL},
          2: {name: 'offset', type: 'BIGINT', default_value: NULL},
          3: {name: 'transaction_id', type: 'VARCHAR', default_value: NULL},
          4: {name: 'ts', type: 'TIMESTAMPTZ', default_value: NULL},
          5: {name: 'payload', type: 'VARCHAR', default_value: NULL},
          6: {name: '_6', type: 'BIGINT', default_value: NULL}}));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "kept",
    if(JSONType(payload, 'n') = 'Bool',
      toBool(JSONExtractBool(payload, 'n')), NULL) AS "n",
    if(JSONType(payload, 'added') IN ('Int64', 'UInt64', 'Double'),
      JSONExtractFloat(payload, 'added'), NULL) AS "added"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "kept",
      extract(_path, 'dt=([0-9-]+)') AS dt, extract(_path, 'hour=([0-9]+)') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "kept" Nullable(Int64)'));

-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, `kept` BIGINT, dt DATE, hour STRING)
USING parquet
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    `kept`,
    from_json(payload, 'STRUCT<`n`: BOOLEAN>')['n'] AS `n`,
    CASE WHEN abs(from_json(payload, 'STRUCT<`added`: DOUBLE>')['added']) < double('inf')
      THEN from_json(payload, 'STRUCT<`added`: DOUBLE>')['added'] END AS `added`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `kept`
    FROM `_orders_parquet`);

