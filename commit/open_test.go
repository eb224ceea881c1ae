package commit_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const openTTL = 30 * time.Second

// fakeLake is a bucket in which each manifest describes the intent that it is stored with.
type fakeLake struct {
	manifests map[uint64]sinkapi.Intent
	err       error
}

func (*fakeLake) Location() (prefix, queue string) { return "queen", "q" }

func (l *fakeLake) Conflict(_ context.Context, k uint64, own *sinkapi.Intent) (string, error) {
	written, found := l.manifests[k]
	if !found || (own != nil && own.End == written.End) {
		return "", l.err
	}
	return fmt.Sprintf("windows/%d.json", k), nil
}

func (l *fakeLake) AnyAfter(ctx context.Context, k uint64, _ record.Micros) (string, error) {
	return l.Conflict(ctx, k+1, nil)
}

func (fx *fixture) open(t *testing.T, lake commit.Lake) *commit.Writer {
	t.Helper()
	store := &commit.Store{KV: fx.kv, Log: fx, Now: time.Now, Sink: "default", Instance: "program", TTL: openTTL}
	output := commit.OutputSpec{Format: "jsonl", Layout: "merged", Align: "hour", Prefix: "queen", Encoder: "e1"}
	w, err := commit.Open(t.Context(), store, sinkapi.QueueInfo{ID: queueID, Name: "q"}, output, lake, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// beginFirstWindow passes window 1 to an intent stage. The job is nil if the stage emits none.
func beginFirstWindow(t *testing.T, w *commit.Writer, reason stages.Reason) (job *stages.Job, err error) {
	window := stages.Window{K: 1, Start: w.At, KeyStart: 1, End: 100, Reason: reason}
	err = commit.NewIntentStage(w.Options).Do(t.Context(), window, func(emitted *stages.Job) error {
		job = emitted
		return nil
	})
	return job, err
}

func TestWriterChecksTheBucketBeforeEachWindow(t *testing.T) {
	foreign := map[uint64]sinkapi.Intent{1: {K: 1, End: 50}}
	errBucket := errors.New("the bucket is down")
	for name, c := range map[string]struct {
		after fakeLake // the bucket as it is after Open
		want  error
	}{
		"empty bucket":                  {},
		"another broker has the window": {after: fakeLake{manifests: foreign}, want: commit.ErrLakeAhead},
		"unreadable bucket":             {after: fakeLake{err: errBucket}, want: errBucket},
	} {
		t.Run(name, func(t *testing.T) {
			fx := newFixture()
			lake := &fakeLake{}
			w := fx.open(t, lake)

			*lake = c.after
			job, err := beginFirstWindow(t, w, stages.Size)
			if !errors.Is(err, c.want) {
				t.Fatalf("got %v, want %v", err, c.want)
			}

			// An intent would make the next run redo the window, and so overwrite it.
			hasIntent := fx.open(t, &fakeLake{}).Redo != nil
			if begins := c.want == nil; (job != nil) != begins || hasIntent != begins {
				t.Errorf("emitted a job: %v, wrote an intent: %v, want %v", job != nil, hasIntent, begins)
			}
		})
	}
}

func TestWriterRedoesItsOwnWindowDespiteTheManifest(t *testing.T) {
	fx := newFixture()
	lake := &fakeLake{}
	job, err := beginFirstWindow(t, fx.open(t, lake), stages.Size)
	if err != nil {
		t.Fatal(err)
	}
	lake.manifests = map[uint64]sinkapi.Intent{1: job.Intent} // the run ends before its commit
	if job, err = beginFirstWindow(t, fx.open(t, lake), stages.Redo); err != nil || !job.Redo {
		t.Errorf("got the job %+v and %v", job, err)
	}
}

// The manifest may be that of the next owner, so the advice to use another prefix would be wrong.
func TestWriterWithAnExpiredLeaseDoesNotBlameTheLake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lake := &fakeLake{}
		w := newFixture().open(t, lake)
		time.Sleep(2 * openTTL)
		lake.manifests = map[uint64]sinkapi.Intent{1: {K: 1, End: 50}}
		job, err := beginFirstWindow(t, w, stages.Size)
		if job != nil || err == nil || errors.Is(err, commit.ErrLakeAhead) {
			t.Errorf("got the job %+v and %v", job, err)
		}
	})
}

func TestOpenRefusesAnotherLake(t *testing.T) {
	for _, c := range []struct{ prefix, queue string }{{"other", "q"}, {"queen", "other"}} {
		queue := sinkapi.QueueInfo{ID: queueID, Name: c.queue}
		output := commit.OutputSpec{Prefix: c.prefix}
		_, err := commit.Open(t.Context(), &commit.Store{}, queue, output, &fakeLake{}, rand.Reader)
		if err == nil || !strings.Contains(err.Error(), `"other"`) {
			t.Errorf("%+v: got %v, want an error that names the value", c, err)
		}
	}
}

func TestInvalidOptionsDoNotReachTheIntent(t *testing.T) {
	noPath := []typed.Column{{Name: "total", Type: typed.Double}}
	infer := func(_ context.Context, w stages.Window, s typed.Schema) (typed.Schema, error) {
		return s.WithAutomatic(noPath, w.KeyStart), nil
	}
	for want, spoil := range map[string]func(*commit.Options){
		"the path must":    func(o *commit.Options) { o.Columns = func() []typed.Column { return noPath } },
		"find the columns": func(o *commit.Options) { o.InferColumns = infer },
		"Ledger":           func(o *commit.Options) { o.Ledger = nil },
		"WindowLock":       func(o *commit.Options) { o.WindowLock = commit.WindowLock{} },
		"format":           func(o *commit.Options) { o.Output.Format = "" },
		"layout":           func(o *commit.Options) { o.Output.Layout = "" },
		"alignment":        func(o *commit.Options) { o.Output.Align = "hourly" },
	} {
		t.Run(want, func(t *testing.T) {
			fx := newFixture()
			w := fx.open(t, &fakeLake{})
			spoil(&w.Options)
			window := stages.Window{K: 1, Start: w.At, KeyStart: 1, End: 100, Appends: 2, Reason: stages.Size}
			err := commit.NewIntentStage(w.Options).Do(t.Context(), window, func(*stages.Job) error { return nil })
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got the error %v", err)
			}

			if _, err := beginFirstWindow(t, fx.open(t, &fakeLake{}), stages.Size); err != nil {
				t.Errorf("the corrected program failed: %v", err)
			}
		})
	}
}
