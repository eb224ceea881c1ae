"""Rewrites each Parquet file in a directory with a decimal column. Prints the records, seconds and CPU seconds."""

import pathlib
import sys
import time

import duckdb

directory, level = pathlib.Path(sys.argv[1]), int(sys.argv[2])
db = duckdb.connect(config={"threads": 1})
db.execute("SET enable_progress_bar = false")
output = str(directory / "filled.pq").replace("'", "''")

records, begin, cpu = 0, time.monotonic(), time.process_time()
for file in sorted(directory.rglob("*.parquet")):
    records += db.execute(
        f"""
        COPY (SELECT *, TRY_CAST(payload ->> 'amount' AS DECIMAL(18, 2)) AS amount
              FROM read_parquet(?, hive_partitioning = false))
        TO '{output}' (FORMAT parquet, COMPRESSION zstd, COMPRESSION_LEVEL {level})""",
        [str(file)],
    ).fetchone()[0]
print(records, time.monotonic() - begin, time.process_time() - cpu)
