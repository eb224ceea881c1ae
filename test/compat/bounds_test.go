package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/test/harness"
)

// The records have low values, high values or only NULLs. The table has five files:
//
//	January 10  a compacted file of two windows: low, and NULL
//	January 11  one object: high
//	January 12  the two objects of a per-partition window: low, and NULL
//	January 12  one object: NULL
func TestFiltersOnTypedColumnsSkipFiles(t *testing.T) {
	const long = "fifteen bytes, é and more"
	low := sample{payload: `{"s":"` + long + `","n":-1,"o":{"x":-0.0},"b":false,"t":"1969-01-01T00:00:00Z"}`}
	high := sample{payload: `{"s":"paid","n":256,"o":{"x":2.5},"b":true,"t":"2026-01-01 00:00:00+00"}`}
	none := sample{payload: `{}`}

	l := newTypedLake(t)
	l.restart(t, "2026-01-10 12:00:00")
	l.addColumns(t, "events", eventColumns()...)
	l.push(t, "events", []sample{low})
	l.push(t, "events", []sample{none})

	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "events", "2026-01-10")
	l.push(t, "events", []sample{high})

	l.restart(t, "2026-01-12 12:00:00", "QUEEN_S3_LAYOUT", "per-partition")
	l.push(t, "events", []sample{low, none})
	l.push(t, "events", []sample{none})

	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	cases := []struct {
		condition string
		files     int
		matches   sample
	}{
		{condition: `"name" = 'zebra'`},
		{condition: `"name" < 'a'`},
		{condition: `"OrderID" > 256`},
		{condition: `"OrderID" = 7`},
		{condition: `"total" < -1.0`},
		{condition: `"total" > 2.5`},
		{condition: `"From" > '2026-01-01T00:00:00+00:00'`},
		{condition: `"From" = '2000-01-01T00:00:00+00:00'`},
		{condition: `"name" = '` + long + `'`, files: 3, matches: low},
		{condition: `"OrderID" < 0`, files: 3, matches: low},
		{condition: `"total" = 0.0`, files: 3, matches: low},
		{condition: `"select" = false`, files: 3, matches: low},
		{condition: `"name" >= 'paid'`, files: 1, matches: high},
		{condition: `"From" = '2026-01-01T00:00:00+00:00'`, files: 1, matches: high},
		{condition: `"OrderID" IS NULL`, files: 4, matches: none},
	}
	for _, r := range typedReaders() {
		t.Run(r.name, func(t *testing.T) {
			r.session = startSession(t, l.bins, r.name)
			r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
			table := r.inCatalog("events")
			requote := strings.NewReplacer(`"`, r.quote[:1]).Replace

			var checks []check
			for _, c := range cases {
				var ids []string
				for _, rec := range l.queues["events"].records {
					if rec.payload == c.matches.payload {
						ids = append(ids, rec.id)
					}
				}
				slices.Sort(ids)

				if r.name == "pyiceberg" {
					checks = append(checks, prunedAndNot(table, c.condition, c.files, ids)...)
				} else if !strings.Contains(c.condition, "From") { // each engine has its own literals for times
					query := "SELECT count(*) FROM " + table + " WHERE " + requote(c.condition)
					checks = append(checks, wantCells(query, [][]string{{fmt.Sprint(len(ids))}}))
				}
			}

			if r.name != "pyiceberg" { // an engine may try to answer these queries from metadata
				for list, want := range map[string][]string{
					`min("name"), max("name")`:       {long, "paid"},
					`min("OrderID"), max("OrderID")`: {"-1", "256"},
					`count("OrderID")`:               {"3"},
				} {
					checks = append(checks, wantCells("SELECT "+requote(list)+" FROM "+table, [][]string{want}))
				}
			}

			r.check(t, checks...)
		})
	}
}

// prunedAndNot returns the checks that PyIceberg plans a number of files for a condition, and that it
// finds the records with the given ids both in those files and in all files.
func prunedAndNot(table, condition string, files int, ids []string) []check {
	scan := fmt.Sprintf("%s.scan(%q)", table, condition)
	unpruned := fmt.Sprintf(`__import__("pyiceberg.io.pyarrow", fromlist=["_"]).ArrowScan(`+
		`%[1]s.metadata, %[1]s.io, %[1]s.schema(), %[2]s.row_filter).to_table(%[1]s.scan().plan_files())`, table, scan)
	const joinIDs = `[[" ".join(sorted(%s["transaction_id"].to_pylist()))]]`
	want := [][]string{{strings.Join(ids, " ")}}
	return []check{
		wantCells("[[len(list("+scan+".plan_files()))]]", [][]string{{fmt.Sprint(files)}}),
		wantCells(fmt.Sprintf(joinIDs, scan+".to_arrow()"), want),
		wantCells(fmt.Sprintf(joinIDs, unpruned), want),
	}
}
