package compat

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// TestTrino starts Trino once for all its subtests. Each subtest has its own lake, and so its own catalog.
func TestTrino(t *testing.T) {
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("TRINO_URL", startTrino(t, bins))
	r := trinoReader()
	r.session = startSession(t, bins, r.name)
	t.Run("objects and tables", r.testObjectsAndTables)
	t.Run("glue", r.testGlue)
	t.Run("automatic columns", r.testAutomaticColumns)
}

func trinoReader() *typedReader {
	return &typedReader{
		name:         "trino",
		quote:        `"%s"`,
		timeValue:    "%s",
		timeLiteral:  "from_iso8601_timestamp('%sZ')",
		catalogTable: "lake.queen.%s",
		timeTravel:   " FOR VERSION AS OF BIGINT '%d'",
	}
}

// start starts the reader, with a server for Trino. It returns where the reader finds the objects of l.
func (r *typedReader) start(t *testing.T, l *typedLake) (target string) {
	if r.name != "trino" {
		r.session = startSession(t, l.bins, r.name+r.version)
		return l.lake
	}

	t.Setenv("TRINO_URL", startTrino(t, l.bins))
	r.session = startSession(t, l.bins, r.name)
	r.createHiveCatalog(t, l)
	return "s3://tables"
}

// startTrino starts the server that `make compat` has installed, and returns its URL.
func startTrino(t *testing.T, bins harness.Binaries) string {
	home, dir := filepath.Join(bins.Root, "bin", "trino"), t.TempDir()
	server := filepath.Join(home, "opt", "trino-server")
	for _, plugin := range []string{"hive", "iceberg"} { // the other 45 would slow the start
		if err := os.Symlink(filepath.Join(server, "plugin", plugin), filepath.Join(dir, plugin)); err != nil {
			t.Fatal(err)
		}
	}

	port := freeport.Reserve(t)
	address := fmt.Sprint("http://127.0.0.1:", port)
	config := writeFile(t, fmt.Appendf(nil, `node.environment=test
node.bind-ip=127.0.0.1
node.internal-address=127.0.0.1
http-server.http.port=%d
http-server.log.enabled=false
discovery.uri=%s
plugin.dir=%s
catalog.management=dynamic
catalog.store=memory
`, port, address, dir))

	cmd := exec.Command(filepath.Join(home, "bin", "java"), "-Xmx1500m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
		"-Duser.timezone=Asia/Kolkata", // no result may depend on the server's zone
		"-Dconfig="+config, "-cp", filepath.Join(server, "lib", "*"), "io.trino.server.TrinoServer")
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "AWS_EC2_METADATA_DISABLED=true")
	if _, err := harness.Start(t, cmd).WaitLine("SERVER STARTED", 5*time.Minute); err != nil {
		t.Fatalf("start Trino: %v", err)
	}
	return address
}

// createCatalog creates a catalog that reads the bucket of l. properties has further names and values.
func (r *typedReader) createCatalog(t *testing.T, l *typedLake, name, connector string, properties ...string) {
	all := harness.Env{
		"hive.s3.endpoint": l.env["QUEEN_S3_ENDPOINT"], "hive.s3.path-style-access": "true",
		"hive.s3.ssl.enabled": "false", "hive.s3.aws-access-key": harness.AccessKey,
		"hive.s3.aws-secret-key": harness.SecretKey,
	}.With(properties...)
	var list []string
	for name, value := range all {
		list = append(list, fmt.Sprintf("%q = '%s'", name, value))
	}
	with := strings.Join(list, ", ")
	r.must(t, "execute", fmt.Sprintf("CREATE CATALOG %s USING %s WITH (%s);\n", name, connector, with))
}

// createHiveCatalog creates the catalog that the views of `queen lake ddl` need.
func (r *typedReader) createHiveCatalog(t *testing.T, l *typedLake) {
	r.createCatalog(t, l, "hive", "hive", "hive.metastore", "file", "hive.metastore.catalog.dir", t.TempDir(),
		"hive.security", "allow-all", "hive.partition-projection-enabled", "true")
}

// createAthenaView runs Athena's statements for a queue on Trino, because Athena cannot run here. Trino
// lacks Hive's CREATE EXTERNAL TABLE, so Trino's statement creates the helper table, with Athena's columns.
func (r *typedReader) createAthenaView(t *testing.T, l *typedLake, queue string) {
	t.Helper()
	athena := l.ddl(t, "athena", "s3://tables", "--queue", queue)
	columns := regexp.MustCompile(`CREATE EXTERNAL TABLE \S+ \((.*)\)\n`).FindStringSubmatch(athena)[1]
	columns = strings.NewReplacer("`", `"`, " string", " varchar").Replace(columns)

	table, _, _ := strings.Cut(l.ddl(t, "trino", "s3://tables", "--queue", queue), "CREATE OR REPLACE VIEW")
	table = regexp.MustCompile(`(CREATE TABLE \S+ \().*`).ReplaceAllString(table, "${1}"+columns+",")
	r.must(t, "execute", table+athena[strings.Index(athena, "CREATE OR REPLACE VIEW"):])
}

// daysAgo returns a time for typedLake.restart. The dates follow the calendar, because Trino looks for
// objects in every hour from a queue's first day until today.
func daysAgo(today time.Time, days int, clock string) string {
	return today.UTC().AddDate(0, 0, -days).Format(time.DateOnly) + " " + clock
}

// testObjectsAndTables runs the statements of `queen lake ddl` for JSONL, for Parquet and with --iceberg,
// and compares every cell. It then adds a later hour, which the same views must show.
func (r *typedReader) testObjectsAndTables(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	l.env = l.env.With("QUEEN_S3_ICEBERG_COMPACT", "false")
	r.createHiveCatalog(t, l)

	const odd = "a/b 100%"
	jsonl := []string{"QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false"}
	writeLines := func(clock, compression string) {
		l.restart(t, clock, append(jsonl, "QUEEN_S3_COMPRESSION", compression)...)
		if l.queues["lines"] == nil {
			l.addColumns(t, "lines", eventColumns()...)
		}

		l.send(t, "lines", eventSamples())
		lines := l.queues["lines"]
		for i := range lines.records {
			lines.records[i].inObject = 0 // JSONL stores no columns
		}
		l.broker.WaitWindows(t, "lines", int64(lines.sent/len(eventSamples())), time.Minute)
	}
	writeLines(daysAgo(today, 2, "08:00:00"), "zstd")

	l.restart(t, daysAgo(today, 2, "09:00:00"))
	l.push(t, "events", eventSamples())
	l.addColumns(t, "events", eventColumns()...)
	l.push(t, "events", eventSamples())

	l.fillTimes(t)

	l.addColumns(t, "again", column{name: "v", kind: "long", path: "v"}, column{name: "w", kind: "long", path: "a"})
	l.push(t, "again", againSamples(false))
	l.replaceAgain(t)
	l.push(t, "again", againSamples(true))

	l.push(t, odd, []sample{{payload: `"é 🛒"`}})
	events, times, again, lines := l.queues["events"], l.queues["times"], l.queues["again"], l.queues["lines"]

	before := harness.Keys(t, l.lake)
	for range 2 { // a user runs the statements again after adding a column
		r.must(t, "execute", l.ddl(t, r.name, "s3://tables"))
	}
	if after := harness.Keys(t, l.lake); len(after) < len(before) {
		t.Errorf("the statements have removed %d objects", len(before)-len(after))
	}
	r.check(t, r.all("times", times, 0, r.inView), r.all("again", again, 0, r.inView))

	writeLines(daysAgo(today, 2, "10:00:00"), "gzip")
	l.restart(t, daysAgo(today, 1, "07:00:00"))
	l.push(t, "events", eventSamples())
	l.push(t, odd, []sample{{payload: `42.00`}})

	r.check(t, r.all("lines", lines, 0, r.inView), r.all("events", events, 0, r.inView))
	const columns = `SELECT "partition", "offset", transaction_id, ts, payload, dt, hour FROM `
	r.check(t, wantCells(columns+"lines", l.catRows(t, "lines")), wantCells(columns+"a_b_100_", l.catRows(t, odd)))

	for queue, count := range map[string]int{"lines": 2, "events": 3} {
		r.createAthenaView(t, l, queue)
		query := "SELECT 1 FROM " + queue + ` WHERE "From" = TIMESTAMP '2026-01-12 09:00:00.500'`
		r.check(t, check{query: query, count: count})
	}

	// A view that cannot read the new format must not return a part of the records.
	l.send(t, "lines", eventSamples())
	l.broker.WaitWindows(t, "lines", 3, time.Minute)
	got := r.call(t, "query", "SELECT count(*) FROM lines")
	if !strings.Contains(got.Error, "run queen lake ddl again") {
		t.Errorf("the view over JSONL, after a window of Parquet: %+v", got)
	}

	stop(t, l.broker)
	l.broker = l.startWithAuthentication(t)
	r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL, "--token", l.token), l.token)
	r.checkTables(t, r.inCatalog, times)
	r.check(t, check{query: "DROP TABLE " + r.inCatalog("events"), fails: true})

	l.restart(t, daysAgo(today, 1, "08:00:00"))
	l.push(t, "events", eventSamples())
	r.checkTables(t, r.inCatalog, events)

	l.restart(t, daysAgo(today, 1, "09:00:00"), jsonl...)
	l.send(t, odd, []sample{{payload: "1"}})
	l.broker.WaitWindows(t, odd, 3, time.Minute)
	r.check(t, check{query: "SELECT count(*) FROM a_b_100_", fails: true})
}

// TestTrinoAndAthenaReadAReplacedColumn reads a queue whose column total was a double earlier in the same
// hour. Trino fails if it reads that object's column as a decimal.
func TestTrinoAndAthenaReadAReplacedColumn(t *testing.T) {
	l := newTypedLake(t)
	l.restart(t, daysAgo(time.Now(), 1, "12:00:00"))
	samples := []sample{{payload: `{"total":19.99,"at":"2026-01-12T09:00:00.5Z"}`}}
	at := column{name: "at", kind: "timestamptz", path: "at"}
	l.addColumns(t, "orders", at, column{name: "total", kind: "double", path: "total"})
	l.push(t, "orders", samples)

	if status, text, err := l.broker.Do("DELETE", "/api/v1/resources/queues/orders", nil); status != 200 {
		t.Fatalf("delete the queue: %d %s %v", status, text, err)
	}
	l.addColumns(t, "orders", at, column{name: "total", kind: "decimal(18,2)", path: "total"})
	l.push(t, "orders", samples)

	r := trinoReader()
	target := r.start(t, l)
	r.execute(t, l.ddl(t, r.name, target), "")
	sum := wantCells("SELECT sum(total) FROM orders", [][]string{{"39.98"}})
	filter := check{query: "SELECT total FROM orders WHERE total > 19", count: 2}
	r.check(t, sum, filter)

	r.createAthenaView(t, l, "orders")
	times := `SELECT "at" FROM orders WHERE date(ts) = DATE '` + l.day + "'"
	r.check(t, sum, filter, wantCells(times, [][]string{{"2026-01-12 09:00:00.500"}, {"2026-01-12 09:00:00.500"}}))
}

// catRows returns the records of a queue according to `queen lake cat`, with their day and hour.
func (l *typedLake) catRows(t *testing.T, queue string) (rows [][]string) {
	for line := range strings.Lines(string(l.queen(t, "lake", "cat", "s3://tables", "--queue", queue))) {
		head, payload, _ := strings.Cut(strings.TrimSuffix(line, "}\n"), `,"payload":`)
		var r row
		if err := json.Unmarshal([]byte(head+"}"), &r); err != nil {
			t.Fatal(err)
		}
		rows = append(rows, []string{r.Partition, fmt.Sprint(r.Offset), r.TxID, r.TS, payload, r.TS[:10], r.TS[11:13]})
	}
	return rows
}

// testGlue reads a table through moto, which stands in for Glue. A cluster keeps the table current while
// a node is killed, a day is compacted, Glue is unreachable, and `queen lake gc` removes all that it may.
func (r *typedReader) testGlue(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	glue := startGlue(t, l.bins)
	r.createCatalog(t, l, "glue", "iceberg", "iceberg.catalog.type", "glue",
		"hive.metastore.glue.endpoint-url", glue.direct, "hive.metastore.glue.region", "us-east-1",
		"hive.metastore.glue.aws-access-key", harness.AccessKey,
		"hive.metastore.glue.aws-secret-key", harness.SecretKey)
	c := harness.NewCluster(t, l.env.With("PORT", "", "QUEEN_S3_LEASE_TTL_MS", "3000",
		"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "0",
		"QUEEN_S3_GLUE_DATABASE", "queen", "QUEEN_S3_GLUE_ENDPOINT", glue.proxy))

	start := func(dateTime string) {
		for id := range c.Nodes {
			c.Nodes[id].Kill()
		}
		l.setClock(t, dateTime)
		l.day = dateTime[:len(time.DateOnly)]
		for id := 1; id <= 3; id++ {
			c.Nodes[id] = harness.LaunchBroker(t, c.Dir(id), c.Env(id), "sh", "-c", `exec "$0"`, l.bins.Queen)
		}

		for _, l.broker = range c.Nodes {
			l.broker.WaitHealthy(t)
		}
	}

	events := l.queue("events")
	var owner int
	push := func() {
		items := l.expect("events", eventSamples())
		harness.Eventually(t, time.Minute, func() (bool, string) { // an election may be under way
			err := l.broker.TryPush(items...)
			return err == nil, fmt.Sprint(err)
		})

		harness.Eventually(t, time.Minute, func() (bool, string) {
			for _, owner = range slices.Sorted(maps.Keys(c.Nodes)) {
				s, _ := c.Nodes[owner].QueueStatus("events")
				events.snapshot = s.Iceberg.Version
				if s.Iceberg.Records == int64(len(events.records)) && s.Iceberg.Compactions == events.compactions {
					return true, ""
				}
			}
			return false, "no node has published the records"
		})
	}

	compare := func(q *typedQueue) {
		t.Helper()
		glue.waitFor(t, q.name, q.snapshot)
		r.check(t, r.all("glue.queen.events", q, 0, record.inTable))
	}

	start(daysAgo(today, 2, "12:00:00"))
	l.addColumns(t, "events", eventColumns()...)
	push()
	push()
	compare(events)

	c.Nodes[owner].Kill()
	delete(c.Nodes, owner)
	l.broker = cmp.Or(c.Nodes[1], c.Nodes[2])
	push()
	compare(events)

	glue.unreachable.Store(true)
	behind := events.clone()
	start(daysAgo(today, 1, "12:00:00"))
	events.compactions++
	for range 3 {
		push()
	}

	out := l.queen(t, "lake", "gc", "s3://tables", "--min-age", "0s", "--delete")
	if !strings.Contains(string(out), "because Glue is behind") {
		t.Errorf("gc does not say what it has kept:\n%s", out)
	}
	compare(behind)

	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, out := harness.RunCommand(t, "status", "--broker", l.broker.URL)
		warns := strings.Contains(out, "cannot be updated in AWS Glue")
		return warns && strings.Contains(out, "Glue database queen"), out
	})

	glue.unreachable.Store(false)
	glue.waitFor(t, "events", events.snapshot)
	pin := filepath.Join(l.lake, "queen", "_queen", "iceberg", "*", "events", "metadata", "glue-version.text")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		files, _ := filepath.Glob(pin)
		text, err := os.ReadFile(strings.Join(files, ""))
		return string(text) == fmt.Sprint(events.snapshot), fmt.Sprint(string(text), err)
	})

	l.gc(t)
	compare(events)
	r.check(t, check{query: `SELECT 1 FROM glue.queen."events$files" WHERE file_path LIKE '%.pq'`, count: 1})
}

// glueServer is moto, with the database queen. Queen reaches it through a proxy, and Trino directly.
type glueServer struct {
	direct, proxy string // URLs
	unreachable   atomic.Bool
}

func startGlue(t *testing.T, bins harness.Binaries) *glueServer {
	port := fmt.Sprint(freeport.Reserve(t))
	moto := harness.Start(t, exec.Command(bins.Python, "-m", "moto.server", "-H", "127.0.0.1", "-p", port))
	if _, err := moto.WaitLine("Running on", 2*time.Minute); err != nil {
		t.Fatalf("start moto: %v", err)
	}
	g := &glueServer{direct: "http://127.0.0.1:" + port}
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1:" + port})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if g.unreachable.Load() {
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	g.proxy = proxy.URL
	g.call(t, "CreateDatabase", `{"DatabaseInput":{"Name":"queen"}}`, new(any))
	return g
}

func (g *glueServer) call(t *testing.T, action, request string, response any) {
	r, _ := http.NewRequest(http.MethodPost, g.direct, strings.NewReader(request))
	r.Header.Set("Content-Type", "application/x-amz-json-1.1")
	r.Header.Set("X-Amz-Target", "AWSGlue."+action)
	// moto takes the service and the region from this header, and checks no signature.
	r.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/glue/aws4_request")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	_ = json.NewDecoder(resp.Body).Decode(response) // the caller checks the content
}

// waitFor waits until Glue names this version of a table.
func (g *glueServer) waitFor(t *testing.T, table string, version int64) {
	t.Helper()
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		var response struct {
			Table struct{ Parameters map[string]string }
		}
		g.call(t, "GetTable", `{"DatabaseName":"queen","Name":"`+table+`"}`, &response)
		named := response.Table.Parameters["metadata_location"]
		want := fmt.Sprintf("/v%d.metadata.json", version)
		return strings.HasSuffix(named, want), named + ", want " + want
	})
}
