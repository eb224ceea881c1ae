"""Runs the statements of argv[1], then repeats the query argv[2] for a second of CPU time, and prints its cost."""

import importlib.util
import json
import pathlib
import statistics
import sys
import time

import duckdb

statements, query, *extensions = sys.argv[1:]
db = duckdb.connect(config={"threads": 1})
for name in extensions:
    package = importlib.util.find_spec("duckdb_extension_" + name)  # see the Makefile
    db.load_extension(str(next(pathlib.Path(package.origin).parent.rglob("*.duckdb_extension"))) if package else name)
db.execute("SET enable_progress_bar = false; SET enable_external_file_cache = false;" + statements)
seconds = []
while sum(seconds) < 1:
    begin = time.process_time()
    result = db.execute(query).fetchall()
    seconds.append(time.process_time() - begin)
json.dump({"result": str(result), "runs": len(seconds), "cpuMs": statistics.median(seconds) * 1000}, sys.stdout)
