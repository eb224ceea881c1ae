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
)

const openTTL = 30 * time.Second

// fakeHistory is a bucket in which each manifest describes the intent that it is stored with.
type fakeHistory struct {
	manifests map[uint64]sinkapi.Intent
	err       error
}

func (*fakeHistory) Location() (prefix, queue string) { return "queen", "q" }

func (h *fakeHistory) Conflict(_ context.Context, k uint64, own *sinkapi.Intent) (string, error) {
	written, found := h.manifests[k]
	if !found || (own != nil && own.End == written.End) {
		return "", h.err
	}
	return fmt.Sprintf("windows/%d.json", k), nil
}

func (h *fakeHistory) AnyAfter(ctx context.Context, k uint64, _ record.Micros) (string, error) {
	return h.Conflict(ctx, k+1, nil)
}

func (fx *fixture) open(t *testing.T, history commit.History) *commit.Writer {
	t.Helper()
	store := &commit.Store{KV: fx.kv, Log: fx, Now: time.Now, Sink: "default", Instance: "program", TTL: openTTL}
	output := commit.OutputSpec{Format: "jsonl", Layout: "merged", Align: "hour", Prefix: "queen", Encoder: "e1"}
	w, err := commit.Open(t.Context(), store, sinkapi.QueueInfo{ID: queueID, Name: "q"}, output, history, rand.Reader)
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
		after fakeHistory // the bucket as it is after Open
		want  error
	}{
		"empty bucket":                  {},
		"another broker has the window": {after: fakeHistory{manifests: foreign}, want: commit.ErrLakeAhead},
		"unreadable bucket":             {after: fakeHistory{err: errBucket}, want: errBucket},
	} {
		t.Run(name, func(t *testing.T) {
			fx := newFixture()
			history := &fakeHistory{}
			w := fx.open(t, history)

			*history = c.after
			job, err := beginFirstWindow(t, w, stages.Size)
			if !errors.Is(err, c.want) {
				t.Fatalf("got %v, want %v", err, c.want)
			}

			// An intent would make the next run redo the window, and so overwrite it.
			hasIntent := fx.open(t, &fakeHistory{}).Redo != nil
			if begins := c.want == nil; (job != nil) != begins || hasIntent != begins {
				t.Errorf("emitted a job: %v, wrote an intent: %v, want %v", job != nil, hasIntent, begins)
			}
		})
	}
}

func TestWriterRedoesItsOwnWindowDespiteTheManifest(t *testing.T) {
	fx := newFixture()
	history := &fakeHistory{}
	job, err := beginFirstWindow(t, fx.open(t, history), stages.Size)
	if err != nil {
		t.Fatal(err)
	}
	history.manifests = map[uint64]sinkapi.Intent{1: job.Intent} // the run ends before its commit
	if job, err = beginFirstWindow(t, fx.open(t, history), stages.Redo); err != nil || !job.Redo {
		t.Errorf("got the job %+v and %v", job, err)
	}
}

// The manifest may be that of the next owner, so the advice to use another prefix would be wrong.
func TestWriterWithAnExpiredLeaseDoesNotBlameTheLake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		history := &fakeHistory{}
		w := newFixture().open(t, history)
		time.Sleep(2 * openTTL)
		history.manifests = map[uint64]sinkapi.Intent{1: {K: 1, End: 50}}
		job, err := beginFirstWindow(t, w, stages.Size)
		if job != nil || err == nil || errors.Is(err, commit.ErrLakeAhead) {
			t.Errorf("got the job %+v and %v", job, err)
		}
	})
}

func TestOpenRefusesTheHistoryOfAnotherLake(t *testing.T) {
	for _, c := range []struct{ prefix, queue string }{{"other", "q"}, {"queen", "other"}} {
		queue := sinkapi.QueueInfo{ID: queueID, Name: c.queue}
		output := commit.OutputSpec{Prefix: c.prefix}
		_, err := commit.Open(t.Context(), &commit.Store{}, queue, output, &fakeHistory{}, rand.Reader)
		if err == nil || !strings.Contains(err.Error(), `"other"`) {
			t.Errorf("%+v: got %v, want an error that names the value", c, err)
		}
	}
}
