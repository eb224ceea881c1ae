package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"queen/test/harness"
)

// TestOldestReadersReadEveryCell reads a lake with the readers of oldest.txt. The table has two files:
//
//	January 10  a compacted file of the window of oldLake and three new windows, with two pages in a column
//	January 11  one object
//
// Each new window has 7,000 records, because Spark reads a table in batches of 5,000 rows.
func TestOldestReadersReadEveryCell(t *testing.T) {
	l := newTypedLake(t)
	if err := os.CopyFS(l.lake, os.DirFS(oldLake)); err != nil {
		t.Fatal(err)
	}
	l.restart(t, "2026-01-10 13:00:00")
	l.addColumns(t, "events", eventColumns()...)
	l.expect("events", strictSamples())
	l.takeOver(t)
	events := l.queues["events"]

	const windowRecords = 7000
	samples := strictSamples()
	pushWindow := func() {
		items := l.expect("events", slices.Repeat(samples, windowRecords/len(samples)+1)[:windowRecords])
		for i := range items {
			items[i].Partition = fmt.Sprint("клиент/", i%3)
		}
		if err := l.broker.Push(items...); err != nil {
			t.Fatal(err)
		}
		l.waitForTable(t, events)
	}
	for range 3 {
		pushWindow()
	}
	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "events", "2026-01-10")
	pushWindow()
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	rows := l.fixedCells(t, events)
	catalog := func(t *testing.T, reader string) string {
		return l.ddl(t, reader, "s3://tables", "--iceberg", "--broker", l.broker.URL)
	}

	t.Run("pyiceberg", func(t *testing.T) {
		r := l.startOldest(t, "pyiceberg")
		r.execute(t, catalog(t, r.name), "")
		table := r.inCatalog("events")
		const fixed = `.scan(selected_fields=("partition", "offset", "transaction_id", "ts", "payload"))`
		r.check(t, wantCells(table+fixed, rows), r.all(table, events, 0, record.inTable))

		// In a filter, this version takes a name only without quotes, and a boolean only with quotes.
		r.quote = "%s"
		for _, c := range r.filters(table, events, record.inTable) {
			c.query = strings.Replace(c.query, "false", "'false'", 1)
			r.check(t, c)
		}
	})

	t.Run("spark", func(t *testing.T) {
		t.Setenv("AWS_REGION", "us-east-1") // as docs/reference/lake.md advises
		r := l.startOldest(t, "spark")

		// The view with typed columns needs Spark 4.
		statements, _, _ := strings.Cut(catalog(t, r.name), "CREATE OR REPLACE TEMPORARY VIEW")
		r.execute(t, statements, "")
		table := r.inCatalog("events")
		r.check(t, wantCells("SELECT `partition`, `offset`, transaction_id, ts, payload FROM "+table, rows),
			r.all(table, events, 0, record.inTable))
		r.check(t, r.filters(table, events, record.inTable)...)
	})

	t.Run("duckdb", func(t *testing.T) { // it cannot attach a catalog, so it reads the old and the new objects
		r := l.startOldest(t, "duckdb")
		secret, _, _ := strings.Cut(catalog(t, r.name), "ATTACH")
		r.execute(t, secret+l.ddl(t, r.name, "s3://tables"), "")
		const query = `SELECT partition, "offset", transaction_id, ts::TIMESTAMP,
			replace(payload, 'cut \ufffd', 'cut \ud83d') FROM events`
		r.check(t, wantCells(query, rows), r.all("events", events, 0, r.inView))
		r.check(t, r.filters("events", events, r.inView)...)
	})

	t.Run("fastparquet", func(t *testing.T) {
		r := startSession(t, l.bins, "fastparquet"+oldest)
		compacted := slices.DeleteFunc(l.compactedFiles(t, "2026-01-10"), func(key string) bool {
			return strings.HasSuffix(key, ".json")
		})
		firstDay := len(rows) - windowRecords
		r.check(t, wantCells(filepath.Join(l.lake, compacted[0]), rows[:firstDay]),
			wantCells(l.objects(t, "queue=events", "dt=2026-01-11")[0], rows[firstDay:]))
	})
}

// startOldest starts the version in oldest.txt of one of typedReaders.
func (l *typedLake) startOldest(t *testing.T, name string) *typedReader {
	readers := typedReaders()
	r := readers[slices.IndexFunc(readers, func(r *typedReader) bool { return r.name == name })]
	r.version = oldest
	r.session = startSession(t, l.bins, name+oldest)
	return r
}

// fixedCells returns the five columns that every object has, for each record of q in order. The broker has
// chosen the offsets and timestamps, so they come from `queen lake cat`.
func (l *typedLake) fixedCells(t *testing.T, q *typedQueue) (rows [][]string) {
	byID := map[string]row{}
	for line := range bytes.Lines(l.queen(t, "lake", "cat", "--queue", q.name, l.lake)) {
		head, _, _ := strings.Cut(string(line), `,"payload":`)
		var r row
		if err := json.Unmarshal([]byte(head+"}"), &r); err != nil {
			t.Fatal(err)
		}
		byID[r.TxID] = r
	}

	for _, rec := range q.records {
		r := byID[rec.id]
		rows = append(rows, []string{r.Partition, fmt.Sprint(r.Offset), rec.id, r.TS, rec.payload})
	}
	return rows
}
