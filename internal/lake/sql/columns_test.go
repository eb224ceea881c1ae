package sql

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

func typedDDL(t *testing.T, store lake.Store, engine string) string {
	t.Helper()
	var out strings.Builder
	_, err := DDL(t.Context(), store, Options{Options: allQueues}, engine, Location{Dir: "/lake"}, &out)
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestDDLWithTypedColumns(t *testing.T) {
	const option = `{"name":"select","type":"string","path":["it's \"a.b\"; \\ ${x} ~/` + "`" + `","0"]},
		{"name":"n","type":"long"},{"name":"x","type":"double"},{"name":"b","type":"boolean"}`
	windows := []testWindow{
		{option: option},
		{option: option + `,{"name":"at","type":"timestamptz"}`},
		{format: "jsonl"},
	}
	fallbacks := map[string]string{"duckdb": "json_extract_string", "clickhouse": "JSONType", "spark": "#number"}
	for _, engine := range []string{"trino", "athena"} {
		golden(t, engine+"-columns.sql", typedDDL(t, newLake(t, nil, windows[:2]...), engine))
	}
	for engine, fallback := range fallbacks {
		golden(t, engine+"-columns.sql", typedDDL(t, newLake(t, nil, windows...), engine))

		store := newLake(t, nil, windows[0], windows[0])
		if sql := typedDDL(t, store, engine); strings.Contains(sql, fallback) {
			t.Errorf("a fallback, although every window has the columns:\n%s", sql)
		}
		delete(store, manifestDir+"0000000001.json")
		if sql := typedDDL(t, store, engine); !strings.Contains(sql, fallback) {
			t.Errorf("no fallback for an object whose manifest has expired:\n%s", sql)
		}

		store = newLake(t, nil, windows[2], windows[0])
		delete(store, manifestDir+"0000000001.json")
		if sql := typedDDL(t, store, engine); !strings.Contains(sql, payloadKey) {
			t.Errorf("no query for a JSONL object whose manifest has expired:\n%s", sql)
		}
	}
}

// The first window lacks the columns, so each view both computes and reads them. test/compat runs such views.
func TestDDLWithDecimalsAndDates(t *testing.T) {
	const option = `{"name":"amount","type":"decimal(18,2)"},{"name":"day","type":"date"}`
	store := newLake(t, nil, testWindow{}, testWindow{option: option})
	for _, engine := range Engines() {
		golden(t, engine+"-decimals.sql", typedDDL(t, store, engine))
	}
}

func TestViewsKeepTheRulesOfAColumnThatIsNotLenient(t *testing.T) {
	const option = `{"name":"at","type":"timestamptz"}`
	window := testWindow{option: option, format: "jsonl"}
	o := Options{Options: allQueues}
	o.QueueColumns = func(_, _ string) typed.Options { return typed.Options{Columns: parseColumns(t, option)} }
	for _, engine := range []string{"duckdb", "clickhouse", "spark"} {
		for _, lenient := range []bool{false, true} {
			store := newLake(t, func(m *lake.Manifest) {
				m.Columns[0].Version = 0
				m.Columns[0].LenientFlag = lenient
			}, window)
			var sql strings.Builder
			_, err := DDL(t.Context(), store, o, engine, Location{Dir: "/lake"}, &sql)
			if err != nil || strings.Contains(sql.String(), "[Zz]|UTC") != lenient {
				t.Errorf("lenient is %t: %v\n%s", lenient, err, &sql)
			}
		}
	}
}

func TestViewsReadCommasAndMissingKafkaTimesOnlyInNewColumns(t *testing.T) {
	const option = `{"name":"sent","type":"timestamptz","unit":"ms","from":"envelope","path":["timestamp"]}`
	for _, engine := range Engines() {
		for _, rules := range []typed.Rules{typed.HoldsJSON, typed.CommaFraction} {
			setRules := func(m *lake.Manifest) { m.Columns[0].Version = rules }
			sql := typedDDL(t, newLake(t, setRules, testWindow{option: option, format: "jsonl"}), engine)
			isNew := rules == typed.CommaFraction
			if strings.Contains(sql, "[0-9:]{8}),") != isNew || strings.Contains(sql, ", '-1')") != isNew {
				t.Errorf("%s, with the rules %d:\n%s", engine, rules, sql)
			}
		}
	}
}

// A view must compute a column that only the broker has. It must not read a stored column of the
// same name, which belongs to a deleted queue.
func TestViewsComputeColumnsThatNoWindowHas(t *testing.T) {
	const kept = `{"name":"kept","type":"long"},`
	store := newLake(t, nil, testWindow{option: kept + `{"name":"n","type":"long"}`})
	o := Options{Options: allQueues, QueueColumns: func(id, queue string) typed.Options {
		if id != tenant || queue != "orders" {
			t.Errorf("asked for queue %q of tenant %q", queue, id)
		}
		columns := parseColumns(t, kept+`{"name":"n","type":"boolean"},{"name":"added","type":"double"}`)
		return typed.Options{Columns: columns}
	}}
	var views strings.Builder
	for _, engine := range []string{"duckdb", "clickhouse", "spark"} {
		if _, err := DDL(t.Context(), store, o, engine, Location{Dir: "/lake"}, &views); err != nil {
			t.Fatal(err)
		}
	}
	golden(t, "unwritten-columns.sql", views.String())
}

// However often columns were added, the periods cover all time, and no period reads a column that
// some of its objects lack.
func TestPeriodsAreLimited(t *testing.T) {
	schema := typedColumns{first: 10}
	for i, since := range []record.Micros{10, 20, 21, 30, 40, 41, 42, 50, 60, 61} {
		schema.columns = append(schema.columns, typed.LakeColumn{ID: 6 + i, Since: since})
	}
	var got []string
	for _, p := range schema.periods(maxPeriods) {
		got = append(got, fmt.Sprintf("%d-%d:%d", max(p.from, 0), max(p.to, 0), len(p.stored)))
	}
	if want := []string{"0-21:1", "21-30:3", "30-42:4", "42-50:7", "50-61:8", "61-0:10"}; !slices.Equal(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestWideViewFitsAthena(t *testing.T) {
	var schema typedColumns
	for i := range typed.MaxColumns {
		c := parseColumns(t, fmt.Sprintf(`{"name":"data__object__field_%d","type":"long"}`, i))[0]
		schema.columns = append(schema.columns, typed.NewLakeColumn(6+i, c, record.Micros(1+i/50)))
	}
	if sql := athenaTableView("orders", "orders", schema); len(sql) > 256<<10 || !strings.Contains(sql, unionAll) {
		t.Errorf("%d bytes, %d periods", len(sql), 1+strings.Count(sql, unionAll))
	}
}

func TestTableColumnsComeFromItsProperty(t *testing.T) {
	store := newLake(t, nil, testWindow{})
	read := func(columns string) (typedColumns, error) {
		properties := map[string]string{"queen.queue": "orders", "queen.columns": columns}
		keys := &lake.TableKeys{Tenant: tenant}
		return readTableColumns(t.Context(), store, Options{Options: allQueues}, keys, properties)
	}

	if _, err := read(`[{"id":6,"name":"a\"; DROP TABLE t; --","type":"long","path":["a"]}]`); err == nil {
		t.Error("a name with SQL in it is accepted")
	}

	schema, err := read(`[{"id":6,"name":"a","type":"long","path":["a"],"since":1791007200000000},
		{"id":7,"name":"order","type":"string","path":["b"],"since":1791007201000000}]`)
	if err != nil {
		t.Fatal(err)
	}

	var views strings.Builder
	for _, reader := range []string{"duckdb", "clickhouse", "spark"} {
		fmt.Fprintf(&views, "-- %s\n%s", reader, icebergReaders()[reader].typedView("orders", "source", schema))
	}
	golden(t, "iceberg-columns.sql", views.String())
}
