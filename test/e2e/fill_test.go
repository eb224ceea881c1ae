package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
	"queen/test/harness"
)

// fillLake is a lake for the queue "orders", behind a proxy that can disturb a fill.
type fillLake struct {
	t       *testing.T
	dir     string
	proxy   *harness.Proxy
	env     harness.Env
	brokers string // the value of --broker
}

func newFillLake(t *testing.T) *fillLake {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	return &fillLake{t: t, dir: g.Lake("lake"), proxy: proxy, env: icebergEnv(proxy.URL).With(
		"QUEEN_S3_MEMORY_MB", "256", "QUEEN_S3_LEASE_TTL_MS", "3000")}
}

// start starts a single broker, and calls prepare.
func (l *fillLake) start(settings ...string) *harness.Broker {
	b := harness.StartBroker(l.t, l.t.TempDir(), l.env.With(settings...))
	l.brokers = b.URL
	l.prepare(b)
	return b
}

// prepare writes three windows whose totals add up to 7.50.
func (l *fillLake) prepare(b *harness.Broker) {
	l.t.Helper()
	for _, total := range []string{"1.25", "2.5", "3.75"} {
		item := harness.Item{Queue: "orders", Partition: "p", Payload: `{"total":` + total + `,"city":"Lima"}`}
		if err := b.Push(item); err != nil {
			l.t.Fatal(err)
		}
		l.expect(0, "sink flush orders")
	}
}

// expect runs a command, and checks its exit code and output. A run of white space counts as one space.
func (l *fillLake) expect(code int, command string, texts ...string) string {
	l.t.Helper()
	got, raw := harness.RunCommand(l.t, append(strings.Fields(command), "--broker", l.brokers)...)
	if got != code {
		l.t.Fatalf("queen %s: exit code %d, want %d:\n%s", command, got, code, raw)
	}
	for _, text := range texts {
		if !strings.Contains(strings.Join(strings.Fields(raw), " "), text) {
			l.t.Fatalf("queen %s: no %q in\n%s", command, text, raw)
		}
	}
	return raw
}

const (
	addAmount  = "queue columns add orders amount:decimal(18,2):total --yes"
	fillOrders = "queue columns fill orders"
)

// launch starts a command, and does not wait for it.
func (l *fillLake) launch(command string) *harness.Process {
	bins, err := harness.Build()
	if err != nil {
		l.t.Fatal(err)
	}
	return harness.Start(l.t, exec.Command(bins.Queen, append(strings.Fields(command), "--broker", l.brokers)...))
}

func (l *fillLake) expectExit(p *harness.Process, code int, text string) {
	l.t.Helper()
	got, err := p.Wait(2 * time.Minute)
	if out := strings.Join(p.Lines(), "\n"); got != code || err != nil || !strings.Contains(out, text) {
		l.t.Fatalf("exit code %d (%v), want %d and %q:\n%s", got, err, code, text, out)
	}
}

// denyFilledFiles makes every attempt to write a filled file fail.
func (l *fillLake) denyFilledFiles() {
	denied := harness.Reject(http.StatusForbidden, "AccessDenied", "Access Denied", nil)
	l.proxy.SetFault(harness.OnlyUploads(harness.OnlyKeysWith(".pq", denied)))
}

func (l *fillLake) files() (paths []string) {
	l.t.Helper()
	keys, err := tabletest.CurrentFiles(tabletest.Dir(l.dir), "orders")
	if err != nil {
		l.t.Fatal(err)
	}
	for _, key := range keys {
		paths = append(paths, filepath.Join(l.dir, key))
	}
	return paths
}

// expectAnswer runs a query on the files of the table. version-hint.text may be a moment behind the broker.
func (l *fillLake) expectAnswer(expression, want string) {
	l.t.Helper()
	bins, err := harness.Build()
	if err != nil {
		l.t.Fatal(err)
	}
	const script = `import duckdb, sys
print(*duckdb.read_parquet(sys.argv[2:], union_by_name=True).aggregate(sys.argv[1]).fetchall()[0])`
	harness.Eventually(l.t, 30*time.Second, func() (bool, string) {
		out, err := exec.Command(bins.Python, append([]string{"-c", script, expression}, l.files()...)...).
			CombinedOutput()
		return strings.TrimSpace(string(out)) == want, fmt.Sprintf("%s is %s (%v), want %s", expression, out, err, want)
	})
}

func TestFillGivesAnIdleQueueItsEarlierValues(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	originals := harness.Keys(t, l.dir)

	l.expect(0, addAmount, "queen "+fillOrders+" --broker "+b.URL)
	l.expect(0, fillOrders+" --cancel")
	l.expect(0, "queue columns list orders", "the next window NULL in 3 files", "queen "+fillOrders)
	l.expect(0, "queue columns list orders --json", `"table": "unfilled", "unfilledFiles": 3`)
	l.expect(64, fillOrders, "will read 3 files", "add --yes")
	l.expect(64, fillOrders+" --from yesterday", "a date such as")
	l.expect(1, "queue columns fill ordres", `queue "ordres" does not exist`)

	l.expect(0, strings.TrimPrefix(harness.CodeBlock(t, "docs/columns.md", "columns fill"), "queen ")+" --yes",
		"filled 3 files")
	l.expectAnswer("count(*), sum(amount)", "3 7.50")
	l.expect(0, "queue columns list orders", "Z filled")
	l.expect(0, fillOrders, "nothing to do")

	// The next fill replaces a file that the first has written.
	l.expect(0, "queue columns add orders city:string --yes")
	var resp protocol.FillResponse
	_, document, _ := strings.Cut(l.expect(0, fillOrders+" --yes --json"), "{")
	if err := json.Unmarshal([]byte("{"+document), &resp); err != nil || resp.Fill.State != sinkstate.FillDone {
		t.Fatalf("%s: %v", document, err)
	}
	l.expectAnswer("count(city), sum(amount)", "3 7.50")

	harness.MustBeClean(t, l.dir, b.URL)
	tableOfOrders(t, l.dir)
	after := harness.Keys(t, l.dir)
	for key, sum := range originals {
		if strings.HasSuffix(key, ".parquet") && after[key] != sum {
			t.Errorf("%s has changed", key)
		}
	}

	l.proxy.SetFault(harness.Down)
	l.expect(0, "queue columns add orders total:double --yes")
	l.expect(0, "queue columns list orders", "the next window NULL in 1 file")
}

func TestFillListsAMissingFileAndTakesItOnceItIsBack(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.expect(0, addAmount)
	missing, aside := l.files()[0], filepath.Join(t.TempDir(), "object")
	if err := os.Rename(missing, aside); err != nil {
		t.Fatal(err)
	}

	l.expect(1, fillOrders+" --yes", "filled 2 files", filepath.Base(missing)+": ", "1 file could not be filled")
	l.expect(0, "queue columns list orders", "NULL in 1 file")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, out := harness.RunCommand(t, "status", "--broker", b.URL)
		return strings.Contains(out, "the fill has skipped 1 file"), out
	})

	if err := os.Rename(aside, missing); err != nil {
		t.Fatal(err)
	}
	l.expect(0, fillOrders+" --yes", "filled 1 file")
	l.expectAnswer("count(*), sum(amount)", "3 7.50")
	harness.MustBeClean(t, l.dir, b.URL)
}

func TestFillRepairsATableWhoseFileIsGoneForGood(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	l.start()
	l.expect(0, addAmount+" --no-fill")
	if err := os.Remove(l.files()[0]); err != nil {
		t.Fatal(err)
	}
	l.expect(1, fillOrders+" --yes", "repair-a-table")

	for key := range harness.Keys(t, l.dir) {
		if strings.HasSuffix(key, ".metadata.json") {
			if err := os.Remove(filepath.Join(l.dir, key)); err != nil {
				t.Fatal(err)
			}
		}
	}
	l.expect(0, fillOrders+" --yes", "build the table again", "filled 2 files")
	l.expectAnswer("count(*), count(amount)", "2 2")
}

func TestFillReportsTheEarlierValuesThatAColumnRejectsOrRounds(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	push := func(total string) {
		if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: `{"total":` + total + `}`}); err != nil {
			t.Fatal(err)
		}
		l.expect(0, "sink flush orders")
	}
	push(`"1,50"`)
	push("0.125")
	l.expect(0, addAmount)
	l.expect(0, fillOrders+" --yes", "NULL for 1 value that it does not accept, most recently in records from before",
		"has rounded values", "To keep 3 places")

	// Each value counts once: in its window, or in the first fill.
	push(`"2,50"`)
	l.expect(0, "queue columns add orders place:string:city --yes")
	l.expect(0, fillOrders+" --yes", "NULL for 2 values that it does not accept, most recently in window")
	l.expect(0, "queue columns list orders", "decimal(18,2) total 2 ")
}

func TestFillGoesOnAfterCtrlCUntilItIsCancelled(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.expect(0, addAmount+" --no-fill")
	l.expect(0, fillOrders+" --cancel", "nothing was changed")

	l.denyFilledFiles()
	first := l.launch(fillOrders + " --yes")
	expectLine(t, first, "the last attempt failed", "AccessDenied")
	first.Signal(syscall.SIGINT)
	l.expectExit(first, 1, "the fill goes on")
	_, out := harness.RunCommand(t, "status", "--broker", b.URL)
	if !strings.Contains(out, "filling columns: 0 of 3 files") || !strings.Contains(out, "attempt to fill failed") {
		t.Errorf("the status does not show the fill:\n%s", out)
	}

	// Following needs no --yes, but a further column does.
	second := l.launch(fillOrders)
	expectLine(t, second, "already running")
	l.expect(0, "queue columns add orders city:string --yes --no-fill")
	l.expect(64, fillOrders, "add --yes")

	l.expect(0, "queue configure orders sinkEnabled=false")
	expectLine(t, second, "the fill is waiting", "sinkEnabled=true")
	l.expect(0, fillOrders+" --cancel", "cancelled the fill")
	l.expectExit(second, 1, "the fill was cancelled")

	l.proxy.SetFault(nil)
	l.expect(0, "queue configure orders sinkEnabled=true")
	l.expect(0, fillOrders+" --yes", "filled 3 files")
	l.expectAnswer("count(city), sum(amount)", "3 7.50")
	harness.MustBeClean(t, l.dir, b.URL)
}

func TestFillSurvivesTheDeathOfTheOwner(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	c := harness.StartCluster(t, l.env)
	waitForVersion(t, c.Nodes[1], command.MaxClusterVersion)
	l.brokers = c.Nodes[1].URL
	l.prepare(c.Nodes[1])
	l.expect(0, addAmount)

	var detail struct {
		Queue struct{ Mirror struct{ OwnerNode int } }
	}
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, text, _ := c.Nodes[1].Do(http.MethodGet, protocol.ConsolePath+"queue?queue=orders", nil)
		return json.Unmarshal(text, &detail) == nil && detail.Queue.Mirror.OwnerNode != 0, string(text)
	})
	owner, survivor := c.Nodes[detail.Queue.Mirror.OwnerNode], c.Nodes[detail.Queue.Mirror.OwnerNode%3+1]

	// The command loses its node too.
	l.brokers = owner.URL + "," + survivor.URL
	uploading := make(chan struct{}, 1)
	l.proxy.Hold(func(r harness.Request) <-chan struct{} {
		if r.Method != http.MethodPut || !strings.HasSuffix(r.Key, ".pq") {
			return nil
		}
		select {
		case uploading <- struct{}{}:
		default:
		}
		return make(chan struct{})
	})
	fill := l.launch(fillOrders + " --yes")
	select {
	case <-uploading:
	case <-fill.Done():
		t.Fatalf("the fill has ended early:\n%s", strings.Join(fill.Lines(), "\n"))
	}
	owner.Kill()
	l.proxy.Hold(nil)

	l.expectExit(fill, 0, "filled 3 files")
	l.expectAnswer("count(*), sum(amount)", "3 7.50")
	tableOfOrders(t, l.dir)
	harness.MustBeClean(t, l.dir, survivor.URL)
}

func TestFillSaysWhyItIsImpossible(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		settings []string
		want     string
		hasTable bool
	}{
		"no table":      {settings: []string{"QUEEN_S3_ICEBERG", "false"}, want: "only an Iceberg table"},
		"little memory": {settings: []string{"QUEEN_S3_MEMORY_MB", "128"}, want: "QUEEN_S3_MEMORY_MB", hasTable: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newFillLake(t)
			l.start(c.settings...)
			out := l.expect(0, addAmount)
			if strings.Contains(out, c.want) != c.hasTable || strings.Contains(out, fillOrders) {
				t.Errorf("columns add has printed:\n%s", out)
			}
			l.expect(1, fillOrders+" --yes", c.want)
		})
	}
}
