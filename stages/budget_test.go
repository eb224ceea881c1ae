package stages_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/stages"
)

// request is an Acquire call that runs on its own goroutine.
type request struct {
	charged int64
	err     error
	done    bool
	cancel  context.CancelCauseFunc
}

func startAcquire(t *testing.T, b *stages.Budget, owner string, bytes int64, then func()) *request {
	ctx, cancel := context.WithCancelCause(t.Context())
	x := &request{cancel: cancel}
	go func() {
		x.charged, x.err = b.Acquire(ctx, owner, bytes)
		x.done = true
		if then != nil {
			then()
		}
	}()
	synctest.Wait()
	return x
}

// Requests for one bucket may pile up, but one for another bucket is served as soon as memory is
// returned.
func TestBudgetIsFairBetweenOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		var order []string
		held := startAcquire(t, b, "dead", 100, nil)
		for i := range 3 {
			startAcquire(t, b, "dead", 60, func() { order = append(order, fmt.Sprint("dead", i)) })
		}
		startAcquire(t, b, "healthy", 60, func() { order = append(order, "healthy") })
		if !held.done || !b.Waiting() || b.Used() != 100 {
			t.Fatalf("held %v, waiting %v, used %d", held.done, b.Waiting(), b.Used())
		}
		b.Release("dead", held.charged)
		for range 4 {
			synctest.Wait()
			b.Release(strings.TrimRight(order[len(order)-1], "0123456789"), 60)
		}
		if got := strings.Join(order, " "); got != "healthy dead0 dead1 dead2" || b.Used() != 0 || b.Waiting() {
			t.Errorf("order %s, used %d", got, b.Used())
		}
	})
}

// Small requests can overtake a large one at most once per other owner, so the large one is served.
// A request above the limit gets all memory.
func TestBudgetDoesNotStarveLargeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		small := startAcquire(t, b, "a", 30, nil)
		large := startAcquire(t, b, "a", 1000, nil)
		same := startAcquire(t, b, "a", 10, nil)
		other := startAcquire(t, b, "b", 10, nil)
		again := startAcquire(t, b, "b", 10, nil)
		if large.done || same.done || !other.done || again.done {
			t.Fatalf("large %v, same owner %v, other owner %v and %v", large.done, same.done, other.done, again.done)
		}
		b.Release("a", small.charged)
		b.Release("b", other.charged)
		synctest.Wait()
		if !large.done || large.charged != 100 || same.done || again.done {
			t.Errorf("large %v with %d, later ones %v %v", large.done, large.charged, same.done, again.done)
		}
		b.Release("a", large.charged)
		synctest.Wait()
		if !same.done || !again.done || b.Used() != 20 {
			t.Errorf("later ones %v %v, used %d", same.done, again.done, b.Used())
		}
	})
}

// A request that is cancelled while it waits holds nothing and blocks nobody.
func TestBudgetCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held []int64
		b, gone := stages.NewBudget(100, func(bytes int64) { held = append(held, bytes) }), errors.New("gone")
		first := startAcquire(t, b, "a", 90, nil)
		large := startAcquire(t, b, "a", 50, nil)
		small := startAcquire(t, b, "b", 10, nil)
		large.cancel(gone)
		synctest.Wait()
		if !errors.Is(large.err, gone) || large.charged != 0 || !small.done || b.Used() != 100 {
			t.Errorf("large %v %d, small %v, used %d", large.err, large.charged, small.done, b.Used())
		}
		b.Release("a", first.charged)
		b.Release("b", small.charged)
		if b.Used() != 0 || b.Waiting() || !slices.Equal(held, []int64{90, 100, 10, 0}) {
			t.Errorf("used %d, onChange got %v", b.Used(), held)
		}
		if _, err := b.Acquire(t.Context(), "a", -1); err == nil {
			t.Error("a negative request was granted")
		}
	})
}

// In random sequences of requests, cancels and returns, the limit is never exceeded, every request
// is served, and in the end nothing is held.
func TestBudgetNeverExceedsLimit(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			b := stages.NewBudget(100, nil)
			var peak, served, ended atomic.Int64
			var all []context.CancelCauseFunc
			for i := range 200 {
				owner := fmt.Sprint(rng.IntN(5))
				bytes := rng.Int64N(150)
				holds := time.Duration(rng.IntN(1000)) * time.Millisecond
				ctx, cancel := context.WithCancelCause(t.Context())
				all = append(all, cancel)
				go func() {
					defer ended.Add(1)
					charged, err := b.Acquire(ctx, owner, bytes)
					if err != nil {
						return
					}
					for was := peak.Load(); b.Used() > was && !peak.CompareAndSwap(was, b.Used()); was = peak.Load() {
					}
					served.Add(1)
					<-time.After(holds)
					b.Release(owner, charged)
				}()
				if i%7 == 0 {
					all[rng.IntN(len(all))](errors.New("gone"))
				}
				if i%3 == 0 {
					<-time.After(time.Duration(rng.IntN(500)) * time.Millisecond)
				}
			}
			<-time.After(time.Hour)
			if peak.Load() > 100 || b.Used() != 0 || b.Waiting() || served.Load() < 150 || ended.Load() != 200 {
				t.Errorf("seed %d: peak %d, used %d, served %d, ended %d",
					seed, peak.Load(), b.Used(), served.Load(), ended.Load())
			}
		})
	}
}

func TestHalfOfTheBudgetIsKeptForOwnersThatHoldNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		b.Register()
		unregister := b.Register()
		for range 4 {
			startAcquire(t, b, "dead", 20, nil)
		}
		if startAcquire(t, b, "healthy", 55, nil); b.Used() != 2*20+55 {
			t.Errorf("%d bytes are used", b.Used())
		}
		b.Release("healthy", 55)
		if unregister(); b.Used() != 4*20 {
			t.Errorf("the only owner got %d bytes", b.Used())
		}
	})
}

type slowOwner struct{ name string }

func (slowOwner) Slow() bool { return true }

func TestSlowOwnersShareHalfOfTheBudgetInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		acquire := func(owner any, bytes int64) {
			go func() { _, _ = b.Acquire(t.Context(), owner, bytes) }()
			synctest.Wait()
		}
		small, large := slowOwner{"small"}, slowOwner{"large"}
		acquire(small, 20)
		acquire(large, 60)
		acquire(small, 20) // it would fit, but must not overtake
		if b.Used() != 20 || b.OthersWaiting("fast") || !b.TryAcquire("fast", 30) || b.TryAcquire(small, 1) {
			t.Errorf("%d bytes are used: slow owners must wait, and must not delay a fast one", b.Used())
		}
		if b.Release(small, 20); b.Used() != 90 {
			t.Errorf("%d bytes are used, want 30 of the fast owner and 60 of the large one", b.Used())
		}
	})
}
