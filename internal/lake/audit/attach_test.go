package audit

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/internal/lake/sql"
	"queen/stages/typed"
)

func TestTablesWithTheSameNameGetAHashUnlessACatalogNamesThem(t *testing.T) {
	l := newTableLake(t)
	l.publish(1)
	other := strings.NewReplacer("0000-000000000001", "0000-000000000002", "0000_000000000001", "0000_000000000002")
	for key, data := range maps.Clone(l.memStore) {
		l.memStore[other.Replace(key)] = []byte(other.Replace(string(data)))
	}

	for only, want := range map[string]string{"": "--tenant", tenant: "<nil>"} {
		o := sql.Options{Options: lake.Options{Prefix: "queen", Tenant: only}}
		err := sql.Attach(t.Context(), l, o, "duckdb", sql.Location{Bucket: "lake"}, "http://catalog", io.Discard)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("--tenant %q: %v", only, err)
		}
	}

	var out strings.Builder
	err := sql.Attach(t.Context(), l, sql.Options{Options: allQueues}, "duckdb", sql.Location{Bucket: "lake"}, "", &out)
	views := regexp.MustCompile(`VIEW "orders__[0-9a-f]{12}"`).FindAllString(out.String(), -1)
	if err != nil || len(views) != 2 || views[0] == views[1] {
		t.Errorf("without a catalog: %v\n%s", err, &out)
	}
}

// docs/iceberg.md must show the statements that Attach prints. `make compat` runs those statements,
// so the page shows only tested statements.
func TestIcebergPageShowsWhatAttachPrints(t *testing.T) {
	page, err := os.ReadFile("../../../docs/iceberg.md")
	if err != nil {
		t.Fatal(err)
	}
	l := newTableLake(t)
	l.publish(1)
	at := sql.Location{Bucket: "lake", Endpoint: "http://127.0.0.1:6639", Region: "us-east-1", PathStyle: true}
	for _, reader := range []string{"duckdb", "pyiceberg"} {
		var out bytes.Buffer
		o := sql.Options{Options: allQueues}
		err := sql.Attach(t.Context(), l, o, reader, at, "http://127.0.0.1:6632/iceberg", &out)
		_, statements, _ := bytes.Cut(out.Bytes(), []byte("requires one.\n"))
		if err != nil || len(statements) == 0 || !bytes.Contains(page, statements) {
			t.Errorf("%s: %v; the page must contain\n%s", reader, err, statements)
		}
	}
}

func TestAttachSaysWhatTheTablesLack(t *testing.T) {
	l := newTableLake(t)
	attach := func(queue string) (string, error) {
		var out strings.Builder
		warn := func(p lake.Problem) { fmt.Fprintln(&out, "warning:", p) }
		o := sql.Options{Options: lake.Options{Prefix: "queen", Queue: queue, Warn: warn}}
		err := sql.Attach(t.Context(), l, o, "duckdb", sql.Location{Bucket: "lake"}, "", &out)
		return out.String(), err
	}

	l.memStore[tableDir+lake.HintName] = []byte("1")
	if out, err := attach(""); err == nil {
		t.Errorf("no error without a published table:\n%s", out)
	}

	delete(l.memStore, tableDir+lake.HintName)
	l.publish(3)
	l.memStore[strings.Replace(l.manifestKey(1), "orders", "a%2Fb", 1)] = nil
	if out, err := attach("orders"); err != nil || strings.Contains(out, "warning") {
		t.Errorf("a complete table: %v\n%s", err, out)
	}

	l.drop("2026-10-04")
	l.commit()
	out, err := attach("")
	for _, want := range []string{
		"queue=orders: the table has windows up to 3 of 4", "-- The table has windows up to 3 of 4",
		"-- The days before 2026-10-04 were dropped", "queue=a%2Fb: has no Iceberg table",
	} {
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("%v; want %q in\n%s", err, want, out)
		}
	}
}

func TestClickHouseIgnoresStatisticsOnlyAfterAColumnWasReplaced(t *testing.T) {
	for id, want := range map[int]bool{6: false, 7: true} { // the id 7 leaves a gap
		l := newTableLake(t)
		l.commit()
		m := &l.windows[0]
		m.Columns = []lake.Column{{LakeColumn: typed.LakeColumn{ID: id, Column: totalColumn, Since: m.Start}}}
		if _, err := l.publisher.Step(t.Context()); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		o := sql.Options{Options: allQueues}
		err := sql.Attach(t.Context(), l, o, "clickhouse", sql.Location{Bucket: "lake"}, "", &out)
		if err != nil || strings.Contains(out.String(), "filter_push_down = 0") != want {
			t.Errorf("with the column id %d: %v\n%s", id, err, &out)
		}
	}
}

func TestAttachComputesColumnsThatTheTableLacks(t *testing.T) {
	o := sql.Options{Options: allQueues, QueueColumns: func(id, queue string) typed.Options {
		if id != tenant || queue != "orders" {
			t.Errorf("asked for queue %q of tenant %q", queue, id)
		}
		return typed.Options{Columns: parseColumns(t, `{"name":"added","type":"double"}`)}
	}}

	l := newTableLake(t)
	l.publish(1)
	var views strings.Builder
	err := sql.Attach(t.Context(), l, o, "duckdb", sql.Location{Bucket: "lake"}, "", &views)
	for _, want := range []string{"The table does not have the column added yet", `END AS "added"`} {
		if err != nil || !strings.Contains(views.String(), want) {
			t.Errorf("%v; want %s in\n%s", err, want, &views)
		}
	}
}
