package consume

import (
	"container/heap"
	"errors"
	"slices"
	"sync/atomic"

	"queen/stages/record"
)

// FromNow stands for the timestamp of the command, as the start of a group or the target of a seek.
const FromNow = record.Micros(-1)

// Subscription holds the settings that are fixed when a group first pops from a queue.
type Subscription struct {
	Name    string
	Created record.Micros // unique among all groups, because a command creates at most one group
	// Start applies to partitions in which the group has no cursor yet. There, the group begins
	// with the first append at or after this timestamp. A seek replaces Start.
	Start      record.Micros
	Conflation bool // only the newest message of a partition is delivered
}

// Group is one consumer group of one queue. A new group has no cursors, however many partitions
// there are.
type Group struct {
	Subscription
	// Turn orders the queues for pops by namespace or task: the group with the lowest Turn has
	// waited longest. Readers of the state set Turn. It is local to a node and is not stored, so no
	// command may depend on it.
	Turn atomic.Uint64

	queue *Queue
	// Pops visit the partitions in rounds. A round covers only the partitions that existed when the
	// round began, so that new partitions cannot starve old partitions.
	position, roundEnd int
	// The partitions with an index below wakeBelow may still have a delay from before the Rules
	// changed (see delays.go).
	wakeBelow int
	// lastProgress is for monitoring only. It is not stored and differs between nodes, so no result
	// may depend on it.
	lastProgress record.Micros

	// activeUntil is the time on the TTL clock until which the group counts as used (see idle.go).
	// It is 0 if the groups of the queue never expire.
	activeUntil record.Micros
	missed      Missed

	cursors   map[record.PartitionID]*cursor
	unclaimed bitset     // partitions that have records for the group, but no cursor
	backlog   cursorHeap // cursors that have records left to complete, oldest record first
	ready     bitset     // partitions that have records for the group and are neither leased nor delayed
	leased    bitset     // partitions of the cursors in expiries
	expiries  deadlines  // leased cursors
	delays    deadlines  // delayed cursors
}

// cursor is the position of a group in a partition.
type cursor struct {
	cursorState
	group                     *Group
	partitionID               record.PartitionID
	backlogSlot, deadlineSlot int32
}

// cursorState is the stored part of a cursor.
//
// A cursor whose head is 0 is at the end of its partition, whatever next says. Such a cursor is not
// updated for a record that is addressed to another group, because a bulk replay would otherwise
// write the cursors of all groups for each record.
type cursorState struct {
	next int64         // lowest offset that is not completed; retention may have removed that record
	head record.Micros // timestamp of that record; 0 if and only if the record is not pushed yet
	// attempts counts the deliveries of the record at next. A message must not be blamed for the
	// failures of an earlier message in its batch. So all deliveries from before the cursor reached
	// the record count as one attempt.
	attempts int32
	failures int32 // how often one message has failed; the field failed has its offset
	failed   int64
	wakeAt   record.Micros // on the log clock; 0 unless the partition is delayed
	lease    lease
	nack     nack

	// failedAt is when the message at the offset failed has last failed, on the log clock. It is 0
	// if the queue had no RetryDelay then (retry_delay.go).
	failedAt record.Micros
	// The messages below the offset suspectEnd are delivered alone (delivery_limit.go).
	suspectEnd int64
}

// lease is the last delivery from a partition. The fields are kept after the lease has ended.
type lease struct {
	id        LeaseID
	from, end int64         // offsets; end is exclusive
	deadline  record.Micros // on the TTL clock; 0 once the lease was ended
	kind      leaseKind
}

// nack records the last call that ended a lease by reporting a message as not completed. If the
// client repeats that call, the repeat has no further effect.
type nack struct {
	lease LeaseID
	from  int64 // lowest offset that the call did not complete
	next  int64 // cursorState.next after the call
}

func (q *Queue) addGroup(s Subscription, now record.Micros) *Group {
	g := &Group{Subscription: s, queue: q, lastProgress: now, cursors: make(map[record.PartitionID]*cursor)}
	g.backlog.key = func(c *cursor) record.Micros { return c.head }
	g.backlog.slot = func(c *cursor) *int32 { return &c.backlogSlot }
	g.expiries = newDeadlines(&q.coordinator.expiries, func(c *cursor) record.Micros { return c.lease.deadline })
	g.delays = newDeadlines(&q.coordinator.delays, func(c *cursor) record.Micros { return c.wakeAt })
	i, _ := q.searchGroup(s.Name)
	q.groups = slices.Insert(q.groups, i, g)
	return g
}

// findUnclaimed marks all partitions that have records for the group. The group must have no
// cursors. A million partitions take about a millisecond.
func (g *Group) findUnclaimed() {
	g.unclaimed = atLeast(g.queue.source.LastAppends(), max(g.Start, 1))
	g.ready = bitset{words: slices.Clone(g.unclaimed.words), count: g.unclaimed.count}
	if g.ready.count > 0 {
		g.queue.source.NotifyAllReady(g.Name)
	}
}

func (g *Group) markUnclaimed(partition int) {
	g.unclaimed.set(partition, true)
	g.setReady(partition, true)
}

func (g *Group) setReady(partition int, ready bool) {
	if ready && !g.ready.has(partition) {
		g.queue.source.NotifyReady(g.Name, partition)
	}
	g.ready.set(partition, ready)
}

// findCursor returns the cursor of a partition, or nil.
func (g *Group) findCursor(partition int) *cursor {
	return g.cursors[g.queue.source.PartitionID(partition)]
}

// cursorAt returns the cursor of a partition. If there is no cursor yet, cursorAt creates an empty
// one, which the caller must update.
func (g *Group) cursorAt(partition int) *cursor {
	c := g.findCursor(partition)
	if c == nil {
		c = &cursor{group: g, partitionID: g.queue.source.PartitionID(partition)}
		g.cursors[c.partitionID] = c
		g.unclaimed.set(partition, false)
	}
	return c
}

// partitionIndex returns the current index of the cursor's partition.
func (c *cursor) partitionIndex() int {
	index, _ := c.group.queue.source.PartitionIndex(c.partitionID)
	return index
}

// update replaces the state of a cursor, in memory and in the store.
func (c *cursor) update(tx Tx, next cursorState) error {
	wasLeased := c.lease.deadline != 0
	c.set(next)
	g := c.group
	if wasLeased && next.lease.deadline == 0 {
		p := g.queue.source.PartitionAt(c.partitionIndex())
		// The group was in use for as long as it held the lease.
		if err := errors.Join(g.KeepAlive(tx, 0), g.countMissedInLease(tx, p, &next)); err != nil {
			return err
		}
	}
	return tx.Set(g.cursorKey(c.partitionID), next.append(nil))
}

// set replaces the state of a cursor and updates all indexes.
func (c *cursor) set(next cursorState) {
	g := c.group
	co := g.queue.coordinator
	if c.head != 0 {
		heap.Remove(&g.backlog, int(c.backlogSlot))
	}
	if c.lease.deadline != 0 {
		g.expiries.remove(c)
		co.removeFromLease(c)
	} else if c.wakeAt != 0 {
		g.delays.remove(c)
	}

	c.cursorState = next
	if c.head != 0 {
		heap.Push(&g.backlog, c)
	}
	if c.lease.deadline != 0 {
		g.expiries.add(c)
		co.leases[c.lease.id] = append(co.leases[c.lease.id], c)
	} else if c.wakeAt != 0 {
		g.delays.add(c)
	}
	index := c.partitionIndex()
	g.leased.set(index, c.lease.deadline != 0)
	g.setReady(index, c.head != 0 && c.lease.deadline == 0 && c.wakeAt == 0)
}

// isDropped reports whether a seek or a delete has dropped the cursor from its group.
func (c *cursor) isDropped() bool { return c.group.cursors[c.partitionID] != c }

func (c *cursor) endDelay(tx Tx) error {
	next := c.cursorState
	next.wakeAt = 0
	return c.update(tx, next)
}

// locate moves s to the first record of a partition whose timestamp is at least from and whose
// offset is at least low. If there is no such record, s moves to the end of the partition.
func (q *Queue) locate(tx Tx, s *cursorState, p Partition, from record.Micros, low int64) error {
	// Never search below Start. Some nodes can still find removed records there, and others cannot.
	low = max(low, p.Start)
	s.next = p.Next
	s.head = 0
	if low >= p.Next || from > p.Last {
		return nil
	}
	h, ok, err := tx.First(q.id, p.ID, from, low)
	if ok {
		s.next = max(h.Base, low)
		s.head = h.TS
	}
	return err
}

// advance moves s forward to an offset.
func (g *Group) advance(tx Tx, s *cursorState, p Partition, offset int64) error {
	if s.head == p.Last && offset < p.Next { // still within the last append
		s.next = offset
		return nil
	}
	return g.locate(tx, s, p, s.head, offset)
}

// Seek moves the group to a timestamp, or to FromNow, in all partitions. It ends all leases.
func (g *Group) Seek(tx Tx, to record.Micros) error {
	if err := g.deleteCursors(tx); err != nil {
		return err
	}
	g.Start = resolveStart(tx, to)
	g.lastProgress = tx.Now()
	g.findUnclaimed()
	return errors.Join(g.KeepAlive(tx, 0), g.save(tx))
}

// SeekPartition is like Seek, for one partition. A timestamp in the future means the end of the
// partition.
func (g *Group) SeekPartition(tx Tx, id record.PartitionID, to record.Micros) error {
	index, _ := g.queue.source.PartitionIndex(id)
	var next cursorState
	if err := g.locate(tx, &next, g.queue.source.PartitionAt(index), resolveStart(tx, to), 0); err != nil {
		return err
	}
	g.lastProgress = tx.Now()
	return errors.Join(g.KeepAlive(tx, 0), g.cursorAt(index).update(tx, next))
}

func resolveStart(tx Tx, start record.Micros) record.Micros {
	if start == FromNow {
		return tx.Now()
	}
	return start
}

// Delete removes the group and ends its leases. The group's dead letters stay.
func (g *Group) Delete(tx Tx) error {
	if err := g.deleteCursors(tx); err != nil {
		return err
	}
	g.queue.groups = slices.DeleteFunc(g.queue.groups, func(other *Group) bool { return other == g })
	return tx.Delete(g.key())
}

// deleteCursors removes all cursors of the group. It discards each index as a whole, so the cost
// does not depend on the number of cursors.
func (g *Group) deleteCursors(tx Tx) error {
	stored := len(g.cursors) > 0
	co := g.queue.coordinator
	if len(g.expiries.cursors) > 0 {
		co.dropped = append(co.dropped, g.expiries.cursors)
	}

	g.expiries.clear()
	g.delays.clear()
	g.setWakeBelow(0)
	g.backlog.cursors = nil
	g.cursors = make(map[record.PartitionID]*cursor)
	g.leased = bitset{}
	g.unclaimed = bitset{}
	g.ready = bitset{}

	if !stored {
		return nil
	}
	return tx.DeleteRange(g.cursorKey(0), g.cursorKey(^record.PartitionID(0)))
}

func (g *Group) save(tx Tx) error { return tx.Set(g.key(), g.append(nil)) }

// noteCompleted counts messages that the group has completed or given up.
func (g *Group) noteCompleted(tx Tx, messages int64) {
	g.queue.consumed += messages
	if messages > 0 {
		g.lastProgress = tx.Now()
	}
}

// LastProgress returns when the group last completed a message, or else was created, moved by a
// seek, or loaded by this process.
func (g *Group) LastProgress() record.Micros { return g.lastProgress }

// HasBacklog reports whether the group has records that it has not completed. Retention may have
// removed those records.
func (g *Group) HasBacklog() bool { return g.backlog.Len() > 0 || g.unclaimed.count > 0 }

// NumCursors returns the number of partitions for which the group has a cursor.
func (g *Group) NumCursors() int { return len(g.cursors) }

// NumReady returns the number of partitions that a pop would try to claim.
func (g *Group) NumReady() int { return g.ready.count }

// IsReady reports whether a pop would try to claim a partition.
func (g *Group) IsReady(partition int) bool { return g.ready.has(partition) }

// Progress is the position of a group in a partition.
type Progress struct {
	Next int64         // lowest offset that exists and is not completed
	Head record.Micros // at or before the timestamp of the record at Next; 0 if that record is not pushed yet
	// Inexact means that the group starts somewhere within the partition and has no cursor yet.
	// Next may then be too low. The true offset is the offset of the first append at or after Head.
	Inexact bool
	Ready   bool // neither leased nor delayed, and Head is not 0
	// StalledSince is the time since which the group has left messages of the partition waiting,
	// and has completed no message in any partition. A delayed message begins to wait when it
	// becomes due, so the time may be in the future. A message does not wait while it is leased for
	// the first time. StalledSince is 0 if no message waits.
	StalledSince record.Micros

	// These fields describe the last delivery. Its lease may have ended.
	Lease               LeaseID
	LeaseFrom, LeaseEnd int64         // offsets; the end is exclusive
	Deadline            record.Micros // on the TTL clock; 0 if the lease was ended
}

// Leased returns the number of messages that are leased and not completed.
func (p Progress) Leased() int64 {
	if p.Deadline == 0 {
		return 0
	}
	return max(p.LeaseEnd-p.Next, 0)
}

// EarlierStall returns the earlier of p.StalledSince and since. Either may be 0, which means none.
func (p Progress) EarlierStall(since record.Micros) record.Micros {
	if since == 0 || p.StalledSince == 0 {
		return max(since, p.StalledSince)
	}
	return min(since, p.StalledSince)
}

// Progress returns the position of the group in a partition.
func (g *Group) Progress(partition int) Progress {
	p := g.queue.source.PartitionAt(partition)
	out := Progress{Next: p.Next}
	c := g.findCursor(partition)
	if c != nil {
		out = Progress{
			Next:      max(c.next, p.Start),
			Head:      c.head,
			Lease:     c.lease.id,
			LeaseFrom: c.lease.from,
			LeaseEnd:  c.lease.end,
			Deadline:  c.lease.deadline,
		}
	} else if g.unclaimed.has(partition) {
		out = Progress{Next: p.Start, Head: max(g.Start, p.Created), Inexact: g.Start > p.Created}
	}

	if out.Head == 0 || out.Next == p.Next { // no records are left, possibly because retention has removed them
		out.Next = p.Next
		out.Head = 0
		out.Inexact = false
	}

	out.Ready = out.Head != 0 && g.ready.has(partition)
	isDelivered := c != nil && c.lease.deadline != 0 && c.lease.kind != leaseExhausted
	inFirstDelivery := isDelivered && c.attempts <= 1 && c.lease.end == p.Next
	if out.Head != 0 && !inFirstDelivery {
		rules := g.queue.source.Rules()
		out.StalledSince = max(g.lastProgress, out.Head+rules.Delay)
		if rules.Quiet > 0 {
			out.StalledSince = max(out.StalledSince, p.Last+rules.Quiet)
		}
		if c != nil { // even if retention has removed the failed message, the partition stays delayed
			out.StalledSince = max(out.StalledSince, c.retryAt(rules, c.next))
		}
	}
	return out
}
