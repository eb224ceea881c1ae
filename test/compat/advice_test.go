package compat

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"queen/test/answers"
	"queen/test/harness"
)

// The tests in this file follow the guides' advice for readers of the lake.

func wantCount(condition string, n int) check {
	query := "SELECT count(*) FROM lake.queen.events WHERE " + condition
	return wantCells(query, [][]string{{fmt.Sprint(n)}})
}

// attach starts a DuckDB that reads the tables through the catalog.
func (l *typedLake) attach(t *testing.T, reader string) *session {
	s := startSession(t, l.bins, reader)
	s.execute(t, l.ddl(t, "duckdb", "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
	return s
}

// The table has a compacted file without the column n, a merged window, and a per-partition window.
func TestNullFiltersInDuckDBLTS(t *testing.T) {
	samples := []sample{{payload: `{"n":1}`}, {payload: `null`}}
	l := newTypedLake(t)
	l.restart(t, "2026-01-10 12:00:00")
	l.push(t, "events", samples)
	l.push(t, "events", samples)

	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "events", "2026-01-10")
	l.addColumns(t, "events", column{name: "n", kind: "long", path: "n"})
	l.push(t, "events", samples)

	l.restart(t, "2026-01-11 13:00:00", "QUEEN_S3_LAYOUT", "per-partition")
	l.push(t, "events", samples)
	l.queen(t, "lake", "verify", "s3://tables")

	checks := []check{wantCount("n IS NOT NULL", 2)}
	for _, name := range []string{"partition", `"offset"`, "transaction_id", "ts", "payload"} {
		checks = append(checks, wantCount(name+" IS NOT NULL", 8), wantCount(name+" IS NULL", 0))
	}
	l.attach(t, "duckdb").check(t, append(checks, wantCount("n IS NULL", 6))...)

	lts := l.attach(t, "duckdb-lts")
	lts.check(t, checks...)
	lts.check(t, wantCount("n IS NULL", 1)) // the known mistake: only the merged window has a null count
	lts.must(t, "execute", example(t, "reference/lake.md", "duckdb-14", "sql"))
	lts.check(t, wantCount("n IS NULL", 6), wantCount("payload->>'n' = '1'", 4))
}

// testdata/writer5 is a bucket whose table writer 5 has published. Never write it again with a later build.
func TestDuckDBLTSReadsOldEntriesAfterARebuild(t *testing.T) {
	const filter = "payload IS NOT NULL"
	l := newTypedLake(t)
	if err := os.CopyFS(l.lake, os.DirFS("testdata/writer5")); err != nil {
		t.Fatal(err)
	}
	l.restart(t, "2026-01-10 13:00:00")
	l.queen(t, "queue", "create", "events", "--broker", l.broker.URL)
	old := len(l.expect("events", []sample{{payload: `{}`}, {payload: `{}`}}))
	l.takeOver(t)
	l.push(t, "events", []sample{{payload: `{}`}})
	l.queen(t, "lake", "verify", "s3://tables")

	l.attach(t, "duckdb").check(t, wantCount(filter, old+1))
	lts := l.attach(t, "duckdb-lts")
	lts.check(t, wantCount(filter, 1)) // the known mistake
	lts.must(t, "execute", example(t, "reference/lake.md", "duckdb-14", "sql"))
	lts.check(t, wantCount(filter, old+1))

	for key := range harness.Keys(t, l.lake) {
		if strings.HasSuffix(key, ".metadata.json") {
			move(t, filepath.Join(l.lake, key), filepath.Join(t.TempDir(), "deleted"))
		}
	}
	l.push(t, "events", []sample{{payload: `{}`}})
	l.queen(t, "lake", "verify", "s3://tables")
	l.attach(t, "duckdb-lts").check(t, wantCount(filter, old+2))
}

func TestEventTimeExampleKeepsTheAutomaticColumn(t *testing.T) {
	l := answers.Start(t)
	l.Push("charges", `{"created":1768208400}`)
	l.Flush()
	l.Run(example(t, "columns.md", "event-times", "sh") + " --yes")
	for range 2 { // a window that is already planned keeps its columns
		l.Push("charges", `{"created":1768208401}`)
		l.Flush()
	}

	for _, q := range [][2]string{{"count(created)", "3"}, {"epoch(max(created_at))::BIGINT", "1768208401"}} {
		got := l.Run(`duckdb -list -noheader -c "SELECT ` + q[0] + " FROM " + l.Files("charges") + `"`)
		if strings.TrimSpace(got) != q[1] {
			t.Errorf("%s is %s, want %s", q[0], got, q[1])
		}
	}
}

func TestPolicyForOneTableSufficesToConnect(t *testing.T) {
	store := harness.StartStore(t, "minio")
	bucket := store.NewBucket(t)
	l := newTypedLake(t)
	l.env = l.env.With(bucket.Settings...).With("QUEEN_S3_ENDPOINT", bucket.URL, "CHAOS_CLOCK_FILE", "")
	l.broker = l.start(t)
	l.push(t, "orders", []sample{{payload: `{"n":1}`}})
	l.addColumns(t, "orders", column{name: "n", kind: "long", path: "n"})
	l.push(t, "orders", []sample{{payload: `{"n":2}`}})
	l.push(t, "salaries", []sample{{payload: `{}`}})

	const anchor = "limit-a-reader-to-one-table"
	inBucket := strings.NewReplacer(":::lake", ":::"+bucket.Name, "s3://lake", "s3://"+bucket.Name).Replace
	l.env = l.env.With(store.KeysWithPolicy(t, inBucket(example(t, "security.md", anchor, "json")))...)
	command := inBucket(example(t, "security.md", anchor, "sh"))
	secret, token := l.env["QUEEN_S3_SECRET_KEY"], l.env["QUEEN_S3_SESSION_TOKEN"]
	fillIn := strings.NewReplacer("<ACCESS_KEY>", l.env["QUEEN_S3_ACCESS_KEY"],
		`'<SECRET_KEY>'`, fmt.Sprintf("'%s', SESSION_TOKEN '%s'", secret, token),
		`"<SECRET_KEY>"`, fmt.Sprintf(`%q, "s3.session-token": %q`, secret, token)).Replace

	view := wantCells("SELECT n FROM orders", [][]string{{"1"}, {"2"}})
	catalog := " --broker " + l.broker.URL
	for _, c := range []struct {
		reader, flags string
		want          check
	}{
		{"duckdb", "", view},
		{"duckdb", catalog, view},
		{"pyiceberg", "", check{query: `tables["orders"].scan()`, count: 2}},
		{"pyiceberg", catalog, check{query: `lake.load_table("queen.orders").scan()`, count: 2}},
	} {
		statements := l.queen(t, strings.Fields(strings.Replace(command, "duckdb", c.reader, 1) + c.flags)[1:]...)
		s := startSession(t, l.bins, c.reader)
		s.execute(t, fillIn(string(statements)), "")
		s.check(t, c.want)
	}

	for _, c := range []struct{ from, to, want string }{
		{"orders", "salaries", "403"},
		{"orders", "orders --tenant 00000000-0000-0000-0000-000000000002", "403"},
		{"--iceberg", "", "add --iceberg"}, // a view of the objects has to list them
	} {
		cmd := exec.Command(l.bins.Queen, strings.Fields(strings.Replace(command, c.from, c.to, 1))[1:]...)
		cmd.Env = l.env.List()
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), c.want) {
			t.Errorf("%s: %v\n%s", cmd, err, out)
		}
	}
}

// countRequests runs a query in a new DuckDB, and returns how many requests it has sent to the bucket.
func (l *typedLake) countRequests(t *testing.T, c check) int64 {
	endpoint := l.env["QUEEN_S3_ENDPOINT"]
	proxy := harness.StartProxy(t, endpoint)
	l.env["QUEEN_S3_ENDPOINT"] = proxy.URL
	s := l.attach(t, "duckdb")
	l.env["QUEEN_S3_ENDPOINT"] = endpoint

	var requests atomic.Int64
	proxy.SetFault(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		requests.Add(1)
		next.ServeHTTP(w, r)
	})
	s.check(t, c)
	t.Logf("%d requests for %s", requests.Load(), c.query)
	return requests.Load()
}

func TestRecommendedSettingsSaveRequests(t *testing.T) {
	l := newTypedLake(t)
	l.env = l.env.With("QUEEN_S3_ICEBERG_COMPACT", "false")
	settings := strings.Fields(strings.ReplaceAll(example(t, "iceberg.md", "turn-it-on", "sh"), "=", " "))

	// One window of 288 partitions has as many objects as a quiet day.
	samples := make([]sample, 288)
	for i := range samples {
		samples[i].payload = `{}`
	}
	l.restart(t, "2026-01-10 12:00:00", append(settings, "QUEEN_S3_LAYOUT", "per-partition")...)
	l.push(t, "events", samples)
	scan := wantCount("payload = '{}'", len(samples))
	before := l.countRequests(t, scan)

	l.restart(t, "2026-01-11 12:00:00", settings...)
	l.waitForCompactions(t, "events", "2026-01-10")
	if after := l.countRequests(t, scan); after == 0 || before < 12*after {
		t.Errorf("%d requests before the compaction, and %d after it", before, after)
	}
}

// The window has 64 MB, in which the pushes to eight partitions alternate.
func TestFilterOnPartitionSkipsRowGroups(t *testing.T) {
	l := newTypedLake(t)
	l.restart(t, "2026-01-10 12:00:00", "QUEEN_S3_MAX_WINDOW_MS", "600000")
	for round := range 16 {
		samples := make([]sample, 8)
		for i := range samples {
			var text []byte
			for len(text) < 500_000 {
				text = fmt.Appendf(text, "%x", sha256.Sum256(fmt.Append(nil, round, i, len(text))))
			}
			samples[i].payload = `"` + string(text) + `"`
		}
		l.send(t, "events", samples)
	}
	l.queen(t, "sink", "flush", "events", "--broker", l.broker.URL)

	all := l.countRequests(t, wantCount("length(payload) > 9", 128))
	one := l.countRequests(t, wantCount("length(payload) > 9 AND partition = '3'", 16))
	if all-one < 4 {
		t.Errorf("%d requests for all partitions and %d for one, want at least 4 row groups to be skipped", all, one)
	}
}
