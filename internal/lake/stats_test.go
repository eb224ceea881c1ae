package lake

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the statements of testdata/ddl again")

// TestStats checks the totals over the manifests, for a valid lake and for lakes with invalid or
// missing manifests.
func TestStats(t *testing.T) {
	m := validLake(t)
	size := len(m[key1]) + len(m[key2]) + len(m[key3])
	for _, c := range []struct {
		spoil func()
		row   string
		ok    bool
	}{
		{func() {}, fmt.Sprintf("3 0 7 %d 3 2026-10-03T07:00:01.000000Z tenant=%s/queue=orders",
			size, tenant), true},
		{func() { m[manifestDir+"0000000003.json"] = []byte("{}") }, "2 1 6 ", false},
		{func() { delete(m, manifestDir+"0000000001.json") }, "1 1 3 ", false},
		{func() { delete(m, manifestDir+"0000000002.json"); delete(m, manifestDir+"0000000003.json") },
			"0 0 0 0 0 - tenant=", true},
	} {
		c.spoil()
		var out strings.Builder
		s, err := printStats(t.Context(), m, Options{Prefix: "queen"}, &out)
		if err != nil {
			t.Fatal(err)
		}

		_, row, _ := strings.Cut(strings.Join(strings.Fields(out.String()), " "), " queue ")
		if !strings.HasPrefix(row, c.row) || (s.Problems == 0) != c.ok {
			t.Errorf("%+v, want %s\n%s", s, c.row, out.String())
		}
	}
}

// TestDDL checks the statements for every engine, for a lake with several queues, formats and
// alignments. test/compat runs the statements for all engines except Athena.
func TestDDL(t *testing.T) {
	m := validLake(t)
	// Add more queues. The paths of "a_b_c_2" have no hour=.
	for key, data := range validLake(t) {
		if strings.Contains(key, "queue=orders") {
			m[asQueue(key, "a%2Fb.c")] = []byte(asQueue(string(data), "a%2Fb.c"))
			m[asQueue(key, "order")] = []byte(asQueue(string(data), "order")) // a reserved word of SQL
			m[strings.Replace(asQueue(key, "a_b_c_2"), "/hour=06", "",
				1)] = []byte(strings.Replace(asQueue(string(data), "a_b_c_2"), "/hour=06", "", 1))
		}
	}

	// Add the queue "events" in Parquet, and the queue "mixed", which changes from Parquet to
	// JSONL.
	for key, data := range parquetLake(t, "zstd", packParquet(t, "zstd", "orders", parquetRows())) {
		m[asQueue(key, "events")] = []byte(asQueue(string(data), "events"))
		m[asQueue(key, "mixed")] = []byte(asQueue(string(data), "mixed"))
	}
	for _, key := range []string{key2, manifestDir + "0000000002.json"} {
		m[asQueue(key, "mixed")] = []byte(asQueue(string(m[key]), "mixed"))
	}

	for location, at := range map[string]Location{
		"s3":     {Bucket: "lake", Region: "eu-west-1"},
		"minio":  {Bucket: "lake", Endpoint: "http://127.0.0.1:9000/"},
		"folder": {Dir: "/data/it's a lake/"},
	} {
		for _, engine := range Engines() {
			if (at.Bucket == "" && engine != "duckdb" && engine != "clickhouse") ||
				(location == "minio" && engine != "clickhouse") {
				continue
			}

			var out strings.Builder
			if _, err := DDL(t.Context(), m, Options{Prefix: "queen"}, engine, at, &out); err != nil {
				t.Fatal(err)
			}
			golden(t, engine+"-"+location+".sql", out.String())
		}
	}

	if _, err := DDL(t.Context(), m, Options{}, "oracle", Location{}, &strings.Builder{}); err == nil ||
		!strings.Contains(err.Error(), "athena, clickhouse, duckdb, spark, trino") {
		t.Errorf("an engine that nobody knows: %v", err)
	}
}

func TestQueuesWithTheSameViewNameGetNoView(t *testing.T) {
	m := validLake(t)
	for key, data := range validLake(t) {
		for _, queue := range []string{"order-events", "order_events"} {
			m[asQueue(key, queue)] = []byte(asQueue(string(data), queue))
		}
	}

	for queue, want := range map[string]struct {
		view    string
		refused int
	}{"": {view: `VIEW "orders"`, refused: 2}, "order_events": {view: `VIEW "order_events"`}} {
		var out strings.Builder
		s, err := DDL(t.Context(), m, Options{Prefix: "queen", Queue: queue}, "duckdb", Location{}, &out)
		if err != nil || s.WithoutTable != want.refused || strings.Count(out.String(), "VIEW") != 1 ||
			!strings.Contains(out.String(), want.view) {
			t.Errorf("--queue %q: %v, %d without a table\n%s", queue, err, s.WithoutTable, &out)
		}
	}
}

func TestTablesWithTheSameNameAreAnError(t *testing.T) {
	l := newTableLake(t)
	l.publish(1)
	other := strings.NewReplacer("0000-000000000001", "0000-000000000002", "0000_000000000001", "0000_000000000002")
	for key, data := range maps.Clone(l.memStore) {
		l.memStore[other.Replace(key)] = []byte(other.Replace(string(data)))
	}

	for only, want := range map[string]string{"": "--tenant", tenant: "<nil>"} {
		o := Options{Prefix: "queen", Tenant: only}
		err := Attach(t.Context(), l, o, "duckdb", Location{Bucket: "lake"}, "", io.Discard)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("--tenant %q: %v", only, err)
		}
	}
}

// TestManifestCannotInjectSQL checks that an attacker who can write to a lake cannot inject SQL
// into the statements that DDL prints.
func TestManifestCannotInjectSQL(t *testing.T) {
	m := validLake(t)
	metaKey := manifestDir + "0000000002.json"
	m[metaKey] = []byte(strings.Replace(string(m[metaKey]), `"format":"jsonl"`,
		`"format":"x (a INT); DROP TABLE orders; --"`,
		1))
	for _, engine := range Engines() {
		var out strings.Builder
		s, err := DDL(t.Context(), m, Options{Prefix: "queen"}, engine, Location{Bucket: "lake", Region: "r"}, &out)
		if err != nil || s.Problems != 1 || strings.Contains(out.String(), "DROP TABLE orders") {
			t.Errorf("%v, %s\n%s", err, s, out.String())
		}
	}
}

// asQueue rewrites a key or a manifest of the queue "orders" for another queue. name must be
// percent-encoded.
func asQueue(text, name string) string {
	return strings.NewReplacer("queue=orders", "queue="+name, `"queue":"orders"`, `"queue":"`+unescapeName(name)+`"`).
		Replace(text)
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", "ddl", name)
	if *update {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s is not\n%s", path, got)
	}
}

// TestIdentifiers checks that every queue gets an identifier of only lower-case letters, digits and
// underscores, so that a queue's name cannot inject SQL.
func TestIdentifiers(t *testing.T) {
	for name, want := range map[string]string{
		"orders": "orders", "Orders.EU-1": "orders_eu_1", "1x": "queue_1x", "_": "queue_", "": "queue_",
		"клиент": "queue_e363c544576a", "a'; DROP TABLE x": "a___drop_table_x",
	} {
		if got := identifier(name); got != want {
			t.Errorf("%q: %q, want %q", name, got, want)
		}
	}
}

func printList(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
	return List(ctx, store, o, func(e Entry) { fmt.Fprintln(to, e) })
}

func printStats(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
	table, summary, err := Stats(ctx, store, o)
	fmt.Fprint(to, table)
	return summary, err
}
