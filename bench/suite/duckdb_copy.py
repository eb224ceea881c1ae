"""Loads JSONL into memory, then writes it as Parquet once for each line on stdin."""

import sys

import duckdb

lines, output, level = (argument.replace("'", "''") for argument in sys.argv[1:])
db = duckdb.connect(config={"threads": 2})
db.execute("SET enable_progress_bar = false")
db.execute(f"""
    CREATE TABLE records AS
    SELECT * REPLACE (payload::VARCHAR AS payload)
    FROM read_json('{lines}', format = 'newline_delimited', maximum_object_size = 67108864, columns = {{
        'partition': 'VARCHAR', 'offset': 'BIGINT', 'transactionId': 'VARCHAR', 'ts': 'TIMESTAMP', 'payload': 'JSON'
    }})""")
for _ in sys.stdin:
    db.execute(f"""COPY records TO '{output}'
        (FORMAT parquet, COMPRESSION zstd, COMPRESSION_LEVEL {level}, USE_TMP_FILE false)""")
    print("done", flush=True)
