"""Prints the records, distinct ids, sum of cents and bytes of the data files of a backfill.

    read.py jsonl|parquet|iceberg BUCKET_DIRECTORY ENDPOINT ACCESS_KEY SECRET_KEY
"""

import sys
from pathlib import Path

import duckdb
from pyiceberg.table import StaticTable

kind, directory, endpoint, access_key, secret_key = sys.argv[1:]
bucket = Path(directory)
duckdb.sql("SET enable_progress_bar = false")

if kind == "iceberg":
    newest = max(bucket.rglob("*.metadata.json"), key=lambda file: file.stat().st_mtime_ns)
    scan = StaticTable.from_metadata(str(newest), {
        "s3.endpoint": endpoint,
        "s3.region": "us-east-1",
        "s3.access-key-id": access_key,
        "s3.secret-access-key": secret_key,
    }).scan(selected_fields=("order_id", "cents"))
    size = sum(task.file.file_size_in_bytes for task in scan.plan_files())
    events = scan.to_arrow()
else:
    files = list(bucket.glob(f"queen/*/queue=orders/**/*.{kind}*"))
    size = sum(file.stat().st_size for file in files)
    read = duckdb.read_json if kind == "jsonl" else duckdb.read_parquet
    events = read([str(file) for file in files]).select("payload::JSON AS p").select(
        "p->>'order_id' AS order_id, p->>'cents' AS cents")

print(*duckdb.sql("SELECT count(*), count(DISTINCT order_id), sum(cents::BIGINT) FROM events").fetchall()[0], size)
