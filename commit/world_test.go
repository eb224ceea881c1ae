package commit_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// newProcess opens a process in this world: a lease and a ledger.
func (w *fixture) newProcess(t *testing.T, d *datadriven.TestData) *process {
	instance, incarnation, encoder := "node-1", "00000000000000a1", "e1"
	d.MaybeScanArgs(t, "instance", &instance)
	d.MaybeScanArgs(t, "incarnation", &incarnation)
	d.MaybeScanArgs(t, "encoder", &encoder)
	p := &process{fixture: w, spec: commit.OutputSpec{Format: "jsonl", Compression: "zstd", Level: 3, Layout: "merged",
		Align: "hour", Prefix: "queen", Bucket: "b", Endpoint: "http://s3", Writer: "w1", Encoder: encoder}}
	p.lease = commit.NewLease(&commit.Store{KV: w.kv, Log: w, Now: time.Now, Sink: "default", RetentionWait: sinkapi.DefaultWait,
		Instance: instance, TTL: 30*time.Second + 500*time.Millisecond,
		Backoff: commit.Backoff{First: time.Second, Max: time.Minute, Random: func() float64 { return 0.5 }}},
		commit.NewKeys("default", "q"), incarnation)
	p.ledger = commit.NewLedger(p.lease, sinkapi.QueueInfo{ID: queueID, Name: "q"}, w)
	return p
}

// errCrash is the panic of a crash point. The process is gone, with everything that it knew.
var errCrash = errors.New("crashed")

// runWindow runs one window from begin to finish, with an uploader that prints what it would put.
func (p *process) runWindow(t *testing.T, d *datadriven.TestData) (err error) {
	w := stages.Window{K: p.pos.K + 1, Start: p.pos.At, Reason: stages.Size}
	var end, keyStart int64
	d.MaybeScanArgs(t, "end", &end)
	d.MaybeScanArgs(t, "k", &w.K)
	w.End = record.Micros(end)
	if w.KeyStart = w.Start; w.KeyStart == record.Beginning {
		d.ScanArgs(t, "shown", &keyStart)
		w.KeyStart = record.Micros(keyStart)
	}
	if d.Cmd == "redo" {
		w = stages.Window{
			K: p.pos.Redo.K, Start: p.pos.At, KeyStart: p.pos.Redo.Start, End: p.pos.Redo.End, Reason: stages.Redo,
		}
	}
	if d.Cmd != "redo" {
		p.fixture.safe = max(p.fixture.safe, w.End) // no window is cut above it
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
		Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, MaxRequestDuration: 20 * time.Second, Uploads: p.fixture,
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
	if d.HasArg("stop") { // the pass ends while the pointer batch is in flight
		p.fixture.onBatch = func(entry string) {
			if entry == "committed" {
				cancel()
			}
		}
		defer func() { p.fixture.onBatch = nil }()
	}
	begin, finish := commit.NewIntentStage(o), commit.NewCommitStage(o)
	return begin.Do(ctx, w, func(job *stages.Job) error {
		up := job.Finished
		if up == nil {
			up = p.upload(job, at, d.HasArg("hold"))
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

func (p *process) upload(job *stages.Job, at func(string), hold bool) *stages.Uploaded {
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

// FindUpload implements commit.Finisher with the printed bucket.
func (w *fixture) FindUpload(_ context.Context, job *stages.Job) (*stages.Uploaded, bool, error) {
	w.printf("GET %d.json: %v", job.Intent.K, w.bucket[manifestOf(job)])
	return &stages.Uploaded{Manifest: manifestOf(job), Records: 2, Bytes: 10}, w.bucket[manifestOf(job)], nil
}

// resolveIntent is a binary that writes jsonl with the encoder of its pins.
func (p *process) resolveIntent(in sinkapi.Intent) (sinkapi.Intent, error) {
	if in.Format != "jsonl" {
		return in, fmt.Errorf("format %q", in.Format)
	}
	in.Encoder = p.spec.Encoder
	return in, nil
}

func (w *fixture) Acquire(context.Context, stages.Window) error { return nil }
func (w *fixture) Release()                                     {}

func (w *fixture) Committed(c commit.CommittedWindow) {
	w.printf("committed k=%d end=%d records=%d redo=%v", c.Pointer.K, c.Pointer.End, c.Pointer.Records, c.Redo)
	w.onCommit(c)
}

func (w *fixture) PreconditionLost(string)            { w.printf("event: precondition lost") }
func (w *fixture) Retrying(_, step string, err error) { w.printf("event: %s waits: %v", step, err) }
func (w *fixture) EntryIgnored(_, key string)         { w.printf("event: %s ignored", key) }

// SafeTime and the methods below implement sinkapi.Log over the rows: an intent in the store counts
// as applied.
func (w *fixture) SafeTime() record.Micros {
	if w.since.IsZero() {
		return w.safe
	}
	return w.safe.Add(time.Since(w.since))
}

func (w *fixture) Positions(context.Context, record.QueueID, record.Micros) ([]sinkapi.Position, error) {
	panic("not used")
}

func (w *fixture) Listing(_ context.Context, _ record.QueueID, _ string, k uint64) (record.Listing, error) {
	in, err := sinkapi.ParseIntent(w.kv.Get("s3:default:q:intent").Value)
	if err != nil || in.K != k || w.applyLag > 0 {
		w.applyLag--
		w.printf("list %d: not applied here yet", k)
		return record.Listing{}, sinkapi.ErrNoIntent
	}
	w.printf("list %d: up to %d", k, in.End)
	return record.Listing{K: k, End: in.End, Appends: make([]record.Append, 2)}, nil
}

func (w *fixture) ChangedQueues(context.Context, record.Micros) ([]record.QueueID, record.Micros, error) {
	return nil, w.SafeTime(), nil
}

func (w *fixture) Headers(context.Context, record.QueueID, record.Micros, record.Micros) iter.Seq2[record.Header, error] {
	return func(func(record.Header, error) bool) {}
}

func (w *fixture) Bodies(context.Context, *record.Listing, []record.Append, func(int, record.Body) error) error {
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

// formatError formats an error with its kind and its wait.
func formatError(err error) string {
	if err == nil {
		return "ok"
	}
	if e, ok := errors.AsType[*commit.Error](err); ok {
		return fmt.Sprintf("%s wait=%s twin=%v: %v", e.Kind, e.Delay, e.SameInstance, err)
	}
	return "error: " + err.Error()
}
