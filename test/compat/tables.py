#!/usr/bin/env python3
"""Runs a session of a reader: the statements of `queen lake ddl`, and queries on the tables and views.

    tables.py READER

READER is pyiceberg, fastparquet, duckdb, clickhouse (chdb), spark or trino. Each line of the standard input is a JSON list of a
method of the reader and its argument, such as ["query", "SELECT 1"]. Each gets one line of output:
{"rows": [[text, ...], ...]} or {"error": text}.
"""

import datetime
import decimal
import importlib.util
import json
import os
import pathlib
import sys
import urllib.request

import views

TOOLS = pathlib.Path(__file__).resolve().parents[2] / "bin/iceberg"
IS_OLDEST = pathlib.Path(sys.prefix).name == "oldest"  # the readers of oldest.txt


def split(statements):
    """Leaves out the comments at the end, because no engine takes a comment as a statement."""
    lines = statements.splitlines()
    while lines and lines[-1].startswith("--"):
        lines.pop()
    return views.split("\n".join(lines) + "\n")


def arrow_rows(table):
    return zip(*(column.to_pylist() for column in table.columns))


class PyIceberg:
    """Statements are Python code, and a query is a Python expression."""

    def __init__(self):
        self.scope = {}

    def execute(self, statements):
        exec(statements, self.scope)

    def query(self, query):
        result = eval(query, self.scope)
        return arrow_rows(result.to_arrow()) if hasattr(result, "to_arrow") else result


class FastParquet:
    """A query is the path of a file, and returns the five columns that every file has."""

    def query(self, path):
        import fastparquet
        with open(path, "rb") as f:
            return fastparquet.ParquetFile(f).to_pandas().iloc[:, :5].itertuples(index=False)


class DuckDB:
    def __init__(self):
        import duckdb
        self.db = duckdb.connect()
        for name in ["httpfs"] if IS_OLDEST else ["httpfs", "avro", "iceberg"]:
            package = importlib.util.find_spec("duckdb_extension_" + name)  # see the Makefile
            self.db.load_extension(
                str(next(pathlib.Path(package.origin).parent.rglob("*.duckdb_extension"))) if package else name)
        self.db.execute("SET TimeZone = 'UTC'")

    def execute(self, statements):
        self.db.execute(statements)

    def query(self, query):
        return self.db.execute(query).fetchall()


class ClickHouse:
    def __init__(self):
        import chdb.session
        self.db = chdb.session.Session()

    def execute(self, statements):
        for statement in split(statements):
            self.db.query(statement)

    def query(self, query):
        import pyarrow
        result = self.db.query(query, "Arrow").bytes()  # JSON would not tell the double 5 from the long 5
        return arrow_rows(pyarrow.ipc.open_file(result).read_all()) if result else []


class Spark:
    def __init__(self):
        from pyspark import SparkConf
        from pyspark.sql import SparkSession
        jars = TOOLS / ("oldest-jars" if IS_OLDEST else "jars")
        self.db = SparkSession.builder.master("local[2]").config(conf=SparkConf().setAll({
            "spark.ui.enabled": False, "spark.driver.host": "127.0.0.1", "spark.sql.session.timeZone": "UTC",
            "spark.driver.extraClassPath": str(jars / "*"), "spark.ui.showConsoleProgress": False,
            "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",  # suits short sessions
        }.items())).getOrCreate()
        self.scope = {"spark": self.db}

    def execute(self, statements):
        for statement in split(statements):
            self.db.sql(statement)

    def query(self, query):
        return self.db.sql(query).collect()

    def python(self, code):
        exec(code, self.scope)


class Trino:
    """A client of the server at TRINO_URL."""

    def execute(self, statements):
        for statement in split(statements):
            self.query(statement)

    def query(self, query):
        headers = {"X-Trino-User": "test", "X-Trino-Catalog": "hive", "X-Trino-Schema": "default",
                   "X-Trino-Client-Capabilities": "PARAMETRIC_DATETIME"}
        url, body, rows = os.environ["TRINO_URL"] + "/v1/statement", query.encode(), []
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        while url:
            with opener.open(urllib.request.Request(url, body, headers)) as response:
                page = json.load(response)
            if "error" in page:
                raise RuntimeError(page["error"]["message"])
            for row in page.get("data", []):
                rows.append([self.value(value, column["type"]) for value, column in zip(row, page["columns"])])
            url, body = page.get("nextUri"), None
        return rows

    @staticmethod
    def value(value, kind):
        if value is not None and kind == "timestamp(6) with time zone":
            return value.replace(" UTC", "Z").replace(" ", "T")
        return value


def text(value):
    if isinstance(value, datetime.datetime):
        return value.replace(tzinfo=None).isoformat(timespec="microseconds") + "Z"
    if isinstance(value, decimal.Decimal):
        return format(value, "f")  # without an exponent
    return "NULL" if value is None else str(value)


def main():
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # whatever a reader prints is not a response
    readers = {"pyiceberg": PyIceberg, "fastparquet": FastParquet, "duckdb": DuckDB, "clickhouse": ClickHouse,
               "spark": Spark, "trino": Trino}
    reader = readers[sys.argv[1]]()
    for line in sys.stdin:
        method, argument = json.loads(line)
        try:
            response = {"rows": [[text(value) for value in row] for row in getattr(reader, method)(argument) or []]}
        except Exception as e:
            response = {"error": "%s: %s" % (type(e).__name__, e)}
        print(json.dumps(response), file=output, flush=True)


if __name__ == "__main__":
    main()
