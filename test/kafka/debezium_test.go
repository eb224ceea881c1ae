package kafka

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/klauspost/compress/zstd"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// startPostgres starts a server that requires the password, and returns psql for it.
func startPostgres(t *testing.T, port, password string) client {
	const programs = bin + "postgres/bin/"
	owner := client{name: "postgres", command: []string{"env", "LC_ALL=C"}}
	if os.Geteuid() == 0 {
		// Postgres refuses to run as root. Unlike another user, a user namespace can read the test's files.
		owner.command = with(owner.command, "unshare", "--map-user=nobody")
	}

	dir := t.TempDir()
	owner.run(t, nil, programs+"initdb", "--pgdata", dir, "--no-sync", "--encoding=UTF8", "--username=postgres",
		"--auth=scram-sha-256", "--pwfile", writeFile(t, password))

	server := owner.serve(t, programs+"postgres", "-D", dir, "-h", "127.0.0.1", "-p", port, "-k", "",
		"--wal_level=logical", "--fsync=off")
	t.Cleanup(func() {
		server.Signal(syscall.SIGQUIT) // SIGKILL would leave its shared memory behind
		<-server.Done()
	})
	_, err := server.WaitLine("ready to accept connections", timeLimit)
	check(t, err)

	return client{name: "psql", command: []string{
		"env", "PGPASSWORD=" + password, programs + "psql",
		"-X", "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-Atc",
	}}
}

// findInLake returns the queues whose records contain text, and the other objects that contain it.
func (g *guide) findInLake(t *testing.T, text string) []string {
	found := g.query(t, "SELECT DISTINCT queue FROM lake WHERE contains(lake::VARCHAR, '"+text+"')")
	decoder, err := zstd.NewReader(nil)
	check(t, err)
	defer decoder.Close()

	check(t, filepath.WalkDir(filepath.Join(g.lake, "queen"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(path) == ".parquet" {
			return err
		}
		data, err := os.ReadFile(path)
		if err == nil && filepath.Ext(path) == ".zst" {
			data, err = decoder.DecodeAll(data, nil)
		}

		if !json.Valid(data) {
			t.Errorf("%s is neither Parquet nor JSON, so it cannot be searched", path)
		}
		if bytes.Contains(data, []byte(text)) {
			found = append(found, path)
		}
		return err
	}))
	return found
}

// exampleConnector returns the configuration of the guide's connector.
func exampleConnector(t *testing.T) map[string]string {
	var connector struct{ Config map[string]string }
	check(t, json.Unmarshal([]byte(readFile(t, "../../examples/kafka/debezium.json")), &connector))
	return connector.Config
}

// startWorker starts Queen and the guide's worker. port is that of Postgres, and rest is the worker's address.
func startWorker(t *testing.T, port, rest string) (*guide, *harness.Process) {
	plugins, err := filepath.Abs(bin + "plugins")
	check(t, err)
	g := startGuide(t, "5432", port, "127.0.0.1:8083", rest, "/opt/connectors", plugins)
	worker := g.serve(t, "connect-distributed.sh")
	harness.Eventually(t, timeLimit, func() (bool, string) {
		resp, err := http.Get("http://" + rest + "/health")
		if err != nil {
			return false, err.Error()
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK, resp.Status
	})
	return g, worker
}

func TestDebeziumFillsDecimalsAndDatesWithTheSettingsOfTheGuide(t *testing.T) {
	port, rest := fmt.Sprint(freeport.Reserve(t)), freeport.Address(t)
	psql := startPostgres(t, port, exampleConnector(t)["database.password"])
	psql.run(t, nil, `
		CREATE TABLE invoices (id int PRIMARY KEY, total numeric(18, 2), due date);
		INSERT INTO invoices VALUES (1, -1234567890123456.78, '1965-03-01')`)
	g, worker := startWorker(t, port, rest)

	advised := map[string]string{}
	setting := regexp.MustCompile("`((?:decimal|time|column)\\.[\\w.]+)=([\\w.]+)`")
	for _, match := range setting.FindAllStringSubmatch(g.section, -1) {
		advised[match[1]] = match[2]
	}

	for name, settings := range map[string]map[string]string{
		"example": {},
		"iso":     {"time.precision.mode": "isostring", "decimal.handling.mode": "precise"}, // precise is the default
		"advised": advised,
	} {
		topic := name + ".public.invoices"
		declareColumns(t, g.broker, topic, "total:decimal(18,2):after.total", "due:date:after.due")
		config := exampleConnector(t)
		maps.Copy(config, settings)
		maps.Copy(config, map[string]string{"database.port": port, "topic.prefix": name, "slot.name": "slot_" + name})
		body, err := json.Marshal(map[string]any{"name": name, "config": config})
		check(t, err)
		const post = "curl -fsS -H 'Content-Type: application/json' -d @%s %s/connectors"
		g.shell().run(t, nil, fmt.Sprintf(post, writeFile(t, string(body)), rest))
		g.waitForQueue(t, topic, 1)
	}

	// Debezium reads changes from Postgres's log, with other code than the rows of its snapshot.
	psql.run(t, nil, "INSERT INTO invoices VALUES (2, 0.01, '1500-03-01'), (3, 0.02, '9999-12-31'), (4, 0.03, NULL)")
	g.waitForQueue(t, "advised.public.invoices", 4)
	stop(t, worker)

	mustEqual(t, "the columns, and the date in the payload",
		g.query(t, `SELECT DISTINCT queue, total, due, payload->>'$.value.after.due' FROM lake
			WHERE op = 'r' OR queue LIKE 'advised%' ORDER BY ALL`),
		"advised.public.invoices -1234567890123456.78 1965-03-01 1965-03-01",
		"advised.public.invoices 0.01 1500-03-01 1500-03-01",
		"advised.public.invoices 0.02 9999-12-31 9999-12-31",
		"advised.public.invoices 0.03 None None",
		"example.public.invoices -1234567890123456.80 None -1767",
		"iso.public.invoices None None 1965-03-01Z")
	harness.MustBeClean(t, g.lake, g.broker.URL)
}

func TestDebeziumCopiesATableAcrossRestarts(t *testing.T) {
	const topic = "shop.public.invoices"
	password := exampleConnector(t)["database.password"]
	port, rest := fmt.Sprint(freeport.Reserve(t)), freeport.Address(t)
	psql := startPostgres(t, port, password)
	insert := func(from, to int) {
		const statement = "INSERT INTO invoices SELECT n, n + 0.25 FROM generate_series(%d, %d) n"
		psql.run(t, nil, fmt.Sprintf(statement, from, to))
	}
	columns := []string{"id int PRIMARY KEY", "total numeric(10, 2)"}
	for len(columns) < 25 {
		columns = append(columns, fmt.Sprintf("note_%c text DEFAULT 'x'", 'a'+len(columns)))
	}
	psql.run(t, nil, "CREATE TABLE invoices ("+strings.Join(columns, ",")+")")
	psql.run(t, nil, "ALTER TABLE invoices REPLICA IDENTITY FULL") // a change also has the row as it was before
	insert(1, 1000)

	g, worker := startWorker(t, port, rest)
	g.run(t, "curl")
	g.waitForQueue(t, topic, 1000)

	g.broker.Kill()
	insert(1001, 1200)
	g.broker = harness.StartBroker(t, g.broker.Dir, g.env)
	g.waitForInvoices(t, psql)

	// The new worker has only what Queen has stored: the connector, and its position in Postgres.
	stop(t, worker)
	insert(1201, 1300)
	psql.run(t, nil, "UPDATE invoices SET total = -total WHERE id % 10 = 0; DELETE FROM invoices WHERE id <= 50")
	worker = g.serve(t, "connect-distributed.sh")
	g.waitForInvoices(t, psql)

	mustEqual(t, "the guide's query", g.run(t, "shop_public_invoices"), "c 300", "d 50", "r 1000", "u 130")
	latest := regexp.MustCompile("(?s)### Debezium\n.*?```sql\n(.*?)```").
		FindStringSubmatch(readFile(t, "../../docs/read-the-lake.md"))[1]
	script := writeFile(t, readFile(t, filepath.Join(g.dir, "views.sql")), latest)
	mustEqual(t, "the latest state", sorted(g.shell().run(t, nil, "duckdb < "+script)),
		sorted(psql.run(t, nil, "SELECT id || ' ' || total FROM invoices"))...)
	mustEqual(t, "rows that a snapshot read",
		g.query(t, "SELECT count(*) FROM lake WHERE (payload->>'$.value.op') = 'r'"), "1000")
	mustEqual(t, "columns of the table", g.query(t,
		"SELECT count(*) FROM (DESCRIBE lake) WHERE column_name SIMILAR TO '(before|after)__.*'"), "50")
	mustEqual(t, "the snapshot in columns",
		g.query(t, "SELECT count(DISTINCT kafka_key), sum(after__total) FROM lake WHERE op = 'r'"), "1000 500750.0")
	g.checkTruncateAndToast(t, psql, latest)
	stop(t, worker)
	harness.MustBeClean(t, g.lake, g.broker.URL)

	mustEqual(t, "the lake's queues", g.query(t, "SELECT DISTINCT queue FROM lake"), topic)
	mustEqual(t, "the password is in", g.findInLake(t, password))
	g.waitForUndecided(t, "connect-configs", "connect-offsets", "connect-status")
	g.run(t, "connect-configs")
	g.waitForUndecided(t)

	// The search does find the password once an administrator asks for its topic.
	queen(t, "queue", "configure", "connect-configs", "sinkEnabled=true", "--broker", g.broker.URL)
	g.waitForQueue(t, "connect-configs", 1)
	harness.Eventually(t, timeLimit, func() (bool, string) {
		found := strings.Join(g.findInLake(t, password), " ")
		return found == "connect-configs", "the password is in: " + found
	})
}

// checkTruncateAndToast empties the table, and then updates two rows with a large value: the first with
// the default replica identity, and the second as the guide advises. latest is the guide's query.
func (g *guide) checkTruncateAndToast(t *testing.T, psql client, latest string) {
	psql.run(t, nil, `INSERT INTO invoices VALUES (2000, 1); TRUNCATE invoices;
		INSERT INTO invoices SELECT id, 1, (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n)
			FROM generate_series(100, 102) id`)
	psql.run(t, nil, "ALTER TABLE invoices REPLICA IDENTITY DEFAULT; UPDATE invoices SET total = 2 WHERE id = 100")
	psql.run(t, nil, "ALTER TABLE invoices REPLICA IDENTITY FULL; UPDATE invoices SET total = 3 WHERE id = 101")

	latest = strings.Replace(latest, "after__total", "after__total, left(after__note_c, 28)", 1)
	script := writeFile(t, readFile(t, filepath.Join(g.dir, "views.sql")), latest)
	note := psql.run(t, nil, "SELECT DISTINCT left(note_c, 28) FROM invoices")[0]
	want := "100 2.0 __debezium_unavailable_value, 101 3.0 " + note + ", 102 1.0 " + note
	harness.Eventually(t, timeLimit, func() (bool, string) {
		got := strings.Join(sorted(g.shell().run(t, nil, "duckdb < "+script)), ", ")
		return got == want, fmt.Sprintf("the latest state is %.300s, want %s", got, want)
	})
}

// waitForInvoices waits until the last change of each row in the lake adds up to the table.
func (g *guide) waitForInvoices(t *testing.T, psql client) {
	t.Helper()
	want := strings.Join(psql.run(t, nil, "SELECT id || ' ' || total FROM invoices ORDER BY id"), "\n")
	var searched int64 // starting DuckDB is expensive, so it runs only after a new window
	var got []string
	harness.Eventually(t, timeLimit, func() (bool, string) {
		status, err := g.broker.QueueStatus("shop.public.invoices")
		if status.K > searched {
			searched = status.K
			got = g.query(t, `SELECT (row->>'id')::INT AS id, row->>'total' FROM (
					SELECT arg_max_null(payload->'$.value.after', "offset") AS row FROM lake GROUP BY payload->>'key'
				) WHERE id IS NOT NULL ORDER BY id`)
		}
		return strings.Join(got, "\n") == want, fmt.Sprintf("the lake has %d rows: %+v, %v", len(got), status, err)
	})
}
