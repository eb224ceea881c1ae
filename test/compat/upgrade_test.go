package compat

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// oldLake is a bucket that a build with the encoder parquet/2 has written. Its queue events has one
// window of 2026-01-10, with strictSamples and all eventColumns. Never write it again with a later
// build.
const oldLake = "testdata/parquet2"

// TestReadersAgreeOnOldAndNewObjects continues oldLake, and compares every cell that each reader
// returns from the table with both kinds of objects. It then compacts them into one compacted file.
func TestReadersAgreeOnOldAndNewObjects(t *testing.T) {
	l := newTypedLake(t)
	if err := os.CopyFS(l.lake, os.DirFS(oldLake)); err != nil {
		t.Fatal(err)
	}
	l.restart(t, "2026-01-10 13:00:00")
	l.addColumns(t, "events", eventColumns()...)
	l.expect("events", strictSamples())
	l.takeOver(t)
	// With 9 MB of padding, the new object has two row groups.
	padding := sample{payload: `{"n":7,"pad":"` + strings.Repeat("x", 900_000) + `"}`, stored: cells{"OrderID": "7"}}
	l.push(t, "events", slices.Concat(strictSamples(), slices.Repeat([]sample{padding}, 10), strictSamples()))

	events := l.queues["events"]
	readers := typedReaders()
	for _, r := range readers {
		r.start(t, l)
		t.Run(r.name, func(t *testing.T) {
			r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
			r.checkTables(t, r.inCatalog, events)
			r.check(t, r.filters(r.inCatalog("events"), events, record.inTable)...)
		})
	}

	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "events", "2026-01-10")
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	// For JSONL, the views compute the old columns by their old rules.
	l.restart(t, "2026-01-11 13:00:00", "QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false",
		"QUEEN_S3_ICEBERG_COMPACT", "false")
	l.send(t, "events", strictSamples())
	for i := range strictSamples() {
		events.records[len(events.records)-1-i].inObject = 0
	}
	l.broker.WaitWindows(t, "events", 3, time.Minute)
	for _, r := range readers[1:] {
		r.execute(t, l.ddl(t, r.name, l.lake), "")
		r.check(t, r.all("events", events, 0, r.inView))
	}
}
