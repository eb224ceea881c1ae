package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestSparkStreamGetsEveryRecordOnce runs the example of docs/reference/lake.md on a table whose
// first snapshots have expired. While the stream is stopped, the table gets many windows, a new
// column, a compaction of records that the stream has not read yet, and a drop.
func TestSparkStreamGetsEveryRecordOnce(t *testing.T) {
	l := newTypedLake(t)
	push := func(windows int) {
		for range windows {
			l.push(t, "orders", []sample{{payload: `{"n":1}`}, {payload: `{"n":2}`}})
		}
	}
	l.restart(t, "2026-01-10 12:00:00")
	push(4)
	l.restart(t, "2026-01-12 12:00:00", "QUEEN_S3_ICEBERG_COMPACT", "false")
	push(3)
	spark := startSession(t, l.bins, "spark")
	spark.execute(t, l.ddl(t, "spark", "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
	spark.check(t, wantCells("SELECT min(snapshot_id) > 1 FROM lake.queen.orders.snapshots", [][]string{{"True"}}))

	// The first stream starts at a snapshot that adds records, and the second at a compaction.
	first := startStream(t, spark, l.bins.Root)
	push(1)
	first.stop(t)
	l.restart(t, "2026-01-12 13:00:00")
	l.waitForCompactions(t, "orders", "2026-01-10")
	second := startStream(t, spark, l.bins.Root)
	push(1)
	second.stop(t)

	push(17)
	l.addColumns(t, "orders", column{name: "n", kind: "long", path: "n"})
	push(1)
	l.restart(t, "2026-01-13 06:00:00")
	l.waitForCompactions(t, "orders", "2026-01-12")
	push(1)
	orders := l.queues["orders"]
	beforeDrop := orders.clone()
	l.drop(t, "2026-01-11")
	l.gc(t)

	first.restart(t)
	second.restart(t)
	push(1)
	want := append(beforeDrop.ids(), orders.ids()[len(orders.records)-2:]...)
	for _, s := range []*stream{first, second} {
		s.stop(t)
		spark.check(t, s.wantRecords(want))
	}
}

// TestJavaLibrarySeesTheFilesThatASnapshotRemoves follows a table as a tool does that syncs it to another
// format: it applies addedDataFiles and removedDataFiles of each snapshot. After each snapshot, it must
// have the files that a query reads.
func TestJavaLibrarySeesTheFilesThatASnapshotRemoves(t *testing.T) {
	l := newTypedLake(t)
	l.env = l.env.With("QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "240")
	push := func(windows int) {
		for range windows {
			l.push(t, "orders", []sample{{payload: `{"n":1}`}})
		}
	}
	l.restart(t, "2026-01-10 12:00:00")
	push(3)
	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "orders", "2026-01-10")
	push(1)
	l.drop(t, "2026-01-11")
	push(1)
	l.queen(t, "lake", "verify", "s3://tables")

	spark := startSession(t, l.bins, "spark")
	spark.execute(t, l.ddl(t, "spark", "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
	spark.must(t, "python", `
table = spark._jvm.org.apache.iceberg.spark.Spark3Util.loadIcebergTable(spark._jsparkSession, "lake.queen.orders")
copy = spark._jvm.org.apache.iceberg.relocated.com.google.common.collect.ImmutableList.copyOf
synced, removals = set(), []
for s in copy(table.snapshots().iterator()):
    removed = {f.location() for f in copy(s.removedDataFiles(table.io()).iterator())}
    synced = synced - removed | {f.location() for f in copy(s.addedDataFiles(table.io()).iterator())}
    live = {t.file().location() for t in copy(table.newScan().useSnapshot(s.snapshotId()).planFiles().iterator())}
    assert synced == live, (s.snapshotId(), synced, live)
    removals += [(s.operation(), len(removed))] if removed else []
assert removals == [("replace", 3), ("delete", 1)], removals
`)
}

// stream is a run of the example in docs/reference/lake.md.
type stream struct {
	spark *session
	dir   string // replaces /data
	code  string
}

// startStream runs all three steps of the example.
func startStream(t *testing.T, spark *session, root string) *stream {
	page, err := os.ReadFile(filepath.Join(root, "docs", "reference", "lake.md"))
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile("(?s)## Follow a table as a stream.*?```python\n(.*?)```").FindSubmatch(page)
	if example == nil {
		t.Fatal("docs/reference/lake.md has no example of a stream")
	}
	s := &stream{spark: spark, dir: t.TempDir()}
	s.code = strings.ReplaceAll(string(example[1]), `"/data/`, `"`+s.dir+"/")
	s.run(t, s.code)
	return s
}

// run runs Python code. Each stream has its own variables.
func (s *stream) run(t *testing.T, code string) {
	t.Helper()
	s.spark.must(t, "python", fmt.Sprintf(`exec(%q, globals().setdefault(%q, {"spark": spark}))`, code, s.dir))
}

// stop stops the stream after it has caught up.
func (s *stream) stop(t *testing.T) {
	t.Helper()
	s.run(t, "stream.processAllAvailable(); stream.stop()")
}

// restart repeats step 2 of the example, with the numbers of the first run.
func (s *stream) restart(t *testing.T) {
	t.Helper()
	s.run(t, s.code[strings.Index(s.code, "# 2."):strings.Index(s.code, "# 3.")])
}

// wantRecords returns the check of the transaction IDs that the example has copied.
func (s *stream) wantRecords(ids [][]string) check {
	return wantCells(fmt.Sprintf("SELECT transaction_id FROM parquet.`%[1]s/orders/old` UNION ALL "+
		"SELECT transaction_id FROM parquet.`%[1]s/orders/new`", s.dir), ids)
}
