-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE TEMPORARY VIEW `_orders_jsonl` (line STRING, dt DATE, hour STRING)
USING text
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.{jsonl,jsonl.gz,jsonl.zst}',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `_orders_parquet` (`partition` STRING, `offset` BIGINT, transaction_id STRING, ts TIMESTAMP, payload STRING, `select` STRING, `n` BIGINT, `x` DOUBLE, `b` BOOLEAN, `at` TIMESTAMP, dt DATE, hour STRING)
USING parquet
OPTIONS (path '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*',
  pathGlobFilter '*.parquet',
  basePath '/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders');
CREATE OR REPLACE TEMPORARY VIEW `orders` AS
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `select`, `n`, `x`, `b`, `at`,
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
    from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`it\u0027s \u0022a.b\u0022\u003b \u005c \u0024{x} ~/```: STRUCT<`0`: STRING>>>')['value']['it\u0027s \u0022a.b\u0022\u003b \u005c \u0024{x} ~/`']['0'] AS `select`,
    coalesce(try_cast(regexp_extract(`#number7`, '^[-0-9]+\u005cz', 0) AS BIGINT),
      CASE WHEN abs(try_cast(`#number7` AS DOUBLE)) < 9007199254740992 AND try_cast(`#number7` AS DOUBLE) % 1 = 0
      THEN try_cast(try_cast(`#number7` AS DOUBLE) AS BIGINT) END) AS `n`,
    CASE WHEN abs(try_cast(`#number8` AS DOUBLE)) <= 1.7976931348623157e+308 THEN try_cast(`#number8` AS DOUBLE) END AS `x`,
    CASE from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`b`: STRING>>')['value']['b'] WHEN 'true' THEN true WHEN 'false' THEN false END AS `b`,
    try_cast(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`at`: STRING>>')['value']['at'],
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\u00241.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\u00242 \u00241 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\u00241'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \u005c([\u005cs\u005cS]*\u005c))?\u005cz', '\u00243-\u00242:010203040506070809101112-\u00241T\u00244Z\u00245'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\u005cz', '\u00241\u00242\u00243\u00244\u00245'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\u005c[[ -~]*\u005c])?| ([+-][0-9]{4}) [ -~]*)\u005cz', '\u00241T\u00242\u00243\u00244'),
        '^(.{16})([^:.])', '\u00241:00\u00242'),
        'UTC\u005cz', 'Z'),
        '([+-][0-9]{2})\u005cz', '\u00241:00'),
        '([+-][0-9]{2})([0-9]{2})\u005cz', '\u00241:\u00242')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\u005cz', 0) AS TIMESTAMP) AS `at`
  FROM (SELECT *,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`n`: STRING>>')['value']['n'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number7`,
    regexp_extract(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`x`: STRING>>')['value']['x'], '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\u005cz', 0) AS `#number8`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT r.`partition`, r.`offset`, r.transactionId AS transaction_id, r.ts, payload, dt, hour
    FROM (SELECT *, from_json(head, '`partition` STRING, `offset` BIGINT, transactionId STRING, ts TIMESTAMP') AS r
      FROM (SELECT *, concat(substr(line, 1, instr(line, ',"payload":') - 1), '}') AS head,
        substr(line, instr(line, ',"payload":') + 11, length(line) - instr(line, ',"payload":') - 11) AS payload
        FROM `_orders_jsonl`)))))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    `select`,
    `n`,
    `x`,
    `b`,
    try_cast(regexp_extract(upper(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(regexp_replace(from_json(`#envelope`, 'STRUCT<`value`: STRUCT<`at`: STRING>>')['value']['at'],
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\u00241.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\u00242 \u00241 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\u00241'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \u005c([\u005cs\u005cS]*\u005c))?\u005cz', '\u00243-\u00242:010203040506070809101112-\u00241T\u00244Z\u00245'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\u005cz', '\u00241\u00242\u00243\u00244\u00245'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\u005c[[ -~]*\u005c])?| ([+-][0-9]{4}) [ -~]*)\u005cz', '\u00241T\u00242\u00243\u00244'),
        '^(.{16})([^:.])', '\u00241:00\u00242'),
        'UTC\u005cz', 'Z'),
        '([+-][0-9]{2})\u005cz', '\u00241:00'),
        '([+-][0-9]{2})([0-9]{2})\u005cz', '\u00241:\u00242')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\u005cz', 0) AS TIMESTAMP) AS `at`
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS `#envelope`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `select`, `n`, `x`, `b`
    FROM `_orders_parquet`
    WHERE dt <= DATE '2026-10-03' AND (dt < DATE '2026-10-03' OR ts < TIMESTAMP '2026-10-03 06:00:01.000000Z')))
UNION ALL
SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour,
    `select`,
    `n`,
    `x`,
    `b`,
    `at`
  FROM (SELECT `partition`, `offset`, transaction_id, ts, payload, dt, hour, `select`, `n`, `x`, `b`, `at`
    FROM `_orders_parquet`
    WHERE dt >= DATE '2026-10-03' AND ts >= TIMESTAMP '2026-10-03 06:00:01.000000Z')));

