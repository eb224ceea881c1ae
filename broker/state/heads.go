package state

import (
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/segment"
	"queen/stages/record"
)

// headTracker knows which heads the next flush must write. A head is a partition's range of offsets
// and its last timestamp, and is stored in the partition entry. Only a flush writes changed heads,
// so memory is often ahead of pebble.
//
// A flush copies the heads (take), and writes the copies while Apply continues (writeHeads).
// Invariants:
//   - A queue's heads and its heads marker are written in one batch.
//   - A copy never brings back a queue or a partition that Apply has removed in between.
//
// The methods and commitEntry need the State's write lock. take and writeHeads need State.flushMu.
type headTracker struct {
	dirty []*queue // queues whose heads the next flush must write

	mu     sync.Mutex              // always the last lock to be taken; guards purged and partition.removed
	purged map[record.QueueID]bool // queues that were purged since the last take
}

// advance moves the head of a partition. The next flush writes the partition entry.
func (ht *headTracker) advance(q *queue, p *partition, next int64, ts record.Micros) {
	q.pushed += next - p.Next
	p.Next = next
	p.Last = ts
	q.lastAppends[q.searchPartition(p.ID)] = ts
	ht.markPartitionDirty(q, p)
}

// markPartitionDirty marks the partition entry of a partition as out of date.
func (ht *headTracker) markPartitionDirty(q *queue, p *partition) {
	if p.dirty {
		return
	}
	p.dirty = true
	q.dirty = append(q.dirty, p)
	ht.markQueueDirty(q)
}

// markQueueDirty makes the next flush write the queue's changed partition entries and its
// headsMarker.
func (ht *headTracker) markQueueDirty(q *queue) {
	if !q.inDirtyList {
		q.inDirtyList = true
		ht.dirty = append(ht.dirty, q)
	}
}

// advanceStart moves the start offset of a partition past an append that was removed or that
// readers may no longer see.
//
// Startup repeats these calls for the heads that were not flushed, and no longer knows which command
// has removed an append. So whether the append's event time counts depends only on stored entries.
func (ht *headTracker) advanceStart(q *queue, p *partition, h segment.TimedHeader) {
	next := h.Base + int64(h.Count)
	if next <= p.Start {
		return
	}

	isTimed := q.removed.TimedFrom != 0 && h.TS >= q.removed.TimedFrom
	switch {
	case p.HasRemovedTime:
		p.RemovedTime = max(p.RemovedTime, h.MaxTime)
	case isTimed && h.Base == 0:
		p.RemovedTime = h.MaxTime
		p.HasRemovedTime = true
	}
	p.Start = next
	ht.markPartitionDirty(q, p)
}

// advanceStartsToEnd moves the start offset of each partition of a hidden queue to the partition's
// end, because a deleted queue has no consumers.
func (ht *headTracker) advanceStartsToEnd(q *queue) {
	for _, p := range q.partitions {
		if p.Start != p.Next || p.HasRemovedTime {
			p.Start = p.Next
			p.RemovedTime = 0
			p.HasRemovedTime = false
			ht.markPartitionDirty(q, p)
		}
	}
}

// forget keeps all flushes, including a running one, from writing the heads of a purged queue.
func (ht *headTracker) forget(q *queue) {
	ht.dirty = slices.DeleteFunc(ht.dirty, func(x *queue) bool { return x == q })

	ht.mu.Lock()
	defer ht.mu.Unlock()
	ht.purged[q.config.ID] = true
}

// commitEntry commits a raft entry's batch, which deletes the entries of the removed partitions.
//
// A concurrent flush may hold copies of those partitions, and must not write them back. Nor may the
// flush skip them before this batch is committed: a crash could then leave outdated entries behind
// a new heads marker. So marking and committing are one step for writeHeads.
func commitEntry(ht *headTracker, batch *pebble.Batch, removed []*partition) error {
	if len(removed) > 0 {
		ht.mu.Lock()
		defer ht.mu.Unlock()
		for _, p := range removed {
			p.removed = true
		}
	}
	return batch.Commit(pebble.NoSync)
}

// queueHeads holds copies of a queue's partition entries (its heads) that changed since the last
// flush. marker says how much of the queue's log the copies include.
type queueHeads struct {
	queue     record.QueueID
	marker    headsMarker
	heads     []Partition
	originals []*partition // what each head is a copy of
}

// take returns the heads that changed since the last flush and marks them clean.
func (ht *headTracker) take() []queueHeads {
	taken := make([]queueHeads, 0, len(ht.dirty))
	for _, q := range ht.dirty {
		t := queueHeads{
			queue:     q.config.ID,
			marker:    headsMarker{below: q.tail, removed: q.removed.Below},
			heads:     make([]Partition, len(q.dirty)),
			originals: q.dirty,
		}
		for i, p := range q.dirty {
			t.heads[i] = p.Partition
			p.dirty = false
		}
		q.heads = t.marker
		q.dirty = nil
		q.inDirtyList = false
		taken = append(taken, t)
	}
	ht.dirty = nil

	ht.mu.Lock()
	defer ht.mu.Unlock()
	clear(ht.purged)
	return taken
}

// writeHeads writes the partition entries and their heads markers in one batch.
func writeHeads(ht *headTracker, db *database, taken []queueHeads) error {
	if len(taken) == 0 {
		return nil
	}

	batch := db.NewBatch()
	defer batch.Close()
	// Hold the lock until the commit. A concurrent purgeQueue then runs after the commit, and
	// deletes the entries that this batch wrote.
	ht.mu.Lock()
	defer ht.mu.Unlock()

	for _, t := range taken {
		if ht.purged[t.queue] {
			continue
		}
		for i := range t.heads {
			if t.originals[i].removed {
				continue
			}
			if err := batch.Set(partitionKey(t.queue, t.heads[i].ID), t.heads[i].append(nil), nil); err != nil {
				return err
			}
		}
		if err := batch.Set(queueKey(tableHeads, t.queue), t.marker.append(), nil); err != nil {
			return err
		}
	}
	return batch.Commit(pebble.NoSync)
}
