-- Run queen lake ddl again after a change of QUEEN_S3_ALIGN, or the views miss the new objects.
-- ClickHouse 25.8 needs this setting in every session that reads the views, or in the user's profile.
SET use_hive_partitioning = 0;
-- tenant=00000000-0000-0000-0000-000000000001/queue=orders
-- If the queue changes to JSONL, queries fail until you run queen lake ddl again.
CREATE OR REPLACE VIEW "orders" AS
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour, "amount", "day",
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
    CAST(CAST(CASE WHEN "#digits6" = '' OR "#kept6" < 0 THEN 0
      WHEN "#kept6" <= 18
      THEN nullif(accurateCastOrNull(substr('0' || "#digits6" || '000000000000000000', 1, "#kept6" + 1), 'Int64')
        + CASE WHEN substr("#digits6", "#kept6" + 1, 1) >= '5' THEN 1 ELSE 0 END, 1000000000000000000)
        * CASE WHEN "#number6" LIKE '-%' THEN -1 ELSE 1 END END AS Nullable(decimal(18,0)))
      * CAST('0.01' AS decimal(19,2)) AS Nullable(decimal(18,2))) AS "amount",
    if(toString(toDate32OrNull(extract(JSONExtractString("#envelope", 'value', 'day'), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\x5cz'))) = extract(JSONExtractString("#envelope", 'value', 'day'), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\x5cz'),
      toDate32OrNull(extract(JSONExtractString("#envelope", 'value', 'day'), '^(?:000[1-9]|00[1-9][0-9]|0[1-9][0-9]{2}|[1-9][0-9]{3})-[0-9]{2}-[0-9]{2}\x5cz')), NULL) AS "day"
  FROM (SELECT *,
    replace(replaceRegexpOne("#number6",
        '^[-0.]*([0-9.]*).*', '\x5c1'), '.', '') AS "#digits6",
    length(replace(replaceRegexpOne("#number6",
        '^[-0.]*([0-9.]*).*', '\x5c1'), '.', '')) - length(replaceRegexpOne("#number6",
        '^[-0-9]*[.]?([0-9]*).*', '\x5c1'))
      + accurateCastOrNull(replaceRegexpOne("#number6" || 'e0',
        '^[^eE]*[eE][+]?(-?)0*([0-9]{1,9}).*', '\x5c1\x5c2'), 'Int64') + 2 AS "#kept6"
  FROM (SELECT *,
    nullif(extract(if(throwIf(ifNull((position('amount' IN "#quoted_envelope") > 0 OR position('\x5c' IN "#quoted_envelope") > 0)
      AND NOT isValidJSON("#quoted_envelope"), 0),
      'cannot compute the column amount, because a payload is too deep or too large for this engine: use queen lake ddl --for duckdb'), NULL,
      JSONExtractString("#quoted_envelope", 'value', 'amount')), '^-?(?:0|[1-9][0-9]*)(?:[.][0-9]+)?(?:[eE][+-]?[0-9]+)?\x5cz'), '') AS "#number6"
  FROM (SELECT *,
    if(match("#envelope", ':\\s*-?[0-9.]{16}') OR NOT isValidJSON("#envelope"),
      replaceRegexpAll(replaceRegexpAll("#envelope", '"([^"\\\\]*(?:\\\\.[^"\\\\]*)*)"|(-?[0-9][-+.0-9eE]*)', '"\\1\\2"'),
        '(?i)(\\\\\\\\|\\\\ud[89ab]..\\\\ud[c-f]..)|\\\\(ud[89a-f])', '\\1\\2'), "#envelope") AS "#quoted_envelope"
  FROM (SELECT *, CASE WHEN payload LIKE '{"kafka":1,"timestamp":%' THEN payload
      ELSE '{"value":' || payload || '}' END AS "#envelope"
  FROM (SELECT partition, offset, transaction_id, ts, payload,
      extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String)')
    WHERE extract(_path, '/w-[0-9]+-([0-9]+)-[^/]*$') < '1791007201000000')))))
UNION ALL
SELECT "partition", "offset", transaction_id, ts, payload, dt, hour,
    "amount",
    "day"
  FROM (SELECT partition, offset, transaction_id, ts, payload, "amount",
      if(toInt32(toDate32("day")) = "day", toDate32("day"), NULL) AS "day",
      extract(_path, '/dt=([0-9-]+)/(hour=[0-9]+/)?[^/]*$') AS dt, extract(_path, '/hour=([0-9]+)/[^/]*$') AS hour
    FROM file('/lake/queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=*/hour=*/w-*', 'Parquet',
      'partition String, offset Int64, transaction_id String, ts DateTime64(6, ''UTC''), payload Nullable(String), "amount" Nullable(decimal(18,2)), "day" Nullable(Int32)')
    WHERE extract(_path, '/w-[0-9]+-([0-9]+)-[^/]*$') >= '1791007201000000')))
SETTINGS use_hive_partitioning = 0;

