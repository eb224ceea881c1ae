package commit_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages/sinkapi"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newLeases(kv *committest.KV, n int) (all []*commit.Lease) {
	store := &commit.Store{KV: kv, Now: time.Now, Instance: "node-1", TTL: 3 * time.Second}
	for i := range n {
		all = append(all, commit.NewLease(store, commit.NewKeys("default", fmt.Sprintf("q%d", i)), "a1"))
	}
	return all
}

// All leases of a node are refreshed and released in batches of 256, and stay valid as long as they
// are refreshed.
func TestRefreshAndReleaseAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		all := newLeases(kv, 600)
		for _, l := range all {
			if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
				t.Fatalf("%+v %v", c, err)
			}
		}

		batches := 0
		kv.Trace(func(string) { batches++ })
		for range 10 {
			<-time.After(time.Second)
			if lost, err := commit.Refresh(t.Context(), kv, all); err != nil || len(lost) != 0 {
				t.Fatalf("lost %d: %v", len(lost), err)
			}
		}
		if batches != 30 {
			t.Errorf("%d batches, want 30", batches)
		}
		for _, l := range all {
			if err := l.Check(); err != nil {
				t.Fatal(err)
			}
		}

		if left, err := commit.Release(t.Context(), kv, all); err != nil || left != 0 {
			t.Errorf("left %d: %v", left, err)
		}
		if keys := kv.Keys(); len(keys) != 0 {
			t.Errorf("%d entries left", len(keys))
		}
		if all[0].Held() || all[0].Check() == nil {
			t.Error("a released lease is held")
		}
	})
}

// A release that keeps failing ends after ten seconds. Nobody refreshes the entries any more, so
// they expire.
func TestReleaseGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		all := newLeases(kv, 2)
		for _, l := range all {
			if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
				t.Fatal(c, err)
			}
		}

		kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		start := time.Now()
		if left, err := commit.Release(t.Context(), kv, all); left != 2 || err == nil {
			t.Errorf("left %d: %v", left, err)
		}
		if took := time.Since(start); took != 10*time.Second {
			t.Errorf("gave up after %v", took)
		}

		kv.Script(nil)
		kv.Trace(func(line string) { t.Errorf("released lease was written: %s", line) })
		if _, err := commit.Refresh(t.Context(), kv, all); err != nil || all[0].Held() {
			t.Errorf("held %v: %v", all[0].Held(), err)
		}
	})
}

// If the response to Acquire was lost, the lease may have been acquired, so Release deletes the
// entry. For a lease that is already released, Release sends no batch.
func TestReleaseSkipsUnclaimedLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		all := newLeases(kv, 2)
		kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if ops[0].Kind != sinkapi.OpGet {
				return committest.UnknownApplied
			}
			return committest.None
		})
		if c, err := all[1].Acquire(t.Context(), true); err == nil || c.Held || len(kv.Keys()) != 1 {
			t.Fatal(c, err, kv.Keys())
		}

		kv.Script(nil)
		if left, err := commit.Release(t.Context(), kv, all); left != 0 || err != nil || len(kv.Keys()) != 0 {
			t.Errorf("left %d: %v, entries %v", left, err, kv.Keys())
		}

		kv.Trace(func(line string) { t.Errorf("released twice: %s", line) })
		if left, err := commit.Release(t.Context(), kv, all); left != 0 || err != nil {
			t.Errorf("left %d: %v", left, err)
		}
	})
}

// A refresh and a commit both change the version of the lease. Even on a slow store, neither may
// make the other's version check fail. Each rejected write would cost two more
// batches: one to read the entries, and one to write again.
func TestLeaseNeverFencesItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		slow := slowKV{kv}
		fx := newFixture()
		fx.kv = kv
		l := commit.NewLease(&commit.Store{KV: slow, Log: fx, Now: time.Now, Sink: "default", Instance: "n",
			TTL:     time.Second,
			Backoff: commit.Backoff{First: time.Second, Max: time.Minute, Random: func() float64 { return 0 }}},
			commit.NewKeys("default", "q"), "a")

		if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
			t.Fatal(c, err)
		}
		ledger := commit.NewLedger(l, sinkapi.QueueInfo{ID: queueID, Name: "q"}, fx)
		pos, err := ledger.Recover(t.Context(), fx.start(true))
		if err != nil {
			t.Fatal(err)
		}

		kv.Trace(func(line string) {
			if strings.Contains(line, "not applied") || strings.Contains(line, "=> lost") {
				t.Errorf("rejected: %s", line)
			}
		})

		ctx, cancel := context.WithCancel(t.Context())
		var refresher sync.WaitGroup
		refreshed := 0
		refresher.Go(func() {
			for ctx.Err() == nil {
				<-time.After(90 * time.Millisecond)
				lost, err := commit.Refresh(t.Context(), slow, []*commit.Lease{l})
				if err != nil || len(lost) != 0 {
					t.Errorf("lost %d: %v", len(lost), err)
				}
				refreshed++
			}
		})

		p := &process{fixture: fx, lease: l, ledger: ledger, pos: pos}
		p.spec = commit.OutputSpec{Format: "jsonl", Layout: "merged", Align: "hour"}
		fx.onCommit = func(c commit.CommittedWindow) { p.pos = commit.Position{K: c.Pointer.K, At: c.Pointer.End} }
		for range 40 {
			if err := p.commitTinyWindow(t); err != nil {
				t.Fatal(err)
			}
		}
		cancel()
		refresher.Wait()

		if p.pos.K != 40 || refreshed < 10 {
			t.Errorf("k = %d after %d refreshes", p.pos.K, refreshed)
		}
		if text := fx.out.String(); strings.Contains(text, "event:") {
			t.Error(text)
		}
	})
}

// If a batch for one lease hangs, the other leases are still refreshed.
func TestRefreshSkipsBusyLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		hung := &hangingKV{KV: kv, resume: make(chan struct{})}
		busy := commit.NewLease(&commit.Store{KV: hung, Now: time.Now, Instance: "n", TTL: 10 * time.Second},
			commit.NewKeys("default", "busy"), "a")
		free := newLeases(kv, 1)[0]
		for _, l := range []*commit.Lease{busy, free} {
			if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
				t.Fatal(c, err)
			}
		}

		hung.hang = true
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = busy.Acquire(t.Context(), true)
		}()
		synctest.Wait()

		<-time.After(2 * time.Second)
		if lost, err := commit.Refresh(t.Context(), kv, []*commit.Lease{busy, free}); err != nil || len(lost) != 0 {
			t.Errorf("lost %d: %v", len(lost), err)
		}
		<-time.After(2 * time.Second)
		if err := free.Check(); err != nil {
			t.Error(err)
		}

		close(hung.resume)
		<-done
	})
}

type hangingKV struct {
	sinkapi.KV
	hang   bool
	resume chan struct{}
}

func (h *hangingKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	if h.hang {
		<-h.resume
	}
	return h.KV.Batch(ctx, ops)
}

type slowKV struct{ sinkapi.KV }

func (s slowKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	<-time.After(40 * time.Millisecond)
	defer func() { <-time.After(40 * time.Millisecond) }()
	return s.KV.Batch(ctx, ops)
}
