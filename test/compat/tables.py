#!/usr/bin/env python3
"""Runs queries on Iceberg tables, after the statements of `queen lake ddl` for a reader.

    tables.py READER STATEMENTS QUERIES RESULTS

READER is pyiceberg, duckdb, clickhouse (chdb) or spark. QUERIES is a JSON list of SQL queries, or of Python expressions for
pyiceberg. RESULTS gets a JSON list with one object for each: {"rows": [[text, ...], ...]} or {"error": text}.
"""

import datetime
import importlib.util
import json
import pathlib
import sys

from views import split

JARS = pathlib.Path(__file__).resolve().parents[2] / "bin/iceberg/jars"

# Each reader returns a function that runs a query.


def pyiceberg(statements):
    scope = {}
    exec(statements, scope)

    def run(query):
        result = eval(query, scope)
        return [row.values() for row in result.to_arrow().to_pylist()] if hasattr(result, "to_arrow") else result
    return run


def duckdb(statements):
    import duckdb
    db = duckdb.connect()
    for name in "httpfs", "avro", "iceberg":
        package = importlib.util.find_spec("duckdb_extension_" + name)  # see the Makefile
        db.load_extension(str(next(pathlib.Path(package.origin).parent.rglob("*.duckdb_extension"))) if package else name)
    db.execute("SET TimeZone = 'UTC'")
    db.execute(statements)
    return lambda query: db.execute(query).fetchall()


def clickhouse(statements):
    import chdb.session
    db = chdb.session.Session()
    for statement in split(statements):
        db.query(statement)
    return lambda query: [json.loads(r) for r in str(db.query(query, "JSONCompactEachRow")).split("\n")[:-1]]


def spark(statements):
    from pyspark.sql import SparkSession
    db = SparkSession.builder.master("local[2]").config(map={
        "spark.ui.enabled": False, "spark.driver.host": "127.0.0.1", "spark.sql.session.timeZone": "UTC",
        "spark.driver.extraClassPath": str(JARS / "*"),
    }).getOrCreate()
    for statement in split(statements):
        db.sql(statement)
    return lambda query: db.sql(query).collect()


def text(value):
    return value.strftime("%Y-%m-%dT%H:%M:%S.%fZ") if isinstance(value, datetime.datetime) else str(value)


def main():
    reader, statements, queries, output = sys.argv[1:]
    statements = pathlib.Path(statements).read_text().removesuffix("\n")
    while statements.rpartition("\n")[2].startswith("--"):  # no engine takes a comment as a statement
        statements = statements.rpartition("\n")[0]
    run = {"pyiceberg": pyiceberg, "duckdb": duckdb, "clickhouse": clickhouse, "spark": spark}[reader](statements + "\n")
    results = []
    for query in json.loads(pathlib.Path(queries).read_text()):
        try:
            results.append({"rows": [[text(value) for value in row] for row in run(query)]})
        except Exception as e:
            results.append({"error": "%s: %s" % (type(e).__name__, e)})
    pathlib.Path(output).write_text(json.dumps(results))


if __name__ == "__main__":
    main()
