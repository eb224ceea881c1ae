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

func startAcquire(t *testing.T, a *stages.Account, bytes int64, then func()) *request {
	ctx, cancel := context.WithCancelCause(t.Context())
	x := &request{cancel: cancel}
	go func() {
		x.charged, x.err = a.Acquire(ctx, bytes)
		x.done = true
		if then != nil {
			then()
		}
	}()
	synctest.Wait()
	return x
}

// One account's requests may pile up, but another account's request is served as soon as memory is
// released.
func TestBudgetIsFairBetweenAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		dead, healthy := b.NewAccount(), b.NewAccount()

		var order []string
		held := startAcquire(t, dead, 100, nil)
		for i := range 3 {
			startAcquire(t, dead, 60, func() { order = append(order, fmt.Sprint("dead", i)) })
		}
		startAcquire(t, healthy, 60, func() { order = append(order, "healthy") })
		if !held.done || !b.Waiting() || b.Used() != 100 {
			t.Fatalf("held %v, waiting %v, used %d", held.done, b.Waiting(), b.Used())
		}

		dead.Release(held.charged)
		for range 4 {
			synctest.Wait()
			if order[len(order)-1] == "healthy" {
				healthy.Release(60)
			} else {
				dead.Release(60)
			}
		}

		got := strings.Join(order, " ")
		if got != "healthy dead0 dead1 dead2" || b.Used() != 0 || b.Waiting() {
			t.Errorf("order %s, used %d", got, b.Used())
		}
	})
}

// A small request that would fit does not overtake a large request whose turn has come. A request
// above the limit gets all memory.
func TestBudgetDoesNotStarveLargeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		first, second := b.NewAccount(), b.NewAccount()
		small := startAcquire(t, first, 30, nil)
		large := startAcquire(t, second, 1000, nil)
		same := startAcquire(t, second, 10, nil)
		other := startAcquire(t, first, 10, nil)
		if large.done || same.done || other.done {
			t.Fatalf("large %v, same account %v, other account %v", large.done, same.done, other.done)
		}

		first.Release(small.charged)
		synctest.Wait()
		if !large.done || large.charged != 100 || same.done || other.done {
			t.Errorf("large %v with %d, later requests %v %v", large.done, large.charged, same.done, other.done)
		}

		second.Release(large.charged)
		synctest.Wait()
		if !same.done || !other.done || b.Used() != 20 {
			t.Errorf("later requests %v %v, used %d", same.done, other.done, b.Used())
		}
	})
}

// A request that is cancelled while it waits holds nothing and blocks nobody.
func TestBudgetCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held []int64
		b, gone := stages.NewBudget(100, func(bytes int64) { held = append(held, bytes) }), errors.New("gone")
		x, y, z := b.NewAccount(), b.NewAccount(), b.NewAccount()
		first := startAcquire(t, x, 90, nil)
		large := startAcquire(t, y, 50, nil)
		small := startAcquire(t, z, 10, nil)

		large.cancel(gone)
		synctest.Wait()
		if !errors.Is(large.err, gone) || large.charged != 0 || !small.done || b.Used() != 100 {
			t.Errorf("large %v %d, small %v, used %d", large.err, large.charged, small.done, b.Used())
		}

		x.Release(first.charged)
		z.Release(small.charged)
		if b.Used() != 0 || b.Waiting() || !slices.Equal(held, []int64{90, 100, 10, 0}) {
			t.Errorf("used %d, onChange got %v", b.Used(), held)
		}
		if _, err := x.Acquire(t.Context(), -1); err == nil {
			t.Error("a negative request was granted")
		}
	})
}

// In random sequences of requests, cancellations and releases, the limit is never exceeded, every
// request ends, and in the end nothing is held.
func TestBudgetNeverExceedsLimit(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			b := stages.NewBudget(100, nil)
			var accounts [5]*stages.Account
			for i := range accounts {
				accounts[i] = b.NewAccount()
			}

			var peak, served, ended atomic.Int64
			var all []context.CancelCauseFunc
			for i := range 200 {
				account := accounts[rng.IntN(5)]
				bytes := rng.Int64N(150)
				holds := time.Duration(rng.IntN(1000)) * time.Millisecond
				ctx, cancel := context.WithCancelCause(t.Context())
				all = append(all, cancel)

				go func() {
					defer ended.Add(1)
					charged, err := account.Acquire(ctx, bytes)
					if err != nil {
						return
					}
					for was := peak.Load(); b.Used() > was && !peak.CompareAndSwap(was, b.Used()); was = peak.Load() {
					}
					served.Add(1)
					<-time.After(holds)
					account.Release(charged)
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

func TestHalfOfTheBudgetIsKeptForAccountsThatHoldNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		dead, healthy := b.NewAccount(), b.NewAccount()
		dead.SetActive(true)
		healthy.SetActive(true)

		for range 4 {
			startAcquire(t, dead, 20, nil)
		}
		startAcquire(t, healthy, 55, nil)
		if b.Used() != 2*20+55 {
			t.Errorf("%d bytes are used", b.Used())
		}

		healthy.Release(55)
		healthy.SetActive(false)
		if b.Used() != 4*20 {
			t.Errorf("the only active account got %d bytes", b.Used())
		}
	})
}

func TestSlowAccountsShareHalfOfTheBudgetInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		small, large, fast := b.NewAccount(), b.NewAccount(), b.NewAccount()
		small.SetSlow(true)
		large.SetSlow(true)
		startAcquire(t, small, 20, nil)
		startAcquire(t, large, 60, nil)
		startAcquire(t, small, 20, nil) // this request would fit, but must not overtake the large one
		if b.Used() != 20 || fast.OthersWaiting() || !fast.TryAcquire(30) || small.TryAcquire(1) {
			t.Errorf("%d bytes are used: slow accounts must wait, and must not delay a fast account", b.Used())
		}
		small.Release(20)
		if b.Used() != 90 {
			t.Errorf("%d bytes are used, want 30 of the fast account and 60 of the large account", b.Used())
		}
	})
}

// An account's memory counts towards the limit for slow accounts only while that account is slow.
func TestSetSlowTakesEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stages.NewBudget(100, nil)
		holder, waiter := b.NewAccount(), b.NewAccount()
		startAcquire(t, holder, 40, nil)
		holder.SetSlow(true)
		waiter.SetSlow(true)
		waiting := startAcquire(t, waiter, 40, nil)
		if waiting.done {
			t.Fatal("slow accounts hold 80 of 100 bytes")
		}
		holder.SetSlow(false)
		synctest.Wait()
		if !waiting.done {
			t.Error("the request still waits, although no slow account holds anything")
		}
	})
}
