package compat

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// TestEveryReaderSumsAFilledColumn adds decimals to a table of three days, whose records have left the log,
// and fills them. Each day has small windows and a large one. The small ones of two days are compacted.
func TestEveryReaderSumsAFilledColumn(t *testing.T) {
	l, today := &salesLake{typedLake: newTypedLake(t)}, time.Now()
	l.env = l.env.With("QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "240")
	var days []string
	for day := 1; day <= 3; day++ {
		l.restart(t, daysAgo(today, 4-day, "12:00:00"))
		if day > 1 {
			l.waitForCompactions(t, "orders", days[len(days)-1])
		}
		days = append(days, l.day)
		l.pushSales(t, day, 3)
		l.pushSales(t, day, largeWindow)
		l.pushSales(t, day, 2)
	}

	readers := append(typedReaders(), trinoReader())
	named := map[string]*typedReader{}
	for _, r := range readers {
		r.start(t, l.typedLake)
		r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "none")
		named[r.name] = r
	}
	l.checkLargeObjects(t, named["duckdb"], days)

	// The fill rewrites records that one stream has read, and that the other has yet to read.
	spark := named["spark"].session
	running, stopped := startStream(t, spark, l.bins.Root), startStream(t, spark, l.bins.Root)
	stopped.stop(t)
	l.pushSales(t, 3, 4)

	l.addColumns(t, "orders", column{name: "price", kind: "decimal(18,2)", path: "price"})
	earlier := l.cents
	l.pushSales(t, 3, 5)
	for _, r := range readers {
		t.Run("before/"+r.name, func(t *testing.T) { r.check(t, r.sumOfSales("price", l.cents-earlier)) })
	}
	running.run(t, "stream.processAllAvailable()")
	l.emptyLog(t)

	// No record follows this column, so the table learns it from a window without data.
	l.addColumns(t, "orders", column{name: "refund", kind: "decimal(18,2)", path: "refund"})
	before, err := l.broker.QueueStatus("orders")
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s", l.queen(t, "queue", "columns", "fill", "orders", "--yes", "--broker", l.broker.URL))
	after := l.broker.WaitWindows(t, "orders", before.K+1, time.Minute)
	l.queues["orders"].compactions = after.Iceberg.Compactions

	l.pushSales(t, 3, 1)
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	for _, r := range readers {
		t.Run("after/"+r.name, func(t *testing.T) {
			l.checkSkipping(t, r, days[1]) // first, because a reader may cache the files that it has read
			r.check(t, r.sumOfSales("price", l.cents), r.sumOfSales("refund", -l.cents))
		})
	}

	stopped.restart(t)
	for _, s := range []*stream{running, stopped} {
		s.stop(t)
		spark.check(t, s.wantRecords(l.queues["orders"].ids()))
	}
}

// largeWindow is a number of sales that take 20 MB, and compress badly.
const largeWindow = 2500

// salesLake is a lake with the queue named orders.
type salesLake struct {
	*typedLake
	cents int64 // the sum of all prices
}

func formatCents(cents int64) string {
	if cents < 0 {
		return "-" + formatCents(-cents)
	}
	return fmt.Sprintf("%d.%02d", cents/100, cents%100)
}

// pushSales publishes a window. The prices of day 2 are between 2,000 and 2,500, and so on. The days keep
// their distance, because ClickHouse widens a decimal's bounds.
func (l *salesLake) pushSales(t *testing.T, day, records int) {
	t.Helper()
	random := rand.NewChaCha8([32]byte{byte(day), byte(records)})
	receipt := make([]byte, 4000)
	samples := make([]sample, records)
	for i := range samples {
		cents := int64(day)*100_000 + rand.New(random).Int64N(50_000)
		l.cents += cents
		_, _ = random.Read(receipt) // never fails
		samples[i].payload = fmt.Sprintf(`{"receipt":"%x","price":%s,"refund":"-%[2]s"}`, receipt, formatCents(cents))
	}

	items := l.expect("orders", samples)
	for i := range items {
		items[i].Partition = "shop"
	}
	if err := l.broker.Push(items...); err != nil {
		t.Fatal(err)
	}
	l.waitForTable(t, l.queues["orders"])
}

// checkLargeObjects checks that each day has an object above 4 MiB with several row groups.
func (l *salesLake) checkLargeObjects(t *testing.T, duckdb *typedReader, days []string) {
	const query = "SELECT file_name FROM parquet_metadata('%s') GROUP BY file_name " +
		"HAVING max(row_group_id) > 0 AND sum(total_compressed_size) > 4 << 20"
	for _, day := range days {
		objects := filepath.Join(l.lake, "queen", "*", "queue=orders", "dt="+day, "*", "*.parquet")
		duckdb.check(t, check{query: fmt.Sprintf(query, objects), count: 1})
	}
}

// emptyLog lets retention delete all records.
func (l *salesLake) emptyLog(t *testing.T) {
	l.queen(t, "queue", "configure", "orders", "retentionEnabled=true", "retentionSeconds=1",
		"--broker", l.broker.URL)
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		const request = `{"entries":[{"queue":"orders","partition":"shop","offset":0,"maxBytes":1}]}`
		_, text, err := l.broker.Do("POST", "/api/v1/fetch", []byte(request))
		var response struct {
			Entries [1]struct{ LogStartOffset int }
		}
		isEmpty := json.Unmarshal(text, &response) == nil &&
			response.Entries[0].LogStartOffset == l.queues["orders"].sent
		return isEmpty, fmt.Sprintf("%.300s, %v", text, err)
	})
}

// checkSkipping filters for the prices of the second day, while the filled files of the other days and all
// objects are hidden. A reader fails unless it skips them.
func (l *salesLake) checkSkipping(t *testing.T, r *typedReader, secondDay string) {
	hidden := l.objects(t, "queue=orders", "dt=*")
	for _, key := range l.compactedFiles(t, "") {
		if !strings.Contains(key, "/data/"+secondDay) {
			hidden = append(hidden, filepath.Join(l.lake, key))
		}
	}
	for _, file := range hidden {
		move(t, file, file+".hidden")
		defer move(t, file+".hidden", file)
	}

	want := l.queues["orders"].clone()
	want.records = slices.DeleteFunc(want.records, func(rec record) bool { return rec.day != secondDay })
	upTo := func(high string) string {
		condition := fmt.Sprintf("price >= %s AND price <= %s", r.decimal("2000.00"), r.decimal(high))
		if r.name == "pyiceberg" {
			return fmt.Sprintf(`%s.scan(%q, selected_fields=("transaction_id",))`, r.inCatalog("orders"), condition)
		}
		return "SELECT transaction_id FROM " + r.inCatalog("orders") + " WHERE " + condition
	}
	r.check(t, wantCells(upTo("2500.00"), want.ids()), check{query: upTo("3500.00"), fails: true})
}

// decimal returns a literal. ClickHouse would read a bare number as a double, and then skip no file.
func (r *typedReader) decimal(number string) string {
	if r.name == "clickhouse" {
		return "'" + number + "'"
	}
	return number
}

// sumOfSales returns the check of a column's sum in the table.
func (r *typedReader) sumOfSales(column string, cents int64) check {
	query := "SELECT sum(%s) FROM %s"
	if r.name == "pyiceberg" {
		query = `[[sum(filter(None, %[2]s.scan(selected_fields=(%[1]q,)).to_arrow()[%[1]q].to_pylist()))]]`
	}
	return wantCells(fmt.Sprintf(query, column, r.inCatalog("orders")), [][]string{{formatCents(cents)}})
}
