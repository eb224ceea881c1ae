package commit_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const queueID = record.QueueID(7)

// fixture simulates a KV store, a log and a bucket, and the processes that share them.
type fixture struct {
	kv       *committest.KV
	out      strings.Builder
	safe     record.Micros
	since    time.Time // when the log clock was started; zero = frozen
	applyLag int       // how many more listings fail with ErrNoIntent, as on a node that is behind
	bucket   map[string]bool
	procs    map[string]*process
	faults   []fault

	onBatch  func(entry string) // called for each batch, with the entry it writes
	onCommit func(commit.CommittedWindow)
}

type fault struct {
	// entry selects the KV batch that gets the fault. "start", "intent" and "committed" select a
	// batch that writes that entry. "lease" selects a batch that writes only the lease. "read"
	// selects a batch that writes nothing.
	entry string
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
	fx := &fixture{
		kv: committest.New(time.Now), safe: 1_000_000, bucket: map[string]bool{}, procs: map[string]*process{},
	}
	fx.kv.Trace(func(line string) { fx.printf("%s", line) })
	fx.kv.Script(fx.nextFault)
	return fx
}

func (fx *fixture) printf(format string, args ...any) { fmt.Fprintf(&fx.out, format+"\n", args...) }

// nextFault returns the first scripted fault that matches the batch.
func (fx *fixture) nextFault(ops []sinkapi.Op) committest.Fault {
	entry := "read"
	for _, op := range ops {
		if op.Kind == sinkapi.OpPut || op.Kind == sinkapi.OpPutIfAbsent || op.Kind == sinkapi.OpDelete {
			entry = op.Key[strings.LastIndexByte(op.Key, ':')+1:]
		}
	}
	if fx.onBatch != nil {
		fx.onBatch(entry)
	}
	for i, f := range fx.faults {
		if f.entry == entry {
			fx.faults = slices.Delete(fx.faults, i, i+1)
			return f.kind
		}
	}
	return committest.None
}

// newProcess creates a simulated process with a lease and a ledger.
func (fx *fixture) newProcess(t *testing.T, d *datadriven.TestData) *process {
	instance, incarnation, encoder := "node-1", "00000000000000a1", "e1"
	d.MaybeScanArgs(t, "instance", &instance)
	d.MaybeScanArgs(t, "incarnation", &incarnation)
	d.MaybeScanArgs(t, "encoder", &encoder)
	p := &process{fixture: fx, spec: commit.OutputSpec{Format: "jsonl", Compression: "zstd", Level: 3, Layout: "merged",
		Align: "hour", Prefix: "queen", Bucket: "b", Endpoint: "http://s3", Writer: "w1", Encoder: encoder}}
	p.lease = commit.NewLease(&commit.Store{
		KV: fx.kv, Log: fx, Now: time.Now, Sink: "default", RetentionWait: sinkapi.DefaultWait,
		Instance: instance, TTL: 30*time.Second + 500*time.Millisecond,
		Backoff: commit.Backoff{First: time.Second, Max: time.Minute, Random: func() float64 { return 0.5 }},
	},
		commit.NewKeys("default", "q"), incarnation)
	p.ledger = commit.NewLedger(p.lease, sinkapi.QueueInfo{ID: queueID, Name: "q"}, fx)
	return p
}

// errCrash is the panic value of a crash point.
var errCrash = errors.New("crashed")

// runWindow runs one window from intent to commit. Instead of uploading, it prints the PUTs.
func (p *process) runWindow(t *testing.T, d *datadriven.TestData) (err error) {
	win := stages.Window{K: p.pos.K + 1, Start: p.pos.At, Reason: stages.Size}
	var end, keyStart int64
	d.MaybeScanArgs(t, "end", &end)
	d.MaybeScanArgs(t, "k", &win.K)
	win.End = record.Micros(end)
	win.KeyStart = win.Start
	if win.KeyStart == record.Beginning {
		d.ScanArgs(t, "key-start", &keyStart)
		win.KeyStart = record.Micros(keyStart)
	}

	if d.Cmd == "redo" {
		win = stages.Window{
			K: p.pos.Redo.K, Start: p.pos.At, KeyStart: p.pos.Redo.Start, End: p.pos.Redo.End, Reason: stages.Redo,
		}
	}
	if d.Cmd != "redo" {
		p.fixture.safe = max(p.fixture.safe, win.End) // windows never end after the safe time
	}

	crash := "never"
	d.MaybeScanArgs(t, "crash", &crash)
	defer func() {
		if r := recover(); r == errCrash {
			err = errCrash
		} else if r != nil {
			panic(r)
		}
	}()
	at := func(point string) {
		if point == crash {
			panic(errCrash)
		}
	}

	o := commit.Options{
		Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, MaxRequestDuration: 20 * time.Second,
		Uploads:       p.fixture,
		ResolveIntent: p.resolveIntent, Crash: at, Memory: p.fixture,
	}
	p.fixture.onCommit = func(c commit.CommittedWindow) { p.pos = commit.Position{K: c.Pointer.K, At: c.Pointer.End} }

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if d.HasArg("timeout") {
		var after string
		d.ScanArgs(t, "timeout", &after)
		limit, err := time.ParseDuration(after)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}

	if d.HasArg("stop") { // cancel ctx while the commit pointer is being written
		p.fixture.onBatch = func(entry string) {
			if entry == "committed" {
				cancel()
			}
		}
		defer func() { p.fixture.onBatch = nil }()
	}

	begin, finish := commit.NewIntentStage(o), commit.NewCommitStage(o)
	return begin.Do(ctx, win, func(job *stages.Job) error {
		up := job.Finished
		if up == nil {
			up = p.upload(job, at)
		}
		if d.HasArg("lose") { // another node takes the lease during the upload
			p.fixture.kv.Put("s3:default:q:lease", `{"instance":"node-2","incarnation":"b","sinceMs":1}`, time.Minute)
		}
		if d.HasArg("stall") {
			<-time.After(31 * time.Second)
		}
		return finish.Do(ctx, up)
	})
}

// commitTinyWindow runs one window that ends one microsecond after it starts.
func (p *process) commitTinyWindow(t *testing.T) error {
	o := commit.Options{
		Output: p.spec,
		Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Uploads: p.fixture, ResolveIntent: p.resolveIntent,
		Crash: func(string) {}, Memory: p.fixture,
	}
	win := stages.Window{K: p.pos.K + 1, Start: p.pos.At, KeyStart: p.pos.At, End: p.pos.At + 1}
	return commit.NewIntentStage(o).Do(t.Context(), win, func(job *stages.Job) error {
		up := &stages.Uploaded{Job: job, Manifest: "m"}
		return commit.NewCommitStage(o).Do(t.Context(), up)
	})
}

func (p *process) upload(job *stages.Job, at func(string)) *stages.Uploaded {
	in := job.Intent
	name := fmt.Sprintf("w-%d-%d-%d.%s", in.K, in.Start, in.End, in.Encoder)
	p.fixture.printf("PUT %s", name)
	p.fixture.bucket[name] = true
	at("mid_upload")
	manifest := manifestOf(job)
	p.fixture.printf("PUT %s", manifest)
	p.fixture.bucket[manifest] = true
	at("after_upload")
	return &stages.Uploaded{Job: job, Manifest: manifest, Records: int64(len(job.Listing.Appends)), Bytes: 10}
}

func manifestOf(job *stages.Job) string {
	return fmt.Sprintf("windows/%d.json at=%s encoder=%s", job.Intent.K, job.Intent.At, job.Intent.Encoder)
}

// FindUpload implements commit.UploadFinder.
func (fx *fixture) FindUpload(_ context.Context, job *stages.Job) (*stages.Uploaded, bool, error) {
	fx.printf("GET %d.json: %v", job.Intent.K, fx.bucket[manifestOf(job)])
	return &stages.Uploaded{Manifest: manifestOf(job), Records: 2, Bytes: 10}, fx.bucket[manifestOf(job)], nil
}

// resolveIntent simulates a binary that supports only jsonl, with the encoder in p.spec.
func (p *process) resolveIntent(in sinkapi.Intent) (sinkapi.Intent, error) {
	if in.Format != "jsonl" {
		return in, fmt.Errorf("format %q", in.Format)
	}
	in.Encoder = p.spec.Encoder
	return in, nil
}

func (fx *fixture) Acquire(context.Context, stages.Window, []typed.LakeColumn) error { return nil }
func (fx *fixture) AcquireAhead(stages.Window, []typed.LakeColumn) bool              { return false }
func (fx *fixture) Release(uint64)                                                   {}

func (fx *fixture) Committed(c commit.CommittedWindow) {
	fx.printf("committed k=%d end=%d records=%d redo=%v", c.Pointer.K, c.Pointer.End, c.Pointer.Records, c.Redo)
	fx.onCommit(c)
}

func (fx *fixture) PreconditionLost(string) { fx.printf("event: precondition lost") }
func (fx *fixture) Retrying(_, step string, err error) {
	fx.printf("event: %s retrying: %v", step, err)
}
func (fx *fixture) EntryIgnored(_, key string) { fx.printf("event: %s ignored", key) }

// SafeTime and the methods below implement sinkapi.Log on top of the KV entries. An intent counts
// as applied as soon as it is in the KV store.
func (fx *fixture) SafeTime() record.Micros {
	if fx.since.IsZero() {
		return fx.safe
	}
	return fx.safe.Add(time.Since(fx.since))
}

func (fx *fixture) Positions(context.Context, record.QueueID, record.Micros) ([]sinkapi.Position, error) {
	panic("not used")
}

func (*fixture) Preview(
	_ context.Context, _ record.QueueID, _ string, k uint64, _, end record.Micros,
) (record.Listing, error) {
	return record.Listing{K: k, End: end, Appends: make([]record.Append, 2)}, nil
}

func (fx *fixture) Listing(_ context.Context, _ record.QueueID, _ string, k uint64) (record.Listing, error) {
	in, err := sinkapi.ParseIntent(fx.kv.Get("s3:default:q:intent").Value)
	if err != nil || in.K != k || fx.applyLag > 0 {
		fx.applyLag--
		fx.printf("list %d: not applied here yet", k)
		return record.Listing{}, sinkapi.ErrNoIntent
	}
	fx.printf("list %d: up to %d", k, in.End)
	return record.Listing{K: k, End: in.End, Appends: make([]record.Append, 2)}, nil
}

func (fx *fixture) ChangedQueues(context.Context, record.Micros) ([]record.QueueID, record.Micros, error) {
	return nil, fx.SafeTime(), nil
}

func (fx *fixture) Headers(
	context.Context, record.QueueID, record.Micros, record.Micros,
) iter.Seq2[record.Header, error] {
	return func(func(record.Header, error) bool) {}
}

func (fx *fixture) Bodies(context.Context, *record.Listing, []record.Append, func(int, record.Body) error) error {
	return nil
}

func parseMicros(t *testing.T, s string) record.Micros {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return record.Micros(n)
}

func formatMicros(m record.Micros) string {
	if m == record.Beginning {
		return "beginning"
	}
	return strconv.FormatInt(int64(m), 10)
}

// formatError formats an error with its kind and delay.
func formatError(err error) string {
	if err == nil {
		return "ok"
	}
	if e, ok := errors.AsType[*commit.Error](err); ok {
		return fmt.Sprintf("%s delay=%s sameInstance=%v: %v", e.Kind, e.Delay, e.SameInstance, err)
	}
	return "error: " + err.Error()
}

// start returns the start function for Ledger.Recover. The queue starts at the safe time if latest
// is set, and otherwise at its first record.
func (fx *fixture) start(latest bool) func() (record.Micros, error) {
	return func() (record.Micros, error) {
		if latest {
			return fx.SafeTime(), nil
		}
		return record.Beginning, nil
	}
}
