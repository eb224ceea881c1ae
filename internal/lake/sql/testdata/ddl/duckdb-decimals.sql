-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "amount", "day",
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
    CAST(CAST(CASE WHEN "#digits6" = '' OR "#kept6" < 0 THEN 0
      WHEN "#kept6" <= 18
      THEN nullif(try_cast(substr('0' || "#digits6" || '000000000000000000', 1, "#kept6" + 1) AS BIGINT)
        + CASE WHEN substr("#digits6", "#kept6" + 1, 1) >= '5' THEN 1 ELSE 0 END, 1000000000000000000)
        * CASE WHEN "#number6" LIKE '-%' THEN -1 ELSE 1 END END AS decimal(18,0))
      * CAST('0.01' AS decimal(19,2)) AS decimal(18,2)) AS "amount",
    try_cast(regexp_extract(json_extract_string("#envelope", '/value/day'), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\z') AS DATE) AS "day"
  FROM (SELECT *,
    replace(regexp_replace("#number6",
        '^[-0.]*([0-9.]*).*', '\1'), '.', '') AS "#digits6",
    length(replace(regexp_replace("#number6",
        '^[-0.]*([0-9.]*).*', '\1'), '.', '')) - length(regexp_replace("#number6",
        '^[-0-9]*[.]?([0-9]*).*', '\1'))
      + try_cast(regexp_replace("#number6" || 'e0',
        '^[^eE]*[eE][+]?(-?)0*([0-9]{1,9}).*', '\1\2') AS BIGINT) + 2 AS "#kept6"
  FROM (SELECT *,
    nullif(regexp_extract(json_extract_string("#quoted_envelope", '/value/amount'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z'), '') AS "#number6"
  FROM (SELECT *,
    CASE WHEN regexp_matches("#envelope", ':\s*-?[0-9.]{16}')
      THEN regexp_replace("#envelope", '"([^"\\]*(?:\\.[^"\\]*)*)"|(-?[0-9][-+.0-9eE]*)', '"\1\2"', 'g')
      ELSE "#envelope"::VARCHAR END AS "#quoted_envelope"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, "offset", transaction_id, ts,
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
          'payload': {name: 'payload', type: 'VARCHAR', default_value: NULL}})
    WHERE regexp_extract(filename, '/w-[0-9]+-([0-9]+)-[^/]*$', 1) < '1791007201000000')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "#text",
    "amount",
    "day"
  FROM (SELECT partition, "offset", transaction_id, ts, "#6" AS "amount", "#7" AS "day",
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
          'amount': {name: '#6', type: 'decimal(18,2)', default_value: NULL},
          'day': {name: '#7', type: 'date', default_value: NULL}})
    WHERE regexp_extract(filename, '/w-[0-9]+-([0-9]+)-[^/]*$', 1) >= '1791007201000000')));

