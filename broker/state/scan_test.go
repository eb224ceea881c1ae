package state_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

func TestLongReadsOfOneTenantLeaveTurnsForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		ctx, cancel := context.WithCancel(t.Context())
		finish := make(chan struct{})
		var started atomic.Int64
		var reads sync.WaitGroup

		for range 40 + runtime.GOMAXPROCS(0) {
			reads.Go(func() {
				_ = n.InTurn(ctx, tenantOne, func() error {
					started.Add(1)
					<-finish
					return nil
				})
			})
		}
		synctest.Wait()

		if err := n.InTurn(t.Context(), record.TenantID{9}, func() error { return nil }); err != nil {
			t.Error(err)
		}

		cancel() // the reads that are still waiting must never run
		close(finish)
		reads.Wait()
		if got, want := started.Load(), int64(max(runtime.GOMAXPROCS(0)/4, 1)); got != want {
			t.Errorf("%d pages ran, want %d", got, want)
		}
	})
}

func TestScanOfEntriesDoesNotBlockApply(t *testing.T) {
	n := newNode(t)
	n.apply(1e15, kvCmd(put("a", "1", 0)))
	applied := n.Applied()
	err := n.ReadEntries(t.Context(), tenantOne, func(entries kv.Reader) error {
		return entries.Scan([]byte{0}, []byte{0xff}, func(_, _ []byte) bool {
			n.apply(1e15, tickCmd()) // this would deadlock if ReadEntries held the read lock
			return false
		})
	})
	if err != nil || n.Applied() != applied+1 {
		t.Errorf("applied %d after %d: %v", n.Applied(), applied, err)
	}
}

func TestScanOfPartitionsWorksInPages(t *testing.T) {
	const partitions = 5000
	n := newNode(t)
	items := make([]item, partitions)
	for i := range items {
		items[i] = item{queue: "q", partition: strconv.Itoa(i), messages: []string{"=1"}}
	}
	n.apply(1e15, pushCmd(new(uint32), 0, items...))

	visited := 0
	err := n.ScanPartitions(t.Context(), tenantOne, 1, 0, func(p *state.Partition) bool {
		visited++
		return p.Name == strconv.Itoa(visited-1)
	})
	if err != nil || visited != partitions {
		t.Errorf("visited %d partitions in order: %v", visited, err)
	}

	visited = 0
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err = n.ScanPartitions(ctx, tenantOne, 1, 0, func(*state.Partition) bool {
		visited++
		cancel()
		return true
	})
	if !errors.Is(err, context.Canceled) || visited == partitions {
		t.Errorf("visited %d partitions after the client had gone: %v", visited, err)
	}
}
