// Package compat checks that common readers can read a lake: DuckDB, ClickHouse (chdb), Spark,
// Polars, pandas, the zstd command, and Python's zstandard and gzip modules. It is a separate suite
// because the readers are large. `make compat` installs them. Spark also needs Java 17 or later.
//
// compat_test.go makes the lakes with a real broker and a real S3 gateway; read.py reads them and
// compares. views_test.go and views.py do the same through the views of `queen lake ddl`.
// iceberg_test.go and tables.py read Iceberg tables, also with PyIceberg. columns_test.go adds
// typed columns and compaction, and stream_test.go and stream_history_test.go follow a table with Spark.
// trino_test.go runs the statements in a Trino server, and reads a table through a stand-in for Glue.
// decimals_test.go reads decimals and dates in every engine, stored and computed by the views.
// fill_test.go sums a column that was filled afterwards, in every engine.
// erase_test.go counts and sums what erasures leave, in every engine.
// federation_test.go reads a table through another catalog.
// kafka_test.go reads the values of Kafka records through the views.
// names_test.go reads queues whose names collide, under prefixes that look like Hive partitions.
// remirror_test.go reads a queue through views that were saved before it was mirrored again.
// queries_test.go runs the examples of docs/read-the-lake.md.
// oldest_test.go reads objects and tables with the oldest versions that we support.
// upgrade_test.go continues a lake that an earlier version of the Parquet layout has written.
package compat
