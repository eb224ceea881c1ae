package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// TestEveryReaderSumsWhatErasuresLeave erases twice, and repeats the second command. The readers keep their
// sessions, so their caches have seen the files that the erasures overwrite.
func TestEveryReaderSumsWhatErasuresLeave(t *testing.T) {
	l := newErasedLake(t)
	orders := l.queues["orders"]

	readers := append(typedReaders(), trinoReader())
	named := map[string]*typedReader{}
	for _, r := range readers {
		r.start(t, l.typedLake)
		named[r.name] = r
	}
	each := func(step string, read func(*testing.T, *typedReader)) {
		for _, r := range readers {
			t.Run(step+"/"+r.name, func(t *testing.T) { read(t, r) })
		}
	}

	each("objects before", l.checkObjects)
	for _, r := range readers {
		r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "none")
	}

	// Both streams catch up, and their last window loses records.
	spark := named["spark"].session
	running, stopped := startStream(t, spark, l.bins.Root), startStream(t, spark, l.bins.Root)
	l.pushWindows(t, "orders", "1.2 1 ..")
	running.run(t, "stream.processAllAvailable()")
	stopped.stop(t)
	streamed := orders.ids()
	each("tables before", l.checkTables)

	l.erase(t, 1)
	each("first erasure", l.checkTables)
	l.checkSiblingsLackBounds(t, named["pyiceberg"])

	secondInput := l.erase(t, 2)["orders"]
	each("second erasure", l.checkTables)

	l.eraseFile(t, orders, secondInput)
	const newest = `SELECT operation, coalesce(summary['added-data-files'], '0'),
		coalesce(summary['deleted-data-files'], '0') FROM lake.queen.orders.snapshots ORDER BY snapshot_id DESC LIMIT 1`
	spark.check(t, wantCells(newest, [][]string{{"overwrite", "0", "0"}}))
	each("repeated erasure", l.checkTables)

	late := startStream(t, spark, l.bins.Root) // begins at an overwrite
	kept := len(orders.records)
	l.pushWindows(t, "orders", ".. .", ".")
	streamed = append(streamed, orders.ids()[kept:]...)
	stopped.restart(t)
	for _, s := range []*stream{running, stopped, late} {
		s.stop(t)
	}
	spark.check(t, running.wantRecords(streamed), stopped.wantRecords(streamed), late.wantRecords(orders.ids()))

	l.gc(t)
	harness.MustBeClean(t, l.lake, "")
	each("later windows", l.checkTables)
	each("objects", l.checkObjects)
	for _, name := range []string{"duckdb", "clickhouse"} {
		t.Run("objects/"+name+oldest, func(t *testing.T) { l.checkObjects(t, l.startOldest(t, name)) })
	}
}

// erasedLake has queues of Parquet with tables, and a queue of JSONL for each compression.
type erasedLake struct {
	*typedLake
	tables, lines []string // the names of the queues
}

// newErasedLake writes the lake. The first object of each queue loses all its records, because a reader may
// take the schema from that file.
func newErasedLake(t *testing.T) *erasedLake {
	l, today := &erasedLake{typedLake: newTypedLake(t), tables: []string{"orders", "emptied"}}, time.Now()
	l.env = l.env.With("QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "240")
	columns := []column{{name: "n", kind: "long", path: "n"}, {name: "price", kind: "decimal(18,2)", path: "price"}}
	merged := []string{"11 1", "1.2 .", "12"}
	perPartition := []string{"1 11", "1.2 1 .."}

	for i, compression := range []string{"zstd", "gzip", "none"} {
		queue := "lines_" + compression
		l.lines = append(l.lines, queue)
		jsonl := []string{"QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false", "QUEEN_S3_ICEBERG_COMPACT", "false",
			"QUEEN_S3_COMPRESSION", compression}
		l.restart(t, daysAgo(today, 2, fmt.Sprintf("1%d:00:00", i)), jsonl...)
		l.addColumns(t, queue, columns...)
		l.pushWindows(t, queue, merged...)

		jsonl = append(jsonl, "QUEEN_S3_LAYOUT", "per-partition")
		l.restart(t, daysAgo(today, 2, fmt.Sprintf("1%d:30:00", i)), jsonl...)
		l.pushWindows(t, queue, perPartition...)
	}

	l.restart(t, daysAgo(today, 2, "14:00:00"))
	compactedDay := l.day
	for _, queue := range l.tables {
		l.addColumns(t, queue, columns...)
	}
	l.pushWindows(t, "orders", merged...)
	l.pushWindows(t, "emptied", "1 2")

	l.restart(t, daysAgo(today, 1, "12:00:00"))
	l.waitForCompactions(t, "orders", compactedDay)
	l.pushWindows(t, "orders", merged...)

	// An erasure waits until two minutes after this restart. The readers start meanwhile.
	l.restart(t, daysAgo(today, 1, "13:00:00"), "QUEEN_S3_LAYOUT", "per-partition")
	l.pushWindows(t, "orders", perPartition...)
	return l
}

// sale is the payload of a record, without its price, which is N + 0.25.
type sale struct {
	N       int64 // counts the records of the queue, from 1 on
	Erasure int   // the number of the erasure that removes the record, or 0
}

func parseSales(t *testing.T, q *typedQueue) []sale {
	sales := make([]sale, len(q.records))
	for i, r := range q.records {
		if err := json.Unmarshal([]byte(r.payload), &sales[i]); err != nil {
			t.Fatal(err)
		}
	}
	return sales
}

// pushWindows mirrors a window for each pattern, which has a word for each partition and a character for each
// record. In "1.2 ..", the first and the second erasure each remove a record of partition 0, and three records stay.
func (l *erasedLake) pushWindows(t *testing.T, queue string, patterns ...string) {
	t.Helper()
	q := l.queues[queue]
	for _, pattern := range patterns {
		var items []harness.Item
		for partition, word := range strings.Fields(strings.ReplaceAll(pattern, ".", "0")) {
			for _, erasure := range word {
				payload := fmt.Sprintf(`{"n":%d,"price":%[1]d.25,"erasure":%c}`, q.sent+1, erasure)
				item := l.expect(queue, []sample{{payload: payload}})[0]
				item.Partition = fmt.Sprint("shop-", partition)
				items = append(items, item)
			}
		}

		if err := l.broker.Push(items...); err != nil {
			t.Fatal(err)
		}
		l.queen(t, "sink", "flush", queue, "--broker", l.broker.URL)
		if slices.Contains(l.tables, queue) {
			l.waitForTable(t, q)
		}
	}
}

// erase carries out the erasure with this number in every queue. It returns the input files, by queue.
func (l *erasedLake) erase(t *testing.T, number int) map[string]string {
	t.Helper()
	mark := fmt.Sprintf(`"erasure":%d`, number)
	files := map[string]string{}
	for _, queue := range slices.Concat(l.tables, l.lines) {
		var input []byte
		for line := range bytes.Lines(l.queen(t, "lake", "cat", l.lake, "--queue", queue)) {
			if bytes.Contains(line, []byte(mark)) {
				input = append(input, line...)
			}
		}
		files[queue] = writeFile(t, input)

		q := l.queues[queue]
		q.records = slices.DeleteFunc(q.records, func(r record) bool { return strings.Contains(r.payload, mark) })
		l.eraseFile(t, q, files[queue])
	}
	return files
}

// eraseFile does not wait for the table, because the table must be current when the command ends.
func (l *erasedLake) eraseFile(t *testing.T, q *typedQueue, file string) {
	t.Helper()
	l.queen(t, "queue", "erase", q.name, file, "--trim-log", "--yes", "--broker", l.broker.URL)
	status, err := l.broker.QueueStatus(q.name)
	if err != nil {
		t.Fatal(err)
	}
	q.compactions = status.Iceberg.Compactions
}

// totals returns the count, sum(n) and sum(price) of sales.
func totals(sales []sale) []string {
	if len(sales) == 0 {
		return []string{"0", null, null}
	}
	var sum int64
	for _, s := range sales {
		sum += s.N
	}
	return []string{fmt.Sprint(len(sales)), fmt.Sprint(sum), formatCents(100*sum + 25*int64(len(sales)))}
}

// wantTotals returns the check of the totals of the rows that meet a condition.
func (r *typedReader) wantTotals(table, condition string, sales []sale) check {
	query := "SELECT count(*), sum(n), sum(price) FROM " + table
	switch {
	case r.name == "pyiceberg":
		filter := ""
		if condition != "" {
			filter = fmt.Sprintf("%q", condition)
		}
		query = fmt.Sprintf(`[[len(rows)] + [sum(rows[name].to_pylist()) or None for name in ("n", "price")]`+
			" for rows in [%s.scan(%s).to_arrow()]]", table, filter)
	case condition != "":
		query += " WHERE " + condition
	}
	return wantCells(query, [][]string{totals(sales)})
}

// checkTables reads the tables, and the views over them.
func (l *erasedLake) checkTables(t *testing.T, r *typedReader) {
	for _, queue := range l.tables {
		sales := parseSales(t, l.queues[queue])
		r.check(t, r.wantTotals(r.inCatalog(queue), "", sales))
		if r.name != "pyiceberg" {
			r.check(t, r.wantTotals(queue, "", sales))
		}
	}

	// Once the first erasure has run, the last two records are in an object whose entry has no bounds.
	table, sales := r.inCatalog("orders"), parseSales(t, l.queues["orders"])
	lastTwo := sales[len(sales)-2:]
	r.check(t, r.wantTotals(table, fmt.Sprint("n >= ", lastTwo[0].N), lastTwo),
		r.wantTotals(table, "price = "+r.decimal(fmt.Sprint(lastTwo[0].N, ".25")), lastTwo[:1]))

	if r.name != "pyiceberg" { // an engine may try to answer these queries from metadata
		count, lowest, highest := fmt.Sprint(len(sales)), fmt.Sprint(sales[0].N), fmt.Sprint(lastTwo[1].N)
		r.check(t, wantCells("SELECT count(*) FROM "+table, [][]string{{count}}),
			wantCells("SELECT count(n), min(n), max(n) FROM "+table, [][]string{{count, lowest, highest}}))
	}
}

// checkSiblingsLackBounds proves that the filters of checkTables meet entries without bounds. Two windows have an
// object that loses no record, and only those two files can match an impossible filter.
func (l *erasedLake) checkSiblingsLackBounds(t *testing.T, pyiceberg *typedReader) {
	query := `[[len(list(` + pyiceberg.inCatalog("orders") + `.scan("n < 0").plan_files()))]]`
	pyiceberg.check(t, wantCells(query, [][]string{{"2"}}))
}

// checkObjects reads the objects through new views, and without views.
func (l *erasedLake) checkObjects(t *testing.T, r *typedReader) {
	switch r.name {
	case "pyiceberg":
		r.execute(t, "import glob, pandas, polars", "")
	case "trino":
		r.execute(t, l.ddl(t, r.name, "s3://tables"), "")
	default:
		r.execute(t, l.ddl(t, r.name, l.lake), "")
	}

	for _, queue := range slices.Concat(l.tables, l.lines) {
		sales := parseSales(t, l.queues[queue])
		if r.name != "pyiceberg" {
			r.check(t, r.wantTotals(queue, "", sales))
		}

		queries := plainParquetQueries(r.name)
		if slices.Contains(l.lines, queue) {
			queries = plainJSONQueries(r.name)
		}
		files := filepath.Join(l.lake, "queen", "tenant=*", "queue="+queue, "dt=*", "hour=*", "w-*")
		for _, query := range queries {
			r.check(t, wantCells(fmt.Sprintf(query, files), [][]string{totals(sales)[:2]}))
		}
	}
}

// plainParquetQueries returns the queries for the count and sum(n) of the files that match a pattern. The reader
// detects the schema. PyIceberg's session stands for the other Python libraries.
func plainParquetQueries(reader string) []string {
	return map[string][]string{
		"duckdb": {
			"SELECT count(*), sum(n) FROM read_parquet('%s')",
			"SELECT count(*), sum(n) FROM read_parquet('%s', union_by_name = true)",
		},
		"clickhouse": {"SELECT count(*), sum(n) FROM file('%s', 'Parquet')"},
		"spark":      {"SELECT count(*), sum(n) FROM parquet.`%s`"},
		"pyiceberg": {
			inPython(`polars.read_parquet(files)["n"]`),
			inPython(`pandas.read_parquet(files, partitioning=None)["n"]`),
		},
	}[reader]
}

// plainJSONQueries is like plainParquetQueries, for JSONL.
func plainJSONQueries(reader string) []string {
	return map[string][]string{
		"duckdb":     {"SELECT count(*), sum(payload.n) FROM read_json('%s')"},
		"clickhouse": {"SELECT count(*), sum(payload.n) FROM file('%s', 'JSONEachRow')"},
		"spark":      {"SELECT count(*), sum(payload.n) FROM json.`%s`"},
		"pyiceberg": {
			// Polars needs the schema, because it cannot detect one if the first file is empty.
			inPython(`polars.scan_ndjson(files,
				schema={"payload": polars.Struct({"n": polars.Int64})}).collect()["payload"].struct["n"]`),
			inPython(`[p["n"] for file in files for p in pandas.read_json(file, lines=True).get("payload", [])]`),
		},
	}[reader]
}

// inPython returns the query for the count and the sum of values, which is an expression of the list named files.
func inPython(values string) string {
	return `[[len(n), sum(n) or None] for files in [sorted(glob.glob("%s"))] for n in [` + values + "]]"
}
