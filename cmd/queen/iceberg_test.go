package main

import (
	"slices"
	"syscall"
	"testing"
)

func TestChangeFromJSONLToIcebergHidesNoRecords(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, "1\n2\n", "push orders")
	l.wait(2)
	_ = l.broker.Process.Signal(syscall.SIGTERM)
	l.broker.wait(t)
	sh, _ := startBroker(t, slices.Concat(l.bucket,
		[]string{"QUEEN_RAFT_DIR=" + dataDir(l.broker), "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true"})...)
	l.shell = sh.with(l.bucket...)
	l.run(exitOK, "3", "push orders")
	l.run(exitOK, "1", "push other")
	l.wait(4)
	l.waitFor("status", "WARNING: The Iceberg table leaves out records of the lake")

	l.expect(exitOK, "lake ddl s3://lake --iceberg --for duckdb",
		"-- The table leaves out 2 records", "queue=orders: the table leaves out 2 records")
	l.expect(exitOK, "lake ddl s3://lake --iceberg --for duckdb --json", `"what": "the table leaves out 2 records`)
	l.expect(exitOK, "lake ddl s3://lake --for duckdb --queue orders", "read_csv", "read_parquet")
	l.expect(exitFailed, "lake ddl s3://lake --for athena",
		"CREATE EXTERNAL TABLE `other`", "queue=orders: gets no table", "no table for 1 queue")
	l.expect(exitFailed, "lake ddl s3://lake --for athena --json", `"ok": false`, `"what": "gets no table`)
}
