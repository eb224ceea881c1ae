package state

import (
	"context"
	"math"

	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// Consumers returns the groups of a queue, which must exist. Like the Reader, the result is valid
// only inside the Read callback.
func (r *Reader) Consumers(id record.QueueID) *consume.Queue { return r.s.queues[id].consumers }

// LeasedQueue returns the queue of a consumer lease, in any tenant.
func (r *Reader) LeasedQueue(lease consume.LeaseID) (*QueueConfig, bool) {
	return r.QueueByID(r.s.coordinator.QueueOf(lease))
}

// Entries returns a reader of raw pebble entries, which the functions of packages consume and timer
// need.
func (r *Reader) Entries() kv.Reader { return dbReader{s: r.s} }

// Location is a partition with its queue.
type Location struct {
	Queue     *QueueConfig
	Partition Partition
	// Index is the position among the queue's partitions, as package consume numbers them. Like the
	// Reader, an index is valid only inside the Read callback.
	Index int
}

// Locate finds a partition of a tenant by ID.
func (r *Reader) Locate(tenant record.TenantID, id record.PartitionID) (Location, bool) {
	q := r.s.findOwner(tenant, id)
	if q == nil {
		return Location{}, false
	}
	i := q.searchPartition(id)
	return Location{Queue: q.config, Partition: q.partitions[i].Partition, Index: i}, true
}

// SearchPartition returns the index of a queue's first partition with this ID or a higher one. The
// queue must exist. A reader that releases the lock between pages must continue by ID, because
// removing a partition changes the indexes.
func (r *Reader) SearchPartition(id record.QueueID, from record.PartitionID) int {
	return r.s.queues[id].searchPartition(from)
}

// PartitionAt returns a partition of a queue by its index. Both must exist.
func (r *Reader) PartitionAt(id record.QueueID, index int) Partition {
	return r.s.queues[id].partitions[index].Partition
}

// FindMessage returns the offset and the timestamp of a partition's newest message with this
// transaction ID, if the deduplication index still has the ID. Retention may have removed the message.
func (r *Reader) FindMessage(at Location, txID []byte) (dedup.Record, bool, error) {
	q := r.s.queues[at.Queue.ID]
	ids := dedupTx{transaction: &transaction{s: r.s}} // Locate needs no batch
	return q.ids.Locate(ids, at.Partition.ID, txID, r.s.meta.now, q.config.dedupHorizon())
}

// DedupBuckets returns the number of one-hour buckets that a push to the queue searches for each
// transaction ID.
func (r *Reader) DedupBuckets(id record.QueueID) int {
	q := r.s.queues[id]
	return q.ids.Buckets(r.s.meta.now, q.dedupTimes().window)
}

// progressPageSize is how many partitions ScanProgress reads each time it takes the state's lock.
const progressPageSize = 256

// ScanProgress calls fn with the exact position of a group in each partition of a queue, in
// creation order. The partitions are read in pages. Each page waits for the tenant's turn (InTurn),
// and fn is called after the page was read. A group that does not exist has completed nothing.
func (s *State) ScanProgress(
	ctx context.Context, tenant record.TenantID, id record.QueueID, group string,
	fn func(Partition, consume.Progress) error,
) error {
	var page progressPage
	for {
		err := s.InTurn(ctx, tenant, func() error { return page.readNext(s, id, group, math.MaxUint64) })
		for i := 0; i < len(page.positions) && err == nil; i++ {
			err = fn(page.positions[i].partition, page.positions[i].progress)
		}
		if err != nil || len(page.positions) < progressPageSize {
			return err
		}
	}
}

// position is the progress of a group in a partition.
type position struct {
	partition Partition
	progress  consume.Progress
}

// progressPage has the positions of a group in some partitions, and the log at that moment.
type progressPage struct {
	positions []position
	view      segment.View
	next      record.PartitionID // the next page begins at this ID
}

// readNext replaces the page with the next partitions whose ID is below end. Only the last page has
// fewer than progressPageSize partitions.
func (page *progressPage) readNext(s *State, id record.QueueID, group string, end record.PartitionID) error {
	page.positions = page.positions[:0]
	err := s.Read(func(*Reader) error {
		q := s.queues[id]
		if q == nil {
			return nil
		}

		g := q.consumers.Group(group)
		page.view = s.segments.View(id)
		first := q.searchPartition(page.next)
		pageEnd := min(first+progressPageSize, q.searchPartition(end))

		for i := first; i < pageEnd; i++ {
			p := q.partitions[i].Partition
			page.next = p.ID + 1
			progress := consume.Progress{Next: p.Start}
			if g != nil {
				progress = g.Progress(i)
			} else if p.Start < p.Next {
				progress = consume.Progress{Next: p.Start, Head: p.Created, Ready: true}
			}
			if progress.Head != 0 {
				progress.Head = max(progress.Head, q.removed.Below)
			}
			page.positions = append(page.positions, position{partition: p, progress: progress})
		}
		return nil
	})

	for i := 0; i < len(page.positions) && err == nil; i++ {
		err = ResolveProgress(page.view, page.positions[i].partition.ID, &page.positions[i].progress)
	}
	return err
}

// ResolveProgress makes an inexact position exact, by looking up the group's next record in the
// log.
func ResolveProgress(view segment.View, id record.PartitionID, p *consume.Progress) error {
	if !p.Inexact {
		return nil
	}
	h, ok, err := view.First(id, p.Head, p.Next)
	if ok {
		p.Next = max(p.Next, h.Base)
		p.Head = h.TS
		p.Inexact = false
	}
	return err
}
