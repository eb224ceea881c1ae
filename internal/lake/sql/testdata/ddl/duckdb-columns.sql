-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "select", "n", "x", "b", "at",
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
    CASE WHEN json_type("#envelope", '/value/it''s "a.b"; \ ${x} ~0~1`') = 'OBJECT'
      THEN json_extract_string("#envelope", '/value/it''s "a.b"; \ ${x} ~0~1`/0') END AS "select",
    coalesce(try_cast(regexp_extract("#number7", '^[-0-9]+\z') AS BIGINT),
      CASE WHEN abs(try_cast("#number7" AS DOUBLE)) < 9007199254740992 AND try_cast("#number7" AS DOUBLE) % 1 = 0
      THEN try_cast(try_cast("#number7" AS DOUBLE) AS BIGINT) END) AS "n",
    CASE WHEN abs(try_cast("#number8" AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast("#number8" AS DOUBLE) END AS "x",
    CASE json_extract_string("#envelope", '/value/b') WHEN 'true' THEN true WHEN 'false' THEN false END AS "b",
    try_cast(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(json_extract_string("#envelope", '/value/at'),
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\1.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\2 \1 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\1'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \([\s\S]*\))?\z', '\3-\2:010203040506070809101112-\1T\4Z\5'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\z', '\1\2\3\4\5'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\[[ -~]*\])?| ([+-][0-9]{4}) [ -~]*)\z', '\1T\2\3\4'),
        '^(.{16})([^:.])', '\1:00\2'),
        'UTC\z', 'Z'),
        '([+-][0-9]{2})\z', '\1:00'),
        '([+-][0-9]{2})([0-9]{2})\z', '\1:\2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\z') AS TIMESTAMPTZ) AS "at"
  FROM (SELECT *,
    regexp_extract(json_extract_string("#envelope", '/value/n'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z') AS "#number7",
    regexp_extract(json_extract_string("#envelope", '/value/x'), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\z') AS "#number8"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT head->>'partition' AS partition, (head->>'offset')::BIGINT AS "offset",
      head->>'transactionId' AS transaction_id, (head->>'ts')::TIMESTAMPTZ AS ts,
      payload AS "#text", coalesce(try_cast(payload AS JSON), -- or else with U+FFFD for each unpaired surrogate:
      replace(replace(regexp_replace(payload, '(\\\\|\\ud[89ab]..\\ud[c-f]..)|(\\u)d[89a-f]..', '\1\2' || chr(1), 'gi'),
        '\u' || chr(1), '\ufffd'), chr(1), '')::JSON) AS payload,
      regexp_extract(filename, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$', 1)::DATE AS dt,
      nullif(regexp_extract(filename, '/hour=([0-9]+)/[^/]*$', 1), '') AS hour
    FROM (SELECT *, concat(substr(line, 1, strpos(line, ',"payload":') - 1), '}') AS head,
        substr(line, strpos(line, ',"payload":') + 11, length(line) - strpos(line, ',"payload":') - 11) AS payload
      FROM read_csv('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*', hive_partitioning = false,
        columns = {line: 'VARCHAR'}, auto_detect = false, header = false, delim = chr(1), quote = '', escape = '',
        max_line_size = 67108864, buffer_size = 67108864, filename = true)
      WHERE NOT ends_with(filename, '.parquet')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "#text",
    "select",
    "n",
    "x",
    "b",
    try_cast(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(json_extract_string("#envelope", '/value/at'),
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\1.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\2 \1 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\1'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \([\s\S]*\))?\z', '\3-\2:010203040506070809101112-\1T\4Z\5'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\z', '\1\2\3\4\5'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\[[ -~]*\])?| ([+-][0-9]{4}) [ -~]*)\z', '\1T\2\3\4'),
        '^(.{16})([^:.])', '\1:00\2'),
        'UTC\z', 'Z'),
        '([+-][0-9]{2})\z', '\1:00'),
        '([+-][0-9]{2})([0-9]{2})\z', '\1:\2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\z') AS TIMESTAMPTZ) AS "at"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, "offset", transaction_id, ts, "#6" AS "select", "#7" AS "n", "#8" AS "x", "#9" AS "b",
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
          'select': {name: '#6', type: 'VARCHAR', default_value: NULL},
          'n': {name: '#7', type: 'BIGINT', default_value: NULL},
          'x': {name: '#8', type: 'DOUBLE', default_value: NULL},
          'b': {name: '#9', type: 'BOOLEAN', default_value: NULL}})
    WHERE ends_with(filename, '.parquet')
      AND regexp_extract(filename, '/w-[0-9]+-([0-9]+)-[^/]*$', 1) < '1791007201000000'))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "#text",
    "select",
    "n",
    "x",
    "b",
    "at"
  FROM (SELECT partition, "offset", transaction_id, ts, "#6" AS "select", "#7" AS "n", "#8" AS "x", "#9" AS "b", "#10" AS "at",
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
          'select': {name: '#6', type: 'VARCHAR', default_value: NULL},
          'n': {name: '#7', type: 'BIGINT', default_value: NULL},
          'x': {name: '#8', type: 'DOUBLE', default_value: NULL},
          'b': {name: '#9', type: 'BOOLEAN', default_value: NULL},
          'at': {name: '#10', type: 'TIMESTAMPTZ', default_value: NULL}})
    WHERE ends_with(filename, '.parquet')
      AND regexp_extract(filename, '/w-[0-9]+-([0-9]+)-[^/]*$', 1) >= '1791007201000000')));

