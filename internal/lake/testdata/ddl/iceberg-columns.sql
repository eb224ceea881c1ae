-- duckdb
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload,
    "a",
    CASE WHEN json_type(_json, '/b') = 'VARCHAR'
      THEN json_extract_string(_json, '/b') END AS "order"
  FROM (SELECT "partition", "offset", transaction_id, ts, payload, "a",
      coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
      replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
        '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS _json
    FROM source
    WHERE ts < TIMESTAMPTZ '2026-10-03 06:00:01.000000+00')
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload,
    "a",
    "order"
  FROM (SELECT *
    FROM source
    WHERE ts >= TIMESTAMPTZ '2026-10-03 06:00:01.000000+00');
-- clickhouse
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload,
    "a",
    if(JSONType(_json, 'b') = 'String',
      JSONExtractString(_json, 'b'), NULL) AS "order"
  FROM (SELECT "partition", "offset", transaction_id, ts, payload, "a",
      payload AS _json
    FROM source
    WHERE ts < toDateTime64('2026-10-03 06:00:01.000000', 6, 'UTC'))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload,
    "a",
    "order"
  FROM (SELECT *
    FROM source
    WHERE ts >= toDateTime64('2026-10-03 06:00:01.000000', 6, 'UTC'));
-- spark
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload,
    `a`,
    CASE WHEN schema_of_variant(from_json(_json, 'STRUCT<`b`: VARIANT>')['b']) = 'STRING'
      THEN from_json(_json, 'STRUCT<`b`: STRING>')['b'] END AS `order`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, `a`,
      payload AS _json
    FROM source
    WHERE ts < TIMESTAMP '2026-10-03 06:00:01.000000Z')
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload,
    `a`,
    `order`
  FROM (SELECT *
    FROM source
    WHERE ts >= TIMESTAMP '2026-10-03 06:00:01.000000Z');
