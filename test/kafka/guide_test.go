package kafka

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// A guide runs the commands of the section "Move from Kafka" in docs/kafka.md. Its Queen
// mirrors every queue, like that of `queen dev`.
type guide struct {
	broker *harness.Broker
	env    harness.Env // of the broker
	addr   string      // of the broker's Kafka listener
	lake   string

	section   string
	addresses *strings.Replacer
	dir       string // has the programs that the guide names, and the examples
}

// startGuide starts Queen. addresses has pairs: an address in the guide, and its replacement.
func startGuide(t *testing.T, addresses ...string) *guide {
	g := &guide{dir: t.TempDir()}
	g.lake, g.env = startLake(t)
	g.addr, g.env = listener(t, g.env.With("PORT", fmt.Sprint(freeport.Reserve(t)), "QUEEN_S3_CHECKPOINT_EVERY", "2",
		"QUEEN_S3_AUTO_COLUMNS", "true"))
	g.broker = harness.StartBroker(t, t.TempDir(), g.env)

	bins := binaries(t)
	g.addresses = strings.NewReplacer(with(addresses, "127.0.0.1:9092", g.addr, "queen-dev/lake", g.lake,
		"queen lake ", bins.Queen+" lake ", "queen queue ", "QUEEN_BROKER="+g.broker.URL+" "+bins.Queen+" queue ",
		"examples/kafka", g.dir, "views.sql", filepath.Join(g.dir, "views.sql"))...)
	_, g.section, _ = strings.Cut(readFile(t, "../../docs/kafka.md"), "\n## Move from Kafka\n")
	g.section, _, _ = strings.Cut(g.section, "\n## ")

	examples, err := filepath.Glob("../../examples/kafka/*")
	check(t, err)
	for _, path := range examples {
		text := g.addresses.Replace(readFile(t, path))
		check(t, os.WriteFile(filepath.Join(g.dir, filepath.Base(path)), []byte(text), 0o600))
	}
	g.install(t, kcat.name, kcat)
	g.install(t, "duckdb", client{command: []string{
		"env", "TZ=UTC", filepath.Join(bins.Root, ".venv", "bin", "duckdb"), "-list", "-noheader", "-separator", " ",
	}})
	for _, c := range []client{mirrorMaker, distributed, consumerGroups, kafkaConfigs} {
		g.install(t, c.name+".sh", c)
	}
	return g
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	check(t, err)
	return string(data)
}

func (g *guide) install(t *testing.T, name string, c client) {
	script := "#!/bin/sh\nexec '" + strings.Join(c.command, "' '") + "' \"$@\"\n"
	check(t, os.WriteFile(filepath.Join(g.dir, name), []byte(script), 0o700))
}

// block returns the only block of commands that contains text, with the addresses of the test.
func (g *guide) block(t *testing.T, text string) string {
	t.Helper()
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(g.section, -1)
	blocks = slices.DeleteFunc(blocks, func(block []string) bool { return !strings.Contains(block[1], text) })
	if len(blocks) != 1 {
		t.Fatalf("the guide has %d blocks with %q, want 1", len(blocks), text)
	}
	return g.addresses.Replace(blocks[0][1])
}

func (g *guide) shell() client {
	return client{name: "sh", command: []string{"env", "PATH=" + g.dir + ":" + os.Getenv("PATH"), "sh", "-ec"}}
}

// run runs the block that contains text, and returns the lines that it printed.
func (g *guide) run(t *testing.T, text string) []string {
	t.Helper()
	return g.shell().run(t, nil, g.block(t, text))
}

// serve starts the server in the block that contains text.
func (g *guide) serve(t *testing.T, text string) *harness.Process {
	t.Helper()
	return g.shell().serve(t, "exec "+g.block(t, text))
}

// serve starts a server, which has no time limit.
func (c client) serve(t *testing.T, args ...string) *harness.Process {
	t.Helper()
	return harness.Start(t, exec.Command(c.command[0], with(c.command[1:], args...)...))
}

func stop(t *testing.T, server *harness.Process) {
	t.Helper()
	server.Signal(syscall.SIGTERM)
	_, err := server.Wait(timeLimit)
	check(t, err)
}

// waitForQueue waits until the lake has at least count records of a queue.
func (g *guide) waitForQueue(t *testing.T, queue string, count int) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		status, err := g.broker.QueueStatus(queue)
		return status.Records >= int64(count), fmt.Sprintf("want %d records: %+v, %v", count, status, err)
	})
}

// query runs SQL in which `lake` has the records of all queues.
func (g *guide) query(t *testing.T, sql string) []string {
	t.Helper()
	return duckDB(t).run(t, nil, "-c",
		"CREATE VIEW lake AS FROM read_parquet('"+g.lake+"/**/*.parquet', union_by_name = true); "+sql)
}

// waitForUndecided waits until `queen status` asks for sinkEnabled on exactly these topics.
func (g *guide) waitForUndecided(t *testing.T, topics ...string) {
	t.Helper()
	warning := regexp.MustCompile(`(?s)left out of the lake.*?Queues: +([^\n]*)`)
	harness.Eventually(t, timeLimit, func() (bool, string) {
		code, out := harness.RunCommand(t, "status", "--broker", g.broker.URL)
		var listed []string
		if match := warning.FindStringSubmatch(out); match != nil {
			listed = strings.Split(match[1], ", ")
		}
		return code == 0 && slices.Equal(sorted(listed), sorted(topics)), out
	})
}

func sorted(lines []string) []string { return slices.Sorted(slices.Values(lines)) }

func mustEqual(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("%s: %.2000s, want %.2000s", what, strings.Join(got, "; "), strings.Join(want, "; "))
	}
}
