package commit_test

import (
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages"
	"queen/stages/sinkapi"
)

// With only the required options, a write is retried after a delay, and a window that was left open
// is redone under its original intent.
func TestRequiredOptionsSufficeForRetryAndRedo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}

		fx := newFixture()
		store := &commit.Store{KV: fx.kv, Log: fx, Now: time.Now, Sink: "default", Instance: "a", TTL: time.Minute}
		lease := commit.NewLease(store, commit.NewKeys("default", "q"), "00000000000000a1")
		_, err := lease.Acquire(ctx, true)
		must(err)

		ledger := commit.NewLedger(lease, sinkapi.QueueInfo{ID: queueID, Name: "q"}, nil)
		position, err := ledger.Recover(ctx, fx.start(true))
		must(err)
		var job *stages.Job
		keep := func(emitted *stages.Job) error { job = emitted; return nil }

		fx.faults = []fault{{entry: "intent", kind: committest.NotLeader}}
		fx.safe = 2_000_000
		began := time.Now()
		opts := commit.Options{Ledger: ledger, WindowLock: commit.NewWindowLock()}
		opts.Output = commit.OutputSpec{Format: "jsonl", Layout: "merged", Align: "hour"}
		window := stages.Window{K: 1, Start: position.At, KeyStart: position.At, End: fx.safe, Reason: stages.Size}
		must(commit.NewIntentStage(opts).Do(ctx, window, keep))
		if time.Since(began) < 750*time.Millisecond {
			t.Errorf("the intent was retried after %v", time.Since(began))
		}
		original := job.Intent

		_, err = ledger.Recover(ctx, fx.start(true))
		must(err)
		opts.WindowLock = commit.NewWindowLock()
		window.Reason = stages.Redo
		must(commit.NewIntentStage(opts).Do(ctx, window, keep))
		if job.Finished != nil || job.Intent.At != original.At || job.Intent.NotBefore != 0 {
			t.Errorf("the redo is %+v, want an upload of %+v", job, original)
		}

		must(commit.NewCommitStage(opts).Do(ctx, &stages.Uploaded{Job: job, Manifest: "manifest"}))
		position, err = ledger.Recover(ctx, fx.start(true))
		if err != nil || position.K != 1 || position.Redo != nil {
			t.Errorf("position %+v, %v", position, err)
		}
	})
}
