package service

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/stages/record"
)

// stalledConn is a connection whose client has done nothing since a time.
type stalledConn struct{ since time.Time }

func (c stalledConn) Lag() time.Duration { return time.Since(c.since) }
func (stalledConn) Close() error         { return nil }

func TestTenantDoesNotEvictOneThatHoldsLess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := newMemoryBudget(100, new(atomic.Uint64))
		request := func(tenant byte, conn Conn) *holder {
			return &holder{tenantID: record.TenantID{tenant}, conn: conn}
		}
		budget.grow(request(1, stalledConn{since: time.Now()}), 20)
		budget.grow(request(2, nil), 40)
		time.Sleep(2 * maxLag)
		if budget.grow(request(2, nil), 10) || !budget.grow(request(3, nil), 30) {
			t.Errorf("%d bytes are in use", budget.usedBytes())
		}
	})
}

// A request with a large body and a large response waits for two budgets in turn. Here the older
// request reaches the second budget after the newer request. It must still count as older, so the
// newer request gets the memory.
func TestOlderRequestDoesNotOvertakeInTheNextBudget(t *testing.T) {
	for name, olderArrives := range map[string]time.Duration{
		"before the holder lags":            maxLag / 2,
		"between the lag and the next poll": maxLag + evictionInterval/2,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				request := func(conn Conn) *holder { return &holder{conn: conn} }
				bodies := newMemoryBudget(100, new(atomic.Uint64))
				responses := newMemoryBudget(100, bodies.waits)
				stalled := request(stalledConn{since: time.Now()})
				otherHolder := request(nil)
				bodies.grow(otherHolder, 50)
				responses.grow(stalled, 50)

				var requests sync.WaitGroup
				requests.Go(func() {
					older := request(nil)
					if bodies.acquire(t.Context(), older, 50) && responses.acquire(t.Context(), older, 50) {
						t.Error("the older request got the memory")
					}
				})
				time.Sleep(evictionInterval)
				requests.Go(func() {
					if !responses.acquire(t.Context(), request(nil), 50) {
						t.Error("the newer request got no memory")
					}
				})

				time.Sleep(olderArrives - evictionInterval)
				bodies.release(otherHolder)
				requests.Wait()
				time.Sleep(evictionInterval)
			})
		})
	}
}

func TestTenantCannotUseUpTheBodyBudget(t *testing.T) {
	budget := newMemoryBudget(100, new(atomic.Uint64))
	var held []*holder
	acquireAll := func(tenant byte) (n int) {
		for ; ; n++ {
			request := &holder{tenantID: record.TenantID{tenant}}
			held = append(held, request)
			if !budget.tryGrow(request, 5) {
				return n
			}
		}
	}

	for range 2 {
		if first, second := acquireAll(1), acquireAll(2); first != 10 || second != 5 {
			t.Errorf("the tenants got %d and %d bodies", first, second)
		}
		for _, request := range held {
			budget.release(request)
		}
	}
}

func TestLimitedTokenLeavesMemoryForOtherKafkaGroups(t *testing.T) {
	s := &Service{kafkaGroups: newMemoryBudget(100, new(atomic.Uint64))}
	call := &Call{service: s}
	limited, _ := NewQueueSet([]string{"events"})
	for range 100 {
		_ = call.NewGroupMemory(limited).Resize(1)
	}
	if err := call.NewGroupMemory(nil).Resize(20); err != nil {
		t.Error(err)
	}
}
