// Package consume has the rules of consumer groups: cursors, leases, acks, retries and dead letters
// (docs/consumers.md). The package is part of the state machine, so it is deterministic. It reaches
// the log, the store and the clocks only through Source and Tx.
//
// Invariants:
//   - A cursor (the position of a group in a partition) has at most one lease, so a group receives
//     a partition in offset order.
//   - A cursor only moves forward, except by a seek.
//   - Every change to a group or cursor is stored with the raft entry that makes it. The indexes in
//     memory are derived from what is stored, so a restarted node leases the same messages as its
//     peers.
//   - This package never adds records to the log, and never removes any.
//   - A request that cannot be granted gets a result that says so. An error means that the storage
//     has failed.
//
// Read group.go for the data, then pop.go and ack.go. retry_delay.go and delivery_limit.go slow
// down and limit repeated deliveries. address.go has the records that only one group gets, and
// encoding.go has the storage format.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package consume

import (
	"cmp"
	"errors"
	"slices"

	"queen/broker/segment"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// DefaultGroup is the group of the consumers that name no group. This group starts at the beginning
// of a queue.
const DefaultGroup = "__QUEUE_MODE__"

// MaxGroups limits the groups of a queue. Each group adds a step to every push.
const MaxGroups = 1024

// LeaseID identifies the lease of one pop, which may cover several partitions. Zero means none.
type LeaseID [16]byte

// Partition describes which records a partition currently has.
type Partition struct {
	ID      record.PartitionID
	Name    string
	Created record.Micros
	Next    int64         // offset of the next record: the high watermark
	Start   int64         // lowest offset that still exists
	Last    record.Micros // timestamp of the last append; 0 means never written

	// If HasRemovedTime is set, no record below Start had an event time after RemovedTime (package eventtime).
	// It is not set if Start is 0, if an earlier build has removed a record, or if the queue is deleted.
	RemovedTime    int64
	HasRemovedTime bool

	Gaps record.Gaps // all below Start
}

// Rules are the options of a queue that concern its consumers.
type Rules struct {
	LeaseTime  record.Micros
	RetryLimit int64         // how often a failed message is delivered again
	DeadLetter bool          // keep a copy of a message that is given up
	Delay      record.Micros // how old a message must be before it is delivered
	Quiet      record.Micros // how long a partition must have had no push before it delivers

	RetryDelay    record.Micros // how long a message waits after its first failure
	RetryDelayMax record.Micros // if above RetryDelay, each further failure doubles the wait, up to this
	DeliveryLimit int64         // how often a message is delivered before it is given up; 0 means no limit

	GroupIdle record.Micros // how long a group may be unused before it is deleted; 0 means for ever
}

// Source is a queue as its consumers see it. Partitions are numbered from 0, in creation order. The
// index of a partition changes when an older partition is removed (partitions.go).
type Source interface {
	Rules() Rules
	NumPartitions() int
	PartitionAt(index int) Partition
	PartitionID(index int) record.PartitionID
	PartitionIndex(id record.PartitionID) (index int, ok bool)
	// LastAppends returns Partition.Last of all partitions. The caller must not modify the slice.
	LastAppends() []record.Micros
	// GivenUp returns the appends that must not be read (given_up.go).
	GivenUp() retention.GivenUp
	// NotifyReady is called when a group becomes able to pop from a partition.
	NotifyReady(group string, partition int)
	// NotifyAllReady is like NotifyReady, for any number of partitions.
	NotifyAllReady(group string)
}

// Record is a copy of a record as stored. An encrypted payload stays encrypted.
type Record struct {
	TS    record.Micros
	Flags uint32 // the record.Header flags of the append that held the record
	Data  []byte // this one record, encoded as in docs/internals/formats.md section 3
}

// ErrReadLimit means that the current raft entry has reached its limit on reading record bodies.
var ErrReadLimit = errors.New("read limit of a raft entry reached")

// Tx is the state during one command.
type Tx interface {
	kv.Tx
	DeleteRange(lower, upper []byte) error
	// Now is the timestamp of the command. Leases use TTLNow instead, a clock that ignores jumps of
	// the wall clock.
	Now() record.Micros
	TTLNow() record.Micros
	// First finds the oldest append of a partition that meets two conditions: its timestamp is at
	// least from, and it has a record whose offset is at least low.
	First(q record.QueueID, p record.PartitionID, from record.Micros, low int64) (record.Header, bool, error)
	// Log returns the log of a queue. The caller must ignore appends below Partition.Start.
	Log(q record.QueueID) (segment.View, error)
	// Record returns the record at an offset. The record must exist, and its timestamp must be at
	// least from. The call may fail with ErrReadLimit.
	Record(q record.QueueID, p record.PartitionID, from record.Micros, offset int64) (Record, error)
	// StartsAtErasure reports whether a queue has removed nothing after the cutoff of its latest erasure.
	StartsAtErasure(q record.QueueID) (bool, error)
}

// Coordinator holds the state that all queues share: the leases by ID, and the deadlines.
type Coordinator struct {
	leases   map[LeaseID][]*cursor // may include dropped cursors
	expiries deadlineHeap          // leased cursors, by deadline
	delays   deadlineHeap          // delayed cursors, by wake time

	// dropped has the cursors that were leased when a seek or a delete dropped them. Expire removes
	// them from the leases map, a few at a time. Until then they are in no other index, and have no
	// effect on any result.
	dropped [][]*cursor
	waking  map[*Group]bool // the groups for which Wake still has delays to end
}

// NewCoordinator returns a Coordinator without queues.
func NewCoordinator() *Coordinator {
	return &Coordinator{leases: make(map[LeaseID][]*cursor), waking: make(map[*Group]bool)}
}

// maxExpiries is how many leases, and how many delays, one call of Expire may end.
const maxExpiries = 512

// HasExpired reports whether Expire has anything to do.
func (co *Coordinator) HasExpired(now, ttlNow record.Micros) bool {
	return co.expiries.due(ttlNow) != nil || co.delays.due(now) != nil || len(co.dropped) > 0
}

// Expire ends the leases and delays that are over. An expired lease does not count as a failure.
func (co *Coordinator) Expire(tx Tx) error {
	co.forgetDropped()
	for range maxExpiries {
		c := co.expiries.due(tx.TTLNow())
		if c == nil {
			break
		}
		next := c.cursorState
		next.expireLease(c.group.queue.source.Rules())
		if err := c.update(tx, next); err != nil {
			return err
		}
	}

	for range maxExpiries {
		c := co.delays.due(tx.Now())
		if c == nil {
			break
		}
		if err := c.endDelay(tx); err != nil {
			return err
		}
	}
	return nil
}

// forgetDropped takes up to maxExpiries dropped cursors out of their leases.
func (co *Coordinator) forgetDropped() {
	for n := 0; n < maxExpiries && len(co.dropped) > 0; n++ {
		cursors := co.dropped[0]
		co.removeFromLease(cursors[0])
		co.dropped[0] = cursors[1:]
		if len(cursors) == 1 {
			co.dropped[0] = nil
			co.dropped = co.dropped[1:]
		}
	}
}

func (co *Coordinator) removeFromLease(c *cursor) {
	id := c.lease.id
	co.leases[id] = slices.DeleteFunc(co.leases[id], func(other *cursor) bool { return other == c })
	if len(co.leases[id]) == 0 {
		delete(co.leases, id)
	}
}

// liveLeases returns the cursors that a tenant holds under a lease.
func (co *Coordinator) liveLeases(tenant record.TenantID, id LeaseID, ttlNow record.Micros) (held []*cursor) {
	for _, c := range co.leases[id] {
		if c.group.queue.tenant == tenant && c.lease.deadline > ttlNow && !c.isDropped() {
			held = append(held, c)
		}
	}
	return held
}

// IsLive reports whether a lease of this tenant still covers a partition.
func (co *Coordinator) IsLive(tx Tx, tenant record.TenantID, id LeaseID) bool {
	return len(co.liveLeases(tenant, id, tx.TTLNow())) > 0
}

// QueueOf returns the queue whose partitions a lease covers, or 0.
func (co *Coordinator) QueueOf(id LeaseID) record.QueueID {
	if len(co.leases[id]) == 0 {
		return 0
	}
	return co.leases[id][0].group.queue.id
}

// Extension is the result of Extend.
type Extension struct {
	Partitions int           // 0: the lease is unknown or over
	Expires    record.Micros // earliest deadline, estimated on the log clock
}

// Extend makes a lease last for at least the given duration from now.
func (co *Coordinator) Extend(
	tx Tx, tenant record.TenantID, id LeaseID, duration record.Micros,
) (out Extension, err error) {
	for _, c := range co.liveLeases(tenant, id, tx.TTLNow()) {
		next := c.cursorState
		next.lease.deadline = max(next.lease.deadline, tx.TTLNow()+duration)
		if err := c.update(tx, next); err != nil {
			return out, err
		}
		expires := tx.Now() + next.lease.deadline - tx.TTLNow()
		out.Expires = min(cmp.Or(out.Expires, expires), expires)
		out.Partitions++
	}
	return out, nil
}

// Release ends a lease whose messages did not reach the consumer. The pop then does not count as a
// delivery attempt.
func (co *Coordinator) Release(tx Tx, tenant record.TenantID, id LeaseID) error {
	for _, c := range co.liveLeases(tenant, id, tx.TTLNow()) {
		next := c.cursorState
		next.releaseLease()
		if err := c.update(tx, next); err != nil {
			return err
		}
	}
	return nil
}

// Queue holds the groups of one queue. Methods without a Tx only read.
type Queue struct {
	coordinator *Coordinator
	id          record.QueueID
	tenant      record.TenantID
	source      Source
	groups      []*Group // sorted by name
	deadLetters int64
	consumed    int64 // returned by Consumed; kept only in memory

	addressed    map[record.PartitionID]addressSummary // the partitions with addressed records (address.go)
	addressBytes int64                                 // sum of the summaries' bytes

	lastMissed record.Micros // returned by LastMissed; kept only in memory

	letterCounts map[record.PartitionID]int64 // number of dead letters; Load counts them
	withLetters  bitset                       // the partitions in letterCounts
}

// NewQueue returns the consumer state of a queue that has no groups yet.
func (co *Coordinator) NewQueue(id record.QueueID, tenant record.TenantID, source Source) *Queue {
	return &Queue{coordinator: co, id: id, tenant: tenant, source: source}
}

// Groups returns the groups, sorted by name. The caller must not modify the slice.
func (q *Queue) Groups() []*Group { return q.groups }

// Consumed returns how many messages all groups together have acknowledged since this process
// loaded the queue.
func (q *Queue) Consumed() int64 { return q.consumed }

// Group returns a group by name, or nil.
func (q *Queue) Group(name string) *Group {
	if i, ok := q.searchGroup(name); ok {
		return q.groups[i]
	}
	return nil
}

func (q *Queue) searchGroup(name string) (int, bool) {
	return slices.BinarySearchFunc(q.groups, name, func(g *Group, name string) int { return cmp.Compare(g.Name, name) })
}

// Appended tells the groups that the current command has added records to a partition, starting at
// offset base. If addressee is not empty, the command has added one record, which is only for the
// group with that name.
func (q *Queue) Appended(tx Tx, id record.PartitionID, base int64, addressee string) error {
	if addressee != "" {
		if err := q.addAddress(tx, address{partition: id, offset: base, group: addressee}); err != nil {
			return err
		}
	}

	index, _ := q.source.PartitionIndex(id)
	now := tx.Now()
	for _, g := range q.groups {
		var err error
		receives := addressee == "" || addressee == g.Name
		switch c := g.findCursor(index); {
		case c != nil && c.head == 0 && receives: // the group had caught up
			next := c.cursorState
			next.next = base
			next.head = now
			err = c.update(tx, next)
		case c != nil, now < g.Start, g.unclaimed.has(index):
		case !receives: // without a cursor, a restarted node would take the partition for unclaimed
			err = g.cursorAt(index).update(tx, cursorState{next: base + 1})
		case q.source.PartitionAt(index).Created == now:
			g.markUnclaimed(index)
		// The group's first records in this partition have just arrived. Creating the cursor now
		// saves a search for them later.
		default:
			err = g.cursorAt(index).update(tx, cursorState{next: base, head: now})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Backlog is the oldest record of a queue that some group has not completed.
type Backlog struct {
	Group     string
	Partition int           // index in the Source
	Since     record.Micros // at or before the timestamp of the record
}

// OldestBacklog returns the oldest record that some group has not completed. Retention of completed
// records stops there. ok is false if every group has completed everything.
func (q *Queue) OldestBacklog() (oldest Backlog, ok bool) {
	for _, g := range q.groups {
		b, found := g.OldestBacklog()
		if found && (!ok || b.Since < oldest.Since) {
			oldest = b
			ok = true
		}
	}
	return oldest, ok
}

// OldestBacklog returns the oldest record that the group has not completed. ok is false if there is none.
func (g *Group) OldestBacklog() (oldest Backlog, ok bool) {
	consider := func(partition int, since record.Micros) {
		if !ok || since < oldest.Since {
			oldest = Backlog{Group: g.Name, Partition: partition, Since: since}
			ok = true
		}
	}

	if len(g.backlog.cursors) > 0 {
		c := g.backlog.cursors[0]
		consider(c.partitionIndex(), c.head)
	}
	if i := g.unclaimed.next(0); i >= 0 { // later partitions were created later
		consider(i, max(g.Start, g.queue.source.PartitionAt(i).Created))
	}
	return oldest, ok
}

// Drop removes all groups, addresses and dead letters of a queue that is being deleted.
func (q *Queue) Drop(tx Tx) error {
	if err := q.dropAddresses(tx); err != nil {
		return err
	}
	for len(q.groups) > 0 {
		if err := q.groups[0].Delete(tx); err != nil {
			return err
		}
	}

	if q.deadLetters == 0 {
		return nil
	}
	for _, table := range []byte{tableDeadLetter, tableDeadRecord} {
		if err := tx.DeleteRange(queueKey(table, q.id), queueKey(table, q.id+1)); err != nil {
			return err
		}
	}

	q.letterCounts = nil
	q.withLetters = bitset{}
	return q.addDeadLetters(tx, -q.deadLetters)
}
