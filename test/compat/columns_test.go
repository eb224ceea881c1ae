package compat

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// TestReadersAgreeOnTypedColumns compares every cell that each reader returns, from the tables and
// from the views of `queen lake ddl`. See fill for the history of the lake.
func TestReadersAgreeOnTypedColumns(t *testing.T) {
	l := newTypedLake(t)
	past := l.fill(t)
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	readers := typedReaders()
	for _, r := range readers {
		r.session = startSession(t, l.bins, r.name)
	}
	each := func(name string, read func(t *testing.T, r *typedReader)) {
		for _, r := range readers {
			t.Run(name+"/"+r.name, func(t *testing.T) { read(t, r) })
		}
	}
	events, again, lines := l.queues["events"], l.queues["again"], l.queues["lines"]

	readObjects := func(t *testing.T, r *typedReader) {
		if r.name == "pyiceberg" {
			t.Skip("PyIceberg reads only tables")
		}

		r.execute(t, l.ddl(t, r.name, l.lake), "")
		for _, q := range []*typedQueue{events, again, lines} {
			r.check(t, r.all(q.name, q, 0, r.inView))
		}
		r.check(t, r.filters("events", events, r.inView)...)
		r.check(t, r.filters("again", again, r.inView)...)

		if r.name == "duckdb" { // a glob over the whole bucket must not match the compacted files
			query := "SELECT transaction_id FROM read_parquet('%s/**/*.parquet', hive_partitioning = false)"
			r.check(t, wantCells(fmt.Sprintf(query, l.lake), slices.Concat(events.ids(), again.ids())))
		}
	}
	each("objects", readObjects)
	t.Run("objects/duckdb"+oldest, func(t *testing.T) { readObjects(t, l.startOldest(t, "duckdb")) })
	t.Run("objects/clickhouse"+oldest, func(t *testing.T) {
		r := l.startOldest(t, "clickhouse")
		r.execute(t, l.ddl(t, r.name, l.lake), "")
		for _, q := range []*typedQueue{events, again, lines} {
			r.check(t, r.all(q.name, q, 0, r.inView))
		}

		// The filters on From have times outside this version's calendar.
		isOnTime := func(c check) bool { return strings.Contains(c.query, `"From"`) }
		r.check(t, slices.DeleteFunc(r.filters("events", events, r.inView), isOnTime)...)
		r.check(t, r.filters("again", again, r.inView)...)
	})

	earlier := l.withEarlierRules(t, "lines")
	each("earlier rules", func(t *testing.T, r *typedReader) {
		if r.name == "pyiceberg" {
			t.Skip("PyIceberg reads only tables")
		}

		r.execute(t, l.ddl(t, r.name, earlier, "--queue", "lines"), "")
		r.check(t, r.all("lines", lines, 0, func(rec record, i int, c column) string {
			if strings.IndexAny(rec.stored.get(c.name), "[{") == 0 {
				return null
			}
			return r.inView(rec, i, c)
		}))
	})

	each("catalog", func(t *testing.T, r *typedReader) {
		r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
		r.checkTables(t, r.inCatalog, events, again)
		r.checkReplacedColumns(t, r.inCatalog("again"), again)

		if r.name == "clickhouse" { // the statements have turned statistics off, because of the queue named again
			r.must(t, "execute", "SET input_format_parquet_filter_push_down = 1")
		}
		table := r.inCatalog("events")
		r.check(t, r.filters(table, events, record.inTable)...)
		for _, q := range past {
			r.check(t, r.all(r.inCatalog(q.name), q, q.snapshot, record.inTable))
		}

		total := fmt.Sprint(len(events.records))
		if r.name == "pyiceberg" {
			query := `[[sum(e["data_file"]["record_count"] for e in %s.inspect.entries().to_pylist())]]`
			r.check(t, wantCells(fmt.Sprintf(query, table), [][]string{{total}}))
			return
		}

		r.check(t, r.filters("again", again, r.inView)...)
		// An engine may try to answer this query from metadata. 12 samples have an OrderID, and the
		// table has that column for 7 windows.
		query := fmt.Sprintf("SELECT count(*), count(%[1]s), min(%[1]s), max(%[1]s) FROM %[2]s",
			fmt.Sprintf(r.quote, "OrderID"), table)
		r.check(t, wantCells(query, [][]string{{total, "84", "-9223372036854775808", "9223372036854775807"}}))
	})

	// Let all but three snapshots expire. Then remove the first day as docs/iceberg.md describes.
	l.restart(t, "2026-01-14 13:00:00", "QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "0")
	l.push(t, "events", eventSamples())
	l.push(t, "again", againSamples(true))
	l.drop(t, "2026-01-11")
	if len(l.compactedFiles(t, "2026-01-10")) == 0 {
		t.Error("the dropped day had no compacted file")
	}

	l.gc(t)
	if left := l.compactedFiles(t, "2026-01-10"); len(left) > 0 {
		t.Errorf("gc has left compacted files of the dropped day: %v", left)
	}

	for _, object := range l.objects(t, "queue=*", "dt=2026-01-10") {
		move(t, object, filepath.Join(t.TempDir(), "expired"))
	}
	l.queen(t, "lake", "verify", "s3://tables")

	each("expired", func(t *testing.T, r *typedReader) {
		r.checkTables(t, r.inCatalog, events, again)
		if r.name == "spark" {
			r.check(t, check{query: "SELECT snapshot_id FROM lake.queen.events.snapshots", count: 3})
		}
	})

	stop(t, l.broker)
	each("no broker", func(t *testing.T, r *typedReader) {
		if r.bucketTable == "" {
			t.Skip("Spark needs a catalog")
		}
		r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg"), "")
		r.checkTables(t, r.inBucket, events, again)
		r.checkReplacedColumns(t, r.inBucket("again"), again)
	})
}

// fill writes the queue events on five days, and leaves the broker running:
//
//	day         columns of its windows  columns of its compacted file
//	January 10  0, 0                    4
//	January 11  0                       not compacted, because the day has only one object
//	January 12  2, 4                    4
//	January 13  4, 5                    5
//	January 14  5                       not compacted, because the day is not finished
//
// The queue named again is deleted and created again on January 12. The queue named lines has only
// JSONL. fill returns earlier states of tables, for time travel.
func (l *typedLake) fill(t *testing.T) (past []*typedQueue) {
	columns := eventColumns()
	l.restart(t, "2026-01-09 12:00:00", "QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false",
		"QUEEN_S3_ICEBERG_COMPACT", "false")
	l.addColumns(t, "lines", columns...)
	l.send(t, "lines", eventSamples())
	for i := range l.queues["lines"].records {
		l.queues["lines"].records[i].inObject = 0 // JSONL stores no columns
	}
	l.broker.WaitWindows(t, "lines", 1, time.Minute)

	keepSnapshots := []string{"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "240"}
	noCompaction := slices.Concat(keepSnapshots, []string{"QUEEN_S3_ICEBERG_COMPACT", "false"})
	l.restart(t, "2026-01-10 12:00:00", noCompaction...)
	l.push(t, "events", eventSamples())
	l.push(t, "events", eventSamples())

	l.restart(t, "2026-01-11 12:00:00", noCompaction...)
	l.push(t, "events", eventSamples())
	l.addColumns(t, "again", column{name: "v", kind: "long", path: "v"}, column{name: "w", kind: "long", path: "a"})
	l.push(t, "again", againSamples(false))

	l.restart(t, "2026-01-12 12:00:00", noCompaction...)
	l.addColumns(t, "events", columns[:2]...)
	l.push(t, "events", eventSamples())
	l.push(t, "again", againSamples(false))
	past = []*typedQueue{l.queues["events"].clone(), l.queues["again"].clone()}
	l.addColumns(t, "events", columns[2:4]...)
	l.push(t, "events", eventSamples())
	l.replaceAgain(t)
	l.push(t, "again", againSamples(true))

	l.restart(t, "2026-01-13 12:00:00", keepSnapshots...)
	l.waitForCompactions(t, "events", "2026-01-10", "2026-01-12")
	l.waitForCompactions(t, "again", "2026-01-12")
	l.push(t, "events", eventSamples())
	l.addColumns(t, "events", columns[4:]...)
	l.push(t, "events", eventSamples())

	// Each sample has its own partition. In this layout, it therefore gets its own statistics.
	l.restart(t, "2026-01-14 12:00:00", slices.Concat(keepSnapshots, []string{"QUEEN_S3_LAYOUT", "per-partition"})...)
	l.waitForCompactions(t, "events", "2026-01-13")
	l.push(t, "events", eventSamples())
	l.push(t, "again", againSamples(true))
	return past
}

// withEarlierRules returns a copy of the lake in which the columns of a queue with one window of JSONL
// convert scalars, but hold no arrays or objects.
func (l *typedLake) withEarlierRules(t *testing.T, queue string) (dir string) {
	dir = t.TempDir()
	for _, pattern := range []string{"queen/_queen/*/queue=%s/windows/*", "queen/*/queue=%s/*/*/*"} {
		files, _ := filepath.Glob(filepath.Join(l.lake, fmt.Sprintf(pattern, queue))) // the patterns are valid
		for _, file := range files {
			data, err := os.ReadFile(file)
			if filepath.Ext(file) == ".json" {
				data = regexp.MustCompile(`"rules":\d+`).ReplaceAll(data, []byte(`"lenient":true,"converts":true`))
			}
			copied := filepath.Join(dir, strings.TrimPrefix(file, l.lake))
			err = cmp.Or(err, os.MkdirAll(filepath.Dir(copied), 0o700), os.WriteFile(copied, data, 0o600))
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	return dir
}

// againSamples returns the payloads of the queue named again, with their values before or after
// replaceAgain.
func againSamples(replaced bool) []sample {
	samples := []sample{
		{payload: `{"v":5,"a":1,"b":2}`, stored: cells{"v": "5", "w": "1"}},
		{payload: `{"v":"five","a":1}`, stored: cells{"w": "1"}},
		{payload: `{}`},
	}
	if replaced {
		samples[0].stored = cells{"v": "5", "w": "2"}
		samples[1].stored = cells{"v": "five"}
	}
	return samples
}

// replaceAgain deletes the queue named again, and creates it with another type for the column v and
// another path for w. For the lake those are new columns, which the earlier objects lack.
func (l *typedLake) replaceAgain(t *testing.T) {
	if status, text, err := l.broker.Do("DELETE", "/api/v1/resources/queues/again", nil); status != 200 {
		t.Fatalf("delete the queue: %d %s %v", status, text, err)
	}
	q := l.queues["again"]
	q.columns = nil
	samples := againSamples(true)
	for i := range q.records {
		q.records[i].sample = samples[i%len(samples)]
		q.records[i].inObject = 0
	}
	l.addColumns(t, "again", column{name: "v", kind: "string", path: "v"}, column{name: "w", kind: "long", path: "b"})
}

// typedLake drives a broker, and notes what the lake must then contain.
type typedLake struct {
	*tableFixture
	broker *harness.Broker
	day    string
	queues map[string]*typedQueue
}

// typedQueue is the expected content of a queue's table.
type typedQueue struct {
	name        string
	columns     []column
	records     []record
	sent        int   // includes the records that were dropped
	compactions int64 // how many compactions there have been
	snapshot    int64 // the snapshot after the last push
}

type record struct {
	sample
	id, day string
	// The record's object has the queue's first inObject columns, and its compacted file the first
	// inCompacted.
	inObject, inCompacted int
}

func (q *typedQueue) clone() *typedQueue {
	c := *q
	c.columns = slices.Clone(q.columns)
	c.records = slices.Clone(q.records)
	return &c
}

func (q *typedQueue) ids() (rows [][]string) {
	for _, r := range q.records {
		rows = append(rows, []string{r.id})
	}
	return rows
}

// newTypedLake returns a lake whose broker keeps its port, so that a session outlives a restart.
func newTypedLake(t *testing.T) *typedLake {
	f := newTableFixture(t)
	f.env = f.env.With("QUEEN_S3_ICEBERG_INTERVAL_MS", "1000") // the tests wait for a version after each push
	f.env = f.env.With("PORT", fmt.Sprint(freeport.Reserve(t)), "QUEEN_S3_ICEBERG_COMPACT", "true",
		"QUEEN_S3_MEMORY_MB", "256")
	return &typedLake{tableFixture: f, queues: map[string]*typedQueue{}}
}

func (l *typedLake) queue(name string) *typedQueue {
	if l.queues[name] == nil {
		l.queues[name] = &typedQueue{name: name}
	}
	return l.queues[name]
}

// restart starts the broker at a time such as 2026-01-10 12:00:00.
func (l *typedLake) restart(t *testing.T, dateTime string, settings ...string) {
	if l.broker != nil {
		stop(t, l.broker)
	}
	l.setClock(t, dateTime)
	l.day = dateTime[:len(time.DateOnly)]
	l.broker = l.start(t, settings...)
}

// takeOver lets a new broker continue the lake that was copied into its bucket.
func (l *typedLake) takeOver(t *testing.T) {
	harness.Eventually(t, time.Minute, func() (bool, string) {
		code, out := harness.RunCommand(t, "cluster", "confirm", "--original-stopped", "--broker", l.broker.URL)
		return code == 0 && strings.Contains(out, "the lake continues"), out
	})
}

func (l *typedLake) addColumns(t *testing.T, queue string, columns ...column) {
	args := []string{"queue", "columns", "add", queue, "--no-fill", "--yes", "--broker", l.broker.URL}
	for _, c := range columns {
		args = append(args, c.name+":"+c.kind+":"+c.path)
	}
	l.queen(t, args...)
	q := l.queue(queue)
	q.columns = append(q.columns, columns...)
}

// send pushes the samples in one request, each to its own partition.
func (l *typedLake) send(t *testing.T, queue string, samples []sample) {
	if err := l.broker.Push(l.expect(queue, samples)...); err != nil {
		t.Fatal(err)
	}
}

// expect notes that the lake will have the samples, and returns their items.
func (l *typedLake) expect(queue string, samples []sample) (items []harness.Item) {
	q := l.queue(queue)
	for i, s := range samples {
		id := fmt.Sprintf("%s/%02d/%03d", queue, i, q.sent)
		q.sent++
		q.records = append(q.records, record{sample: s, id: id, day: l.day, inObject: len(q.columns)})
		items = append(items, harness.Item{Queue: queue, Partition: fmt.Sprint(i), TxID: id, Payload: s.payload})
	}
	return items
}

// push sends the samples, and waits until the table has them.
func (l *typedLake) push(t *testing.T, queue string, samples []sample) {
	t.Helper()
	l.send(t, queue, samples)
	l.waitForTable(t, l.queues[queue])
}

func (l *typedLake) waitForTable(t *testing.T, q *typedQueue) {
	t.Helper()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		s, err := l.broker.QueueStatus(q.name)
		q.snapshot = s.Iceberg.Version
		return s.Iceberg.Records == int64(len(q.records)) && s.Iceberg.Compactions == q.compactions,
			fmt.Sprintf("%+v, %v; want %d records and %d compactions", s, err, len(q.records), q.compactions)
	})
}

// waitForCompactions waits until each of the days has been compacted.
func (l *typedLake) waitForCompactions(t *testing.T, queue string, days ...string) {
	t.Helper()
	q := l.queues[queue]
	q.compactions += int64(len(days))
	for i, r := range q.records {
		if slices.Contains(days, r.day) {
			q.records[i].inCompacted = len(q.columns)
		}
	}
	l.waitForTable(t, q)
}

// compactedFiles returns a day's compacted files, including the JSON file beside each.
func (l *typedLake) compactedFiles(t *testing.T, day string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(harness.Keys(t, l.lake))), func(key string) bool {
		return !strings.Contains(key, "/data/"+day)
	})
}

func (l *typedLake) drop(t *testing.T, before string) {
	l.queen(t, "lake", "drop", "--before", before, "--yes", "--broker", l.broker.URL)
	for _, q := range l.queues {
		q.records = slices.DeleteFunc(q.records, func(r record) bool { return r.day < before })
		if len(q.records) > 0 {
			l.waitForTable(t, q)
		}
	}
}

func (l *typedLake) ddl(t *testing.T, reader string, args ...string) string {
	return string(l.queen(t, slices.Concat([]string{"lake", "ddl", "--for", reader}, args)...))
}

// expectation returns the value that a record must have in the queue's i-th column, c.
type expectation func(r record, i int, c column) string

func (c cells) get(name string) string {
	if value, found := c[name]; found {
		return value
	}
	return null
}

// inTable is the expectation for a table, which has NULL where the file lacks the column.
func (r record) inTable(i int, c column) string {
	if i >= max(r.inObject, r.inCompacted) {
		return null
	}
	return r.stored.get(c.name)
}

// inView is the expectation for a view, which computes what the object lacks from the payload.
func (r *typedReader) inView(rec record, i int, c column) string {
	fallback, differs := rec.fallback[r.name+r.version]
	if !differs {
		fallback, differs = rec.fallback[r.name]
	}
	if differs && i >= rec.inObject {
		return fallback.get(c.name)
	}
	return rec.stored.get(c.name)
}

// typedReader has a reader's session and its syntax. The fields from quote on are format strings.
type typedReader struct {
	*session
	name                      string
	version                   string // "" or oldest
	quote                     string // a column's name
	timeValue                 string // a timestamptz column in a form that reaches Python unchanged
	timeLiteral               string
	catalogTable, bucketTable string
	timeTravel                string // follows the table's name
}

func typedReaders() []*typedReader {
	return []*typedReader{{
		name:         "pyiceberg",
		quote:        `"%s"`,
		timeValue:    "%s",
		timeLiteral:  "'%s+00:00'",
		catalogTable: `lake.load_table("queen.%s")`,
		bucketTable:  `tables["%s"]`,
		timeTravel:   ", snapshot_id=%d",
	}, {
		name:         "duckdb",
		quote:        `"%s"`,
		timeValue:    "%s::TIMESTAMP",
		timeLiteral:  "TIMESTAMPTZ '%sZ'",
		catalogTable: "lake.queen.%s",
		bucketTable:  "%s__table",
		timeTravel:   " AT (VERSION => %d)",
	}, {
		name:         "clickhouse",
		quote:        `"%s"`,
		timeValue:    "%s",
		timeLiteral:  "parseDateTime64BestEffort('%sZ', 6, 'UTC')",
		catalogTable: `lake."queen.%s"`,
		bucketTable:  "%s__table",
		timeTravel:   " SETTINGS iceberg_snapshot_id = %d",
	}, {
		name:         "spark",
		quote:        "`%s`",
		timeValue:    `date_format(%s, "yyyy-MM-dd'T'HH:mm:ss.SSSSSS'Z'")`,
		timeLiteral:  "TIMESTAMP '%sZ'",
		catalogTable: "lake.queen.%s",
		timeTravel:   " VERSION AS OF %d",
	}}
}

func (r *typedReader) inCatalog(queue string) string { return fmt.Sprintf(r.catalogTable, queue) }
func (r *typedReader) inBucket(queue string) string  { return fmt.Sprintf(r.bucketTable, queue) }

// checkTables compares the queues' tables, and the views over the tables.
func (r *typedReader) checkTables(t *testing.T, table func(queue string) string, queues ...*typedQueue) {
	t.Helper()
	for _, q := range queues {
		r.check(t, r.all(table(q.name), q, 0, record.inTable))
		if r.name != "pyiceberg" {
			r.check(t, r.all(q.name, q, 0, r.inView))
		}
	}
}

// checkReplacedColumns runs the filters on a table whose older objects have other columns of the
// same names.
func (r *typedReader) checkReplacedColumns(t *testing.T, table string, q *typedQueue) {
	t.Helper()
	checks := r.filters(table, q, record.inTable)
	if r.name == "clickhouse" { // this comparison can fail, as docs/reference/lake.md describes
		checks = slices.DeleteFunc(checks, func(c check) bool { return strings.HasSuffix(c.query, "= 'five'") })
	}
	r.check(t, checks...)
}

// all returns the check of all typed cells of a table or view. snapshot is 0 for the current state.
func (r *typedReader) all(table string, q *typedQueue, snapshot int64, want expectation) check {
	list := fmt.Sprintf(r.quote, "transaction_id")
	for _, c := range q.columns {
		value := fmt.Sprintf(r.quote, c.name)
		if strings.HasPrefix(c.kind, "timestamptz") {
			value = fmt.Sprintf(r.timeValue, value)
		}
		list += ", " + value
	}

	timeTravel := ""
	if snapshot != 0 {
		timeTravel = fmt.Sprintf(r.timeTravel, snapshot)
	}

	var rows [][]string
	for _, rec := range q.records {
		values := []string{rec.id}
		for i, c := range q.columns {
			values = append(values, want(rec, i, c))
		}
		rows = append(rows, values)
	}

	if r.name == "pyiceberg" {
		return wantCells(fmt.Sprintf("%s.scan(selected_fields=(%s)%s)", table, list, timeTravel), rows)
	}
	return wantCells("SELECT "+list+" FROM "+table+timeTravel, rows)
}

// filters returns a check for each filter. A reader loses rows here if the statistics of a row
// group are wrong, or if it mishandles a file that lacks the column.
func (r *typedReader) filters(table string, q *typedQueue, want expectation) (checks []check) {
	for _, f := range filters() {
		i := slices.IndexFunc(q.columns, func(c column) bool { return c.name == f.column })
		if i < 0 {
			continue
		}

		literal := f.literal
		if q.columns[i].kind == "timestamptz" {
			literal = fmt.Sprintf(r.timeLiteral, literal)
		}
		condition := fmt.Sprintf(r.quote, f.column) + " " + f.operator + " " + literal
		query := "SELECT transaction_id FROM " + table + " WHERE " + condition
		if r.name == "pyiceberg" {
			query = fmt.Sprintf(`%s.scan(%q, selected_fields=("transaction_id",))`, table, condition)
		}

		var rows [][]string
		for _, rec := range q.records {
			if slices.Contains(f.matches, want(rec, i, q.columns[i])) {
				rows = append(rows, []string{rec.id})
			}
		}
		checks = append(checks, wantCells(query, rows))
	}
	return checks
}
