package compat

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// exactColumns returns columns that read the field of their own name. Parquet stores up to 9 digits in
// four bytes, and more in eight.
func exactColumns() (columns []column) {
	for _, c := range [][2]string{
		{"p9", "decimal(9,2)"}, {"p10", "decimal(10,2)"}, {"p18", "decimal(18,2)"}, {"whole", "decimal(18,0)"},
		{"share", "decimal(18,18)"}, {"day", "date"},
	} {
		columns = append(columns, column{name: c[0], kind: c[1], path: c[0]})
	}
	return columns
}

// exactSamples returns the payloads for exactColumns. Each has one field.
func exactSamples() (samples []sample) {
	add := func(name, json, want string, nullIn ...string) {
		s := sample{payload: `{"` + name + `":` + json + `}`, stored: cells{name: want}, fallback: map[string]cells{}}
		for _, reader := range nullIn {
			s.fallback[reader] = cells{}
		}
		samples = append(samples, s)
	}
	number := func(name, text, want string) {
		add(name, text, want)
		add(name, `"`+text+`"`, want)
	}

	for text, want := range map[string]string{
		"1.28": "1.28", "-1.29": "-1.29", "42": "42.00", "1.75e1": "17.50", "1275E-3": "1.28", "0.01275e+02": "1.28",
		"59.970000000000006": "59.97", "19.999": "20.00", "1.005": "1.01", "-1.005": "-1.01", "0.005": "0.01",
		"0.0005": "0.00", "-0.004": "0.00", "0": "0.00", "-0": "0.00", "1e-400": "0.00", "0e400": "0.00",
		"9999999.99": "9999999.99", "-9999999.99": "-9999999.99", "9999999.994": "9999999.99",
		"9999999.995": null, "-9999999.995": null, "10000000": null, "1e100000000": null,
		"0." + strings.Repeat("3", 400): "0.33", strings.Repeat("9", 400): null,
	} {
		number("p9", text, want)
	}
	for text, want := range map[string]string{
		"1e-100000000": "0.00", "1e-99999999999999999999": "0.00", "1e99999999999999999999": null,
		"1e00000000000000000001": "10.00", `\u0031.5`: "1.50",
		"1" + strings.Repeat("0", 100_000) + "e-100000":   "1.00",
		"0." + strings.Repeat("0", 100_000) + "25e100001": "2.50",
		"": null, " 1": null, `1\n`: null, "+1": null, "01": null, ".5": null, "1.": null, "1,5": null, "NaN": null,
	} {
		add("p9", `"`+text+`"`, want)
	}
	for _, json := range []string{"null", "true", "[1]", `{"a":1}`, `["2026-01-12"]`} {
		add("p9", json, null)
		add("day", json, null)
	}

	for _, sign := range []string{"", "-"} {
		const nines = "999999999999999999"
		number("p10", sign+"99999999.99", sign+"99999999.99")
		number("p10", sign+"99999999.995", null)
		number("p18", sign+"9999999999999.99", sign+"9999999999999.99")
		number("p18", sign+"10000000000000.01", sign+"10000000000000.01")
		number("p18", sign+"9999999999999999.99", sign+"9999999999999999.99")
		number("p18", sign+"9999999999999999.995", null)
		number("p18", sign+"1.2345678901234567e15", sign+"1234567890123456.70")
		number("whole", sign+"2.5", sign+"3")
		number("whole", sign+nines, sign+nines)
		number("whole", sign+"1000000000000000000", null)
		number("share", sign+"0."+nines, sign+"0."+nines)
		number("share", sign+"0."+nines+"5", null)
		number("share", sign+"5e-19", sign+"0.000000000000000001")
		number("share", sign+"1", null)
	}

	for _, day := range []string{"2026-01-12", "2024-02-29", "1970-01-01", "1965-03-01", "1900-01-01", "2299-12-31"} {
		add("day", `"`+day+`"`, day)
	}
	for _, day := range []string{"0001-01-01", "1582-10-10", "1899-12-31", "2300-01-01", "9999-12-31"} {
		add("day", `"`+day+`"`, day, "clickhouse"+oldest)
	}
	for _, text := range []string{
		"", "0000-00-00", "0000-01-01", "2026-02-30", "1900-02-29", "2026-13-01", "2026-01-00", "2026-1-2",
		"03/04/2026", "2026-01-12T09:00:00Z", `2026-01-12\n`, "10000-01-01",
	} {
		add("day", `"`+text+`"`, null)
	}
	add("day", "20260112", null)

	slices.SortFunc(samples, func(a, b sample) int { return strings.Compare(a.payload, b.payload) })
	return samples
}

// rangeSample returns a record with the same amount in columns of both sizes.
func rangeSample(amount, day string) []sample {
	return []sample{{
		payload: fmt.Sprintf(`{"p9":%s,"p18":%[1]s,"day":%q}`, amount, day),
		stored:  cells{"p9": amount, "p18": amount, "day": day},
	}}
}

// TestReadersAgreeOnDecimalsAndDates has one lake, so that each engine starts once. See fillExact for
// its queues.
func TestReadersAgreeOnDecimalsAndDates(t *testing.T) {
	l := newTypedLake(t)
	sum := l.fillExact(t)
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")
	exact, lines := l.queues["exact"], l.queues["lines"]

	readObjects := func(t *testing.T, r *typedReader, target string) {
		statements := l.ddl(t, r.name, target)
		r.execute(t, statements, "")
		r.check(t, r.all("exact", exact, 0, r.inExactView), r.all("lines", lines, 0, r.inView),
			wantCells("SELECT sum(price) FROM prices", [][]string{{sum}}), followHint(t, statements, "orders"))
	}

	for _, r := range append(typedReaders(), trinoReader()) {
		t.Run(r.name, func(t *testing.T) {
			target := r.start(t, l)
			if r.name != "pyiceberg" {
				readObjects(t, r, target)
			}

			statements := l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL)
			r.execute(t, statements, "none")
			r.checkRanges(t, l)
			r.checkTables(t, r.inCatalog, exact)
			r.checkExactTypes(t)

			if r.name == "pyiceberg" {
				const query = `[[sum(%s.scan(selected_fields=("price",)).to_arrow()["price"].to_pylist())]]`
				r.check(t, wantCells(fmt.Sprintf(query, r.inCatalog("prices")), [][]string{{sum}}))
				return
			}
			r.check(t, wantCells("SELECT sum(price) FROM "+r.inCatalog("prices"), [][]string{{sum}}),
				followHint(t, statements, r.inCatalog("orders")), followHint(t, statements, "orders"))

			if r.name == "trino" {
				r.createAthenaView(t, l, "lines")
				r.createAthenaView(t, l, "exact")
				r.check(t, r.all("lines", lines, 0, r.inView), r.all("exact", exact, 0, r.inView))
			}
		})
	}

	for _, name := range []string{"duckdb", "clickhouse"} {
		t.Run(name+oldest, func(t *testing.T) { readObjects(t, l.startOldest(t, name), l.lake) })
	}
	t.Run("tables/clickhouse"+oldest, func(t *testing.T) {
		r := l.startOldest(t, "clickhouse")
		r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg"), "")

		// In a table, this version reads only the dates from 1970 to 2149. The last column has others.
		decimals := exact.clone()
		decimals.columns = decimals.columns[:len(decimals.columns)-1]
		r.check(t, r.all(r.inBucket("exact"), decimals, 0, record.inTable))

		recent := l.queues["recent"]
		const filter = "SELECT transaction_id FROM %s WHERE day >= '2026-01-12' AND p9 > 0"
		r.check(t, r.all(r.inBucket("recent"), recent, 0, record.inTable),
			wantCells(fmt.Sprintf(filter, r.inBucket("recent")), [][]string{{recent.records[2].id}}))
	})
	t.Run("tables/spark"+oldest, func(t *testing.T) {
		t.Setenv("AWS_REGION", "us-east-1") // as docs/reference/lake.md advises
		r := l.startOldest(t, "spark")
		statements := l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL)
		catalog, _, _ := strings.Cut(statements, "CREATE OR REPLACE TEMPORARY VIEW") // the views need Spark 4
		r.execute(t, catalog, "")
		r.check(t, r.all(r.inCatalog("exact"), exact, 0, record.inTable))

		// In the files, this version refuses the dates before 1582.
		files := "SELECT max(day) FROM parquet.`%s`"
		r.check(t, check{query: fmt.Sprintf(files, l.objects(t, "queue=exact", "dt="+l.day)[0]), fails: true},
			wantCells(fmt.Sprintf(files, l.objects(t, "queue=ranges", "dt="+l.day)[0]), [][]string{{"2026-01-12"}}))
	})
}

// inExactView is like inView, but ClickHouse 25.8 also shows NULL for a stored date outside its calendar.
func (r *typedReader) inExactView(rec record, i int, c column) string {
	if c.kind == "date" {
		rec.inObject = 0
	}
	return r.inView(rec, i, c)
}

// fillExact writes these queues, and returns the sum of the prices:
//
//	lines   exactSamples as JSONL
//	exact   exactSamples before and after the columns were added, both compacted, and again in an object
//	ranges  two compacted files and two objects, for checkRanges
//	recent  the first and the last date that ClickHouse 25.8 reads from a table, in two objects
//	orders  a field with a double column, and later also a decimal column
//	prices  a million prices
func (l *typedLake) fillExact(t *testing.T) (sum string) {
	today := time.Now()
	l.restart(t, daysAgo(today, 3, "11:00:00"), "QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false",
		"QUEEN_S3_ICEBERG_COMPACT", "false")
	l.addColumns(t, "lines", exactColumns()...)
	l.send(t, "lines", exactSamples())
	for i := range l.queues["lines"].records {
		l.queues["lines"].records[i].inObject = 0 // JSONL stores no columns
	}
	l.broker.WaitWindows(t, "lines", 1, time.Minute)

	l.restart(t, daysAgo(today, 3, "12:00:00"))
	firstDay := l.day
	l.push(t, "exact", exactSamples())
	l.addColumns(t, "exact", exactColumns()...)
	l.push(t, "exact", exactSamples())
	l.addColumns(t, "ranges", exactColumns()...)
	l.push(t, "ranges", rangeSample("-500.00", "1901-01-01"))
	l.push(t, "ranges", rangeSample("-400.00", "1902-01-01"))

	l.restart(t, daysAgo(today, 2, "12:00:00"))
	secondDay := l.day
	l.waitForCompactions(t, "exact", firstDay)
	l.waitForCompactions(t, "ranges", firstDay)
	l.push(t, "ranges", rangeSample("-1.29", "1965-03-01"))
	l.push(t, "ranges", rangeSample("1.28", "1970-01-02"))

	l.restart(t, daysAgo(today, 1, "12:00:00"))
	l.waitForCompactions(t, "ranges", secondDay)
	l.push(t, "exact", exactSamples())
	l.push(t, "ranges", slices.Concat(rangeSample("1.28", "1969-12-31"), rangeSample("327.68", "2026-01-12")))
	l.push(t, "ranges", rangeSample("500.00", "2100-01-01"))

	l.addColumns(t, "recent", exactColumns()...)
	l.push(t, "recent", rangeSample("1.28", "1970-01-01"))
	l.push(t, "recent", slices.Concat(rangeSample("-1.29", "2026-01-12"), rangeSample("500.00", "2149-06-06")))

	l.addColumns(t, "orders", column{name: "total", kind: "double", path: "total"})
	var orders []sample
	for total := range strings.FieldsSeq("19.99 0.29 59.970000000000006 19.999 1.005 -0.125 1e16 1e300") {
		orders = append(orders, sample{payload: `{"total":` + total + `}`})
	}
	l.push(t, "orders", orders)
	l.addColumns(t, "orders", column{name: "amount", kind: "decimal(18,2)", path: "total"})
	l.push(t, "orders", []sample{{payload: `{"total":"1234567890123456.78"}`}})

	return l.pushPrices(t)
}

// pushPrices pushes a million prices, and returns their sum, which has too many digits for a double.
func (l *typedLake) pushPrices(t *testing.T) (sum string) {
	const batches, batchSize = 100, 10_000
	l.addColumns(t, "prices", column{name: "price", kind: "decimal(18,2)", path: "price"})

	var total int64
	for batch := range batches {
		items := make([]harness.Item, batchSize)
		for i := range items {
			n := int64(batch*batchSize + i)
			cents := n*n + 99
			total += cents
			items[i] = harness.Item{
				Queue: "prices", Partition: "p", TxID: fmt.Sprint(n), Payload: `{"price":` + formatCents(cents) + `}`,
			}
		}
		if err := l.broker.Push(items...); err != nil {
			t.Fatal(err)
		}
	}

	harness.Eventually(t, 5*time.Minute, func() (bool, string) {
		s, err := l.broker.QueueStatus("prices")
		return s.Iceberg.Records == batches*batchSize, fmt.Sprintf("%+v, %v", s, err)
	})
	return formatCents(total)
}

// followHint returns the check of the expression that the statements advise for the field total.
func followHint(t *testing.T, statements, table string) check {
	t.Helper()
	advice := regexp.MustCompile(`The field total is split.*? use (.*?)\.( [A-Z]|\n)`).FindStringSubmatch(statements)
	if advice == nil {
		t.Fatalf("no hint for the field total:\n%.3000s", statements)
	}
	return wantCells("SELECT "+advice[1]+" FROM "+table, [][]string{
		{"19.99"}, {"0.29"}, {"59.97"}, {"20.00"}, {"1.01"}, {"-0.13"}, {"10000000000000000.00"}, {null},
		{"1234567890123456.78"},
	})
}

// checkExactTypes checks the types that the reader gives to the columns of a table, and of its view.
func (r *typedReader) checkExactTypes(t *testing.T) {
	t.Helper()
	table := r.inCatalog("exact")
	var list, want []string
	for _, c := range exactColumns() {
		typeOf := "replace(lower(typeof(" + r.quote + ")), ' ', '')"
		switch r.name {
		case "pyiceberg":
			typeOf = "str(" + table + `.schema().find_type("%s")).replace(" ", "")`
		case "clickhouse":
			typeOf = strings.Replace(typeOf, "typeof", "toTypeName", 1)
			c.kind = "nullable(" + strings.Replace(c.kind, "date", "date32", 1) + ")"
		}
		list = append(list, fmt.Sprintf(typeOf, c.name))
		want = append(want, c.kind)
	}

	types, rows := strings.Join(list, ", "), [][]string{want}
	if r.name == "pyiceberg" {
		r.check(t, wantCells("[["+types+"]]", rows))
		return
	}
	query := "SELECT " + types + " FROM %s LIMIT 1"
	r.check(t, wantCells(fmt.Sprintf(query, table), rows), wantCells(fmt.Sprintf(query, "exact"), rows))
}

// checkRanges filters the table of the queue named ranges. The compacted file with the lowest values and
// the object with the highest are hidden at first, so a reader fails unless it skips them.
func (r *typedReader) checkRanges(t *testing.T, l *typedLake) {
	t.Helper()
	q, table := l.queues["ranges"], r.inCatalog("ranges")
	between := func(name, low, high string, records ...int) check {
		literal := "%s"
		switch {
		case r.name == "pyiceberg", r.name == "clickhouse": // they convert a string to the column's type
			literal = "'%s'"
		case name == "day":
			literal = "DATE '%s'"
		}
		name = fmt.Sprintf(r.quote, name)
		condition := fmt.Sprintf("%s >= "+literal+" AND %s <= "+literal, name, low, name, high)

		var rows [][]string
		for _, i := range records {
			rows = append(rows, []string{q.records[i].id})
		}
		if r.name == "pyiceberg" {
			return wantCells(fmt.Sprintf(`%s.scan(%q, selected_fields=("transaction_id",))`, table, condition), rows)
		}
		return wantCells("SELECT transaction_id FROM "+table+" WHERE "+condition, rows)
	}

	objects := l.objects(t, "queue=ranges", "dt="+l.day)
	hidden := objects[len(objects)-1:]
	for key := range harness.Keys(t, l.lake) {
		if strings.Contains(key, "/ranges/data/"+q.records[0].day) {
			hidden = append(hidden, filepath.Join(l.lake, key))
		}
	}
	for _, file := range hidden {
		move(t, file, file+".hidden")
	}

	// The widest ranges keep their distance from the hidden files, because ClickHouse widens a decimal's bounds.
	r.check(t,
		between("p9", "-1.29", "-1.29", 2), between("p9", "1.28", "1.28", 3, 4), between("p9", "327.68", "327.68", 5),
		between("p18", "-1.29", "1.28", 2, 3, 4), between("p18", "-350.00", "450.00", 2, 3, 4, 5),
		between("day", "1965-03-01", "1965-03-01", 2), between("day", "1969-12-31", "1970-01-02", 3, 4),
		between("day", "1902-01-02", "2099-12-31", 2, 3, 4, 5),
		check{query: between("p9", "-400.00", "0.00").query, fails: true},
		check{query: between("day", "2000-01-01", "2100-01-01").query, fails: true})

	for _, file := range hidden {
		move(t, file+".hidden", file)
	}
	r.check(t, between("p9", "-400.00", "500.00", 1, 2, 3, 4, 5, 6), between("p18", "-500.00", "-1.29", 0, 1, 2),
		between("day", "1902-01-01", "2100-01-01", 1, 2, 3, 4, 5, 6))
}
