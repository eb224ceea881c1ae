package consume

import (
	"testing"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// countingQueue is a Source and a Tx whose partitions have one record each. It counts the calls
// that concern one partition or one entry.
type countingQueue struct {
	Tx
	last  []record.Micros
	now   record.Micros
	calls int
}

func (q *countingQueue) Rules() Rules                 { return Rules{LeaseTime: 1000} }
func (q *countingQueue) NumPartitions() int           { return len(q.last) }
func (q *countingQueue) LastAppends() []record.Micros { return q.last }
func (q *countingQueue) GivenUp() retention.GivenUp   { return nil }
func (q *countingQueue) NotifyReady(string, int)      { q.calls++ }
func (q *countingQueue) NotifyAllReady(string)        { q.calls++ }
func (q *countingQueue) Now() record.Micros           { return q.now }
func (q *countingQueue) TTLNow() record.Micros        { return q.now }

func (q *countingQueue) Set(_, _ []byte) error         { q.calls++; return nil }
func (q *countingQueue) Delete([]byte) error           { q.calls++; return nil }
func (q *countingQueue) DeleteRange(_, _ []byte) error { q.calls++; return nil }

func (q *countingQueue) PartitionIndex(id record.PartitionID) (int, bool) { return int(id), true }

func (q *countingQueue) PartitionID(i int) record.PartitionID { return record.PartitionID(i) }

func (q *countingQueue) PartitionAt(i int) Partition {
	q.calls++
	return Partition{ID: record.PartitionID(i), Created: q.last[i], Last: q.last[i], Next: 1}
}

func (q *countingQueue) First(
	_ record.QueueID, p record.PartitionID, _ record.Micros, _ int64,
) (record.Header, bool, error) {
	return record.Header{TS: q.last[p], Count: 1}, true, nil
}

func TestGroupCommandsDoNotVisitPartitionsOrCursors(t *testing.T) {
	const partitions = 100 * MaxPartitions
	source := &countingQueue{now: 2 * partitions}
	for i := range partitions {
		source.last = append(source.last, record.Micros(i+1))
	}
	co := NewCoordinator()
	q := co.NewQueue(1, [16]byte{}, source)

	requireCheap := func(what string, change func() error) {
		t.Helper()
		source.now++
		source.calls = 0
		if err := change(); err != nil || source.calls > 3 {
			t.Fatalf("%s: %d calls, %v", what, source.calls, err)
		}
	}

	leaseAll := func(name string, round byte) *Group {
		pop := &Pop{Group: name, Batch: MaxBatch, Partitions: MaxPartitions}
		var g *Group
		requireCheap("create", func() (err error) {
			g, err = q.Subscribe(source, pop)
			return err
		})

		for i := byte(0); g.NumReady() > 0; i++ {
			pop.Lease = LeaseID{round, i}
			if claims, err := g.Pop(source, pop); err != nil || len(claims) == 0 {
				t.Fatalf("pop: %d claims, %v", len(claims), err)
			}
		}
		return g
	}

	g := leaseAll("g", 1)
	other := leaseAll("other", 2)

	requireCheap("seek", func() error { return g.Seek(source, partitions-99) })
	if g.NumReady() != 100 || !g.IsReady(partitions-100) || co.IsLive(source, [16]byte{}, LeaseID{1, 0}) {
		t.Errorf("after the seek, %d partitions are ready, or a lease is still live", g.NumReady())
	}

	// Reuse the lease IDs from before the seek. These pops must not get the dropped cursors.
	leaseAll("g", 1)
	requireCheap("delete", func() error { return g.Delete(source) })

	// Let the other group's leases expire. Afterwards, the coordinator must hold no lease of either
	// group.
	source.now += 2000
	for co.HasExpired(source.now, source.now) {
		if err := co.Expire(source); err != nil {
			t.Fatal(err)
		}
	}
	if other.NumReady() != partitions || g.NumReady() != 0 || len(co.leases) != 0 {
		t.Errorf("%d and %d partitions are ready, %d leases are left", other.NumReady(), g.NumReady(), len(co.leases))
	}
}
