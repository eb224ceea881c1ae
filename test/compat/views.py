#!/usr/bin/env python3
"""Runs the statements of `queen lake ddl` in the engine that they are for, and compares its views with what the lake must hold.

    views.py ENGINE STATEMENTS WANT...

ENGINE is duckdb, clickhouse (chdb) or spark. Each WANT is as for read.py. It prints one line for each, "ok ..." or "FAIL ...".
The view "outdated" reads only Parquet from a queue that also has JSONL, so its queries must fail.
"""

import json
import re
import sys

from read import Mismatch, same

# Each engine returns a function that runs a query, the columns of a row with its times as text, and
# its usual expression for the field x of the payload.


def duckdb(statements):
    import duckdb
    db = duckdb.connect()
    db.execute("SET TimeZone = 'UTC'")
    db.execute(statements)
    columns = """partition, "offset", transaction_id, strftime(ts, '%Y-%m-%dT%H:%M:%S.%fZ'), dt::VARCHAR, hour, payload"""
    return lambda query: db.sql(query).fetchall(), columns, "(payload->>'x')"


def clickhouse(statements):
    import chdb.session
    db = chdb.session.Session()
    for statement in split(statements):
        db.query(statement)
    db.query("SET output_format_json_quote_64bit_integers = 0")
    columns = "partition, offset, transaction_id, formatDateTime(ts, '%Y-%m-%dT%H:%i:%S.%fZ', 'UTC'), dt, hour, payload"
    return lambda query: [json.loads(r) for r in str(db.query(query, "JSONCompactEachRow")).split("\n")[:-1]], columns, "JSONExtractString(payload, 'x')"


def spark(statements):
    from pyspark.sql import SparkSession
    db = SparkSession.builder.master("local[2]").config(map={
        "spark.ui.enabled": False, "spark.driver.memory": "3g", "spark.driver.host": "127.0.0.1", "spark.sql.session.timeZone": "UTC",
    }).getOrCreate()
    for statement in split(statements):
        db.sql(statement)
    columns = """partition, offset, transaction_id, date_format(ts, "yyyy-MM-dd'T'HH:mm:ss.SSSSSS'Z'"), string(dt), hour, payload"""
    return lambda query: db.sql(query).collect(), columns, "get_json_object(payload, '$.x')"


def split(statements):
    return [s for s in statements.split(";\n") if s.strip()]


def without_unpaired_surrogates(text):
    """What the view of DuckDB shows: each escape of an unpaired surrogate is that of U+FFFD."""
    def run(match):
        escapes = re.findall(r"\\u....", match[0])
        out = ""
        for c in json.loads('"' + match[0] + '"'):
            escape = escapes.pop(0) + (escapes.pop(0) if ord(c) > 0xFFFF else "")
            out += r"\ufffd" if 0xD800 <= ord(c) <= 0xDFFF else escape
        return out
    return re.sub(r"((?:\\u....)+)|\\.", lambda m: run(m) if m[1] else m[0], text)


def read_views(engine, statements, queues):
    query, columns, x = {"duckdb": duckdb, "clickhouse": clickhouse, "spark": spark}[engine](statements)
    for rest in ("", "WHERE transaction_id = 'none'"):
        try:
            print("FAIL the outdated view answers", query("SELECT count(*) FROM outdated " + rest))
        except Exception as e:
            if ".jsonl" not in str(e):
                raise

    views = {}
    for queue in queues:
        name = re.sub(r"\W", "_", queue)
        views[queue] = (
            sorted(map(tuple, query("SELECT %s FROM %s" % (columns, name)))),
            sorted(map(tuple, query("SELECT partition, transaction_id FROM %s WHERE %s = 'found'" % (name, x)))))
    return views


def compare(engine, views, want):
    shown = without_unpaired_surrogates if engine == "duckdb" else str
    for queue, (rows, found) in views.items():
        same("rows of " + queue, rows, sorted(
            (r["partition"], r["offset"], r["transactionId"], r["ts"], r["ts"][:10], r["ts"][11:13], shown(r["payload"])) for r in want[queue]))
        same("search in " + queue, found, sorted(
            (r["partition"], r["transactionId"]) for r in want[queue] if r["payload"] == '{"x":"found"}'))


def main():
    engine, statements, *names = sys.argv[1:]
    wants = []
    for name in names:
        with open(name) as f:
            wants.append(json.load(f))
    with open(statements) as f:
        views = read_views(engine, f.read(), wants[0])
    for want in wants:
        try:
            compare(engine, views, want)
            print("ok %s, %d records" % (engine, sum(map(len, want.values()))))
        except Mismatch as e:
            print("FAIL", engine, e)


if __name__ == "__main__":
    main()
