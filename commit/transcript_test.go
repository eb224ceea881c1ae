package commit_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/internal/testutil/committest"
)

// TestTranscripts steps ledgers by hand and compares every KV batch, every object that would be
// put, and every listing, in order. Regenerate the transcripts with -rewrite and review them.
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		synctest.Test(t, func(t *testing.T) {
			w := newFixture()
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string { return w.step(t, d) })
		})
	})
}

const queueID = record.QueueID(7)

// fixture is one store, one applied state and one bucket, and the processes that use them.
type fixture struct {
	kv       *committest.KV
	out      strings.Builder
	safe     record.Micros
	since    time.Time // the log clock runs since then; zero = it stands still
	applyLag int       // number of listings that find the intent not applied yet
	bucket   map[string]bool
	procs    map[string]*process
	faults   []fault

	onBatch  func(entry string) // called for each batch, with the row it writes
	onCommit func(commit.CommittedWindow)
}

type fault struct {
	entry string // the written row that triggers it: lease (alone), start, intent, committed; or read
	kind  committest.Fault
}

type process struct {
	fixture *fixture
	lease   *commit.Lease
	ledger  *commit.Ledger
	pos     commit.Position
	spec    commit.OutputSpec
}

func newFixture() *fixture {
	w := &fixture{kv: committest.New(time.Now), safe: 1_000_000, bucket: map[string]bool{}, procs: map[string]*process{}}
	w.kv.Trace(func(line string) { w.printf("%s", line) })
	w.kv.Script(w.nextFault)
	return w
}

func (w *fixture) printf(format string, args ...any) { fmt.Fprintf(&w.out, format+"\n", args...) }

// nextFault returns the first scripted fault that matches the batch.
func (w *fixture) nextFault(ops []sinkapi.Op) committest.Fault {
	entry := "read"
	for _, op := range ops {
		if op.Kind == sinkapi.OpPut || op.Kind == sinkapi.OpPutIfAbsent || op.Kind == sinkapi.OpDelete {
			entry = op.Key[strings.LastIndexByte(op.Key, ':')+1:]
		}
	}
	if w.onBatch != nil {
		w.onBatch(entry)
	}
	for i, f := range w.faults {
		if f.entry == entry {
			w.faults = slices.Delete(w.faults, i, i+1)
			return f.kind
		}
	}
	return committest.None
}

func (w *fixture) step(t *testing.T, d *datadriven.TestData) string {
	w.out.Reset()
	var name string
	if len(d.CmdArgs) > 0 && len(d.CmdArgs[0].Vals) == 0 {
		name = d.CmdArgs[0].Key
	}
	p := w.procs[name]
	switch d.Cmd {
	case "process":
		w.procs[name] = w.newProcess(t, d)
	case "acquire":
		c, err := p.lease.Acquire(t.Context(), d.HasArg("at-start"))
		w.printf("%+v %s", c, formatError(err))
	case "adopt":
		var err error
		p.pos, err = p.ledger.Recover(t.Context(), d.HasArg("latest"))
		w.printf("k=%d at=%s redo=%v %s", p.pos.K, formatMicros(p.pos.At), p.pos.Redo != nil, formatError(err))
	case "window", "redo":
		w.printf("%s", formatError(p.runWindow(t, d)))
	case "refresh":
		var leases []*commit.Lease
		for _, a := range d.CmdArgs {
			leases = append(leases, w.procs[a.Key].lease)
		}
		lost, err := commit.Refresh(t.Context(), w.kv, leases)
		w.printf("lost=%d %s", len(lost), formatError(err))
	case "release":
		left, err := commit.Release(t.Context(), w.kv, []*commit.Lease{p.lease})
		w.printf("left=%d %s", left, formatError(err))
	case "check":
		w.printf("%s", formatError(p.lease.Check()))
	default:
		w.arrange(t, d, name)
	}
	return w.out.String()
}

// arrange runs the commands that prepare a situation.
func (w *fixture) arrange(t *testing.T, d *datadriven.TestData, name string) {
	switch d.Cmd {
	case "advance":
		dur, err := time.ParseDuration(name)
		if err != nil {
			t.Fatal(err)
		}
		<-time.After(dur)
	case "safe":
		w.safe = parseMicros(t, name)
	case "now":
		w.printf("%s", time.Now().UTC().Format(time.TimeOnly))
	case "clock":
		w.since = time.Now()
	case "behind":
		w.applyLag = int(parseMicros(t, name))
	case "fault":
		kinds := map[string]committest.Fault{
			"unclear-applied": committest.UnknownApplied, "unclear-unapplied": committest.UnknownNotApplied,
			"not-leader": committest.NotLeader, "late": committest.Delayed,
		}
		w.faults = append(w.faults, fault{name, kinds[d.CmdArgs[1].Key]})
	case "land":
		w.kv.ApplyDelayed()
	case "delete":
		w.kv.Delete("s3:default:q:" + name)
	case "set":
		var ttl time.Duration
		if d.HasArg("ttl") {
			ttl = 30 * time.Second
		}
		w.printf("@%d", w.kv.Put("s3:default:q:"+name, d.Input, ttl))
	case "rows":
		for _, k := range w.kv.Keys() {
			w.printf("%s %s", k, w.kv.Get(k).Value)
		}
		for _, k := range slices.Sorted(maps.Keys(w.bucket)) {
			w.printf("object %s", k)
		}
	default:
		t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
	}
}
