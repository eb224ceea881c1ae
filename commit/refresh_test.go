package commit_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages/sinkapi"
)

// countingKV records how many batches run at once. Each batch takes a second, and a batch that
// writes failKey fails.
type countingKV struct {
	sinkapi.KV
	failKey       string
	running, peak atomic.Int64 // running batches
}

func (k *countingKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	n := k.running.Add(1)
	defer k.running.Add(-1)
	for peak := k.peak.Load(); n > peak && !k.peak.CompareAndSwap(peak, n); peak = k.peak.Load() {
	}
	<-time.After(time.Second)
	for _, op := range ops {
		if op.Key == k.failKey {
			return nil, nil, errors.New("no response")
		}
	}
	return k.KV.Batch(ctx, ops)
}

// Eight refresh batches run four at a time. Refresh reports lost leases and failed batches,
// whatever happens to the other batches.
func TestRefreshRunsBatchesConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		all := newLeases(kv, 8*256)
		for _, l := range all {
			if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
				t.Fatalf("%+v %v", c, err)
			}
		}

		for _, name := range []string{"q5", "q2000"} {
			if _, _, err := kv.Batch(t.Context(), []sinkapi.Op{
				{
					Kind: sinkapi.OpPut, Key: commit.NewKeys("default", name).Lease(),
					Value: []byte(`{"instance":"node-2"}`), TTL: time.Minute,
				},
			}); err != nil {
				t.Fatal(err)
			}
		}

		slow := &countingKV{KV: kv, failKey: commit.NewKeys("default", "q1000").Lease()}
		start := time.Now()
		lost, err := commit.Refresh(t.Context(), slow, all)
		if took := time.Since(start); took != 2*time.Second || slow.peak.Load() != 4 {
			t.Errorf("%s, at most %d batches at once", took, slow.peak.Load())
		}
		if err == nil || strings.Count(err.Error(), "no response") != 1 {
			t.Errorf("%v", err)
		}
		if len(lost) != 2 || lost[0] != all[5] || lost[1] != all[2000] {
			t.Errorf("lost %d leases", len(lost))
		}
	})
}

// panickingKV is a store that panics.
type panickingKV struct{ sinkapi.KV }

func (panickingKV) Batch(context.Context, []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	panic("in the store")
}

// A panic in a refresh batch reaches the caller's goroutine, where it can be recovered.
func TestRefreshPropagatesPanic(t *testing.T) {
	kv := committest.New(time.Now)
	all := newLeases(kv, 300)
	for _, l := range all {
		if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
			t.Fatalf("%+v %v", c, err)
		}
	}
	defer func() {
		if p := recover(); p != "in the store" {
			t.Errorf("%v", p)
		}
	}()
	lost, err := commit.Refresh(t.Context(), panickingKV{kv}, all)
	t.Errorf("%d lost, %v", len(lost), err)
}

// racingKV lets a test interfere with a batch. If the first operation has the given kind, racingKV
// runs its callback before it sends the batch.
type racingKV struct {
	sinkapi.KV
	kind   sinkapi.OpKind
	before func()
}

func (r racingKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	if ops[0].Kind == r.kind {
		r.before()
	}
	return r.KV.Batch(ctx, ops)
}

// A delayed refresh may change the version of a lease entry after Release has read it. Release must
// still delete the entry.
func TestReleaseHandlesDelayedRefresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		all := newLeases(kv, 2)
		for _, l := range all {
			if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
				t.Fatal(c, err)
			}
		}

		kv.Script(func([]sinkapi.Op) committest.Fault { return committest.Delayed })
		if _, err := commit.Refresh(t.Context(), kv, all); err == nil {
			t.Fatal("the response was not lost")
		}

		kv.Script(nil)
		if left, err := commit.Release(t.Context(), racingKV{kv, sinkapi.OpDelete, kv.ApplyDelayed}, all); left != 0 ||
			err != nil || len(kv.Keys()) != 0 {
			t.Errorf("left %d: %v, entries %v", left, err, kv.Keys())
		}
	})
}

// If another node takes the lease just before a repeated Acquire writes it, the lease counts as
// lost.
func TestLostRaceIsNotHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := committest.New(time.Now)
		key := commit.NewKeys("default", "q").Lease()
		other := func() { kv.Put(key, `{"instance":"node-2","incarnation":"b","sinceMs":1}`, time.Minute) }
		race := &racingKV{KV: kv, kind: sinkapi.OpPut, before: other}
		l := commit.NewLease(&commit.Store{KV: race, Now: time.Now, Instance: "node-1", TTL: 3 * time.Second},
			commit.NewKeys("default", "q"), "a1")
		if c, err := l.Acquire(t.Context(), true); err != nil || !c.Held {
			t.Fatal(c, err)
		}
		if c, err := l.Acquire(t.Context(), false); err != nil || c.Held || c.Holder != "node-2" {
			t.Fatal(c, err)
		}
		if l.Held() || commit.KindOf(l.Lost()) != commit.Fenced {
			t.Errorf("held %v, lost: %v", l.Held(), l.Lost())
		}
	})
}
