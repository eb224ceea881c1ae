-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- ClickHouse 25.8 needs this setting in every session that reads the views, or in the user's profile.
SET use_hive_partitioning = 0;
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "select", "n", "x", "b", "at",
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
    multiIf(JSONType("#envelope", 'value', 'it\x27s \x22a.b\x22\x3b \x5c \x24{x} ~/`', '0') IN ('Object', 'Array'), JSONExtractRaw("#envelope", 'value', 'it\x27s \x22a.b\x22\x3b \x5c \x24{x} ~/`', '0'), JSONType("#envelope", 'value', 'it\x27s \x22a.b\x22\x3b \x5c \x24{x} ~/`', '0') != 'Null', JSONExtractString("#envelope", 'value', 'it\x27s \x22a.b\x22\x3b \x5c \x24{x} ~/`', '0'), NULL) AS "select",
    coalesce(accurateCastOrNull(extract("#number7", '^[-0-9]+\x5cz'), 'Int64'),
      CASE WHEN abs(JSONExtract(replaceRegexpOne("#number7", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) < 9007199254740992 AND JSONExtract(replaceRegexpOne("#number7", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') % 1 = 0
      THEN accurateCastOrNull(JSONExtract(replaceRegexpOne("#number7", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)'), 'Int64') END) AS "n",
    CASE WHEN abs(JSONExtract(replaceRegexpOne("#number8", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)')) <= 1.7976931348623157e+308 THEN JSONExtract(replaceRegexpOne("#number8", '^-?[0-9]+$', '\\0.0'), 'Nullable(Float64)') END AS "x",
    CASE JSONExtractString("#envelope", 'value', 'b') WHEN 'true' THEN true WHEN 'false' THEN false END AS "b",
    parseDateTime64BestEffortOrNull(replaceRegexpOne(extract(upper(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(JSONExtractString("#envelope", 'value', 'at'),
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\x5c1.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\x5c2 \x5c1 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\x5c1'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \x5c([\x5cs\x5cS]*\x5c))?\x5cz', '\x5c3-\x5c2:010203040506070809101112-\x5c1T\x5c4Z\x5c5'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\x5cz', '\x5c1\x5c2\x5c3\x5c4\x5c5'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\x5c[[ -~]*\x5c])?| ([+-][0-9]{4}) [ -~]*)\x5cz', '\x5c1T\x5c2\x5c3\x5c4'),
        '^(.{16})([^:.])', '\x5c1:00\x5c2'),
        'UTC\x5cz', 'Z'),
        '([+-][0-9]{2})\x5cz', '\x5c1:00'),
        '([+-][0-9]{2})([0-9]{2})\x5cz', '\x5c1:\x5c2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\x5cz'), '([.][0-9]{6})[0-9]+', '\\1'), 6, 'UTC') AS "at"
  FROM (SELECT *,
    extract(if(JSONType("#envelope", 'value', 'n') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'n'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'n')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number7",
    extract(if(JSONType("#envelope", 'value', 'x') = 'Double', replaceRegexpOne(JSONExtractString("#envelope", 'value', 'x'), '^-?[0-9]+$', '\\0.0'), JSONExtractString("#envelope", 'value', 'x')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz') AS "#number8"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT JSONExtractString(head, 'partition') AS partition,
      JSONExtractInt(head, 'offset') AS offset, JSONExtractString(head, 'transactionId') AS transaction_id,
      parseDateTime64BestEffort(JSONExtractString(head, 'ts'), 6, 'UTC') AS ts, payload, dt, hour
    FROM (SELECT concat(substr(line, 1, position(line, ',"payload":') - 1), '}') AS head,
        substr(line, position(line, ',"payload":') + 11, length(line) - position(line, ',"payload":') - 11) AS payload,
        extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
      FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.{jsonl,jsonl.gz,jsonl.zst}', 'LineAsString', 'line String')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "select",
    "n",
    "x",
    "b",
    parseDateTime64BestEffortOrNull(replaceRegexpOne(extract(upper(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(replaceRegexpOne(JSONExtractString("#envelope", 'value', 'at'),
        '^([-0-9]{10}[Tt ][0-9:]{8}),', '\x5c1.'),
        '^[0-9]{4}-[A-Z]', '?'),
        '^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) ([A-Z][a-z]{2}) ([0-9]{1,2}) ', '\x5c2 \x5c1 '),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9] )', '0\x5c1'),
        '^(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), )?([0-9]{2}) ([A-Z][a-z]{2}) ([0-9]{4}) ([0-9:]+) (?:(?:GMT)?([+-][0-9]{4})|GMT|UTC?)(?: \x5c([\x5cs\x5cS]*\x5c))?\x5cz', '\x5c3-\x5c2:010203040506070809101112-\x5c1T\x5c4Z\x5c5'),
        '^([0-9]{4}-)(?:Jan:|Feb.{3}|Mar.{5}|Apr.{7}|May.{9}|Jun.{11}|Jul.{13}|Aug.{15}|Sep.{17}|Oct.{19}|Nov.{21}|Dec.{23})(..)[0-9]*(-[0-9T:]+)(?:Z([+-].+)|(Z))\x5cz', '\x5c1\x5c2\x5c3\x5c4\x5c5'),
        '^(.{10})[Tt ]([0-9:.]+)(?: ?([Zz]|UTC|[+-][0-9:]+)(?:\x5c[[ -~]*\x5c])?| ([+-][0-9]{4}) [ -~]*)\x5cz', '\x5c1T\x5c2\x5c3\x5c4'),
        '^(.{16})([^:.])', '\x5c1:00\x5c2'),
        'UTC\x5cz', 'Z'),
        '([+-][0-9]{2})\x5cz', '\x5c1:00'),
        '([+-][0-9]{2})([0-9]{2})\x5cz', '\x5c1:\x5c2')), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]+)?(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])\x5cz'), '([.][0-9]{6})[0-9]+', '\\1'), 6, 'UTC') AS "at"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "select", "n", "x", "b",
      extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "select" Nullable(String), "n" Nullable(Int64), "x" Nullable(Float64), "b" Nullable(Bool)')
    WHERE extract(_path, '/w-[0-9]+-([0-9]+)-[^/]*$') < '1791007201000000'))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "select",
    "n",
    "x",
    "b",
    "at"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "select", "n", "x", "b", "at",
      extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*.parquet', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "select" Nullable(String), "n" Nullable(Int64), "x" Nullable(Float64), "b" Nullable(Bool), "at" Nullable(DateTime64(6, ''UTC''))')
    WHERE extract(_path, '/w-[0-9]+-([0-9]+)-[^/]*$') >= '1791007201000000')))
SETTINGS use_hive_partitioning = 0;

