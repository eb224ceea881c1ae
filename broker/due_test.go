package broker

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// startNodeWithClockOffset starts a cluster of one node, whose wall clock is ahead by offset.
func startNodeWithClockOffset(t *testing.T, offset *atomic.Int64) (*testCluster, *Broker) {
	c := newCluster(t, 1)
	start := time.Now()
	c.configure = func(_ int, opts *Options) {
		opts.Elapsed = func() time.Duration { return time.Since(start) }
		opts.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
	}
	c.start(1, false)
	c.waitReady(1)
	return c, c.nodes[1]
}

func TestPendingClockJumpCausesNoStreamOfFireCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var offset atomic.Int64
		c, b := startNodeWithClockOffset(t, &offset)
		defer c.stopAll()
		c.propose(1, command.KindTransaction, scheduleBody(t, 10e6))
		before := b.state.Applied()
		offset.Store(int64(time.Hour)) // the leader follows a jump after a minute
		time.Sleep(9900 * time.Millisecond)
		// The leader proposes two ticks per second, which account for 20 of the entries.
		if entries := b.state.Applied() - before; entries > 22 || len(c.appends(1, "orders")) > 0 {
			t.Errorf("%d entries and %d appends before the timer is due", entries, len(c.appends(1, "orders")))
		}
		time.Sleep(200 * time.Millisecond)
		if len(c.appends(1, "orders")) != 1 {
			t.Error("the timer is late")
		}
	})
}

func TestExpiredDocumentsAreRemovedWithoutPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := startNodeWithClockOffset(t, new(atomic.Int64))
		defer c.stopAll()
		var batch command.KV
		for i := range 10 * kv.MaxSweep {
			batch.Ops = append(batch.Ops, kv.Op{Kind: kv.Put, NS: "n", Key: fmt.Sprint(i), Value: []byte("1"), TTL: 1})
		}
		c.propose(1, command.KindKV, batch.Append(nil))
		time.Sleep(2 * expiryInterval)
		if names, err := b.state.DocumentNames(t.Context(), batch.Tenant, 1); len(names) > 0 || err != nil {
			t.Errorf("%v is left: %v", names, err)
		}
	})
}

func TestPurgeDoesNotWaitForExpiredDocuments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := startNodeWithClockOffset(t, new(atomic.Int64))
		defer c.stopAll()
		batch := command.KV{Tenant: record.TenantID{9}, Ops: []kv.Op{
			{Kind: kv.Put, NS: "n", Key: "expired", Value: []byte("1"), TTL: 1},
			{Kind: kv.Put, NS: "n", Key: "live", Value: []byte("1"), Forever: true},
		}}
		c.propose(1, command.KindKV, batch.Append(nil))
		if done, err := b.PurgeTenant(t.Context(), batch.Tenant); !done || err != nil {
			t.Errorf("done %v, %v", done, err)
		}
	})
}
