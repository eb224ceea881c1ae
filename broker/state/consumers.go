package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/broker/state/retention"
	"queen/broker/state/watch"
	"queen/stages/record"
)

// This file connects the state to package consume, which has the rules for pops, acks and consumer
// leases.

// defaultLeaseSeconds applies to a queue whose leaseTime is not positive.
const defaultLeaseSeconds = 60

// consumerSource implements consume.Source.
type consumerSource struct {
	*queue
	watches *watch.Registry
}

func (q consumerSource) Rules() consume.Rules {
	seconds := func(option uint64) record.Micros {
		return min(dedup.Seconds(q.config.Int(option)), consume.MaxDuration)
	}
	millis := func(option uint64) record.Micros {
		return min(record.Micros(max(q.config.Int(option), 0)), consume.MaxDuration/1000) * 1000
	}
	return consume.Rules{
		LeaseTime:  cmp.Or(seconds(command.OptLeaseTime), dedup.Seconds(defaultLeaseSeconds)),
		RetryLimit: q.config.Int(command.OptRetryLimit),
		DeadLetter: q.config.KeepsDeadLetters(),
		Delay:      seconds(command.OptDelayedProcessing),
		Quiet:      seconds(command.OptWindowBuffer),

		GroupIdle: seconds(command.OptGroupIdleSeconds),

		RetryDelay:    millis(command.OptRetryDelay),
		RetryDelayMax: millis(command.OptRetryDelayMax),
		DeliveryLimit: q.config.Int(command.OptDeliveryLimit),
	}
}

func (q consumerSource) NumPartitions() int { return len(q.partitions) }

func (q consumerSource) PartitionAt(index int) consume.Partition {
	return consume.Partition(q.partitions[index].Partition)
}

func (q consumerSource) PartitionID(index int) record.PartitionID { return q.partitionIDs[index] }

func (q consumerSource) PartitionIndex(id record.PartitionID) (int, bool) {
	return slices.BinarySearch(q.partitionIDs, id)
}

func (q consumerSource) LastAppends() []record.Micros { return q.lastAppends }

func (q consumerSource) GivenUp() retention.GivenUp { return q.removed.GivenUp }

func (q consumerSource) NotifyAllReady(group string) {
	q.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Group: group})
	q.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Queue: q.config.Name})
}

func (q consumerSource) NotifyReady(group string, partition int) {
	key := watch.Key{Tenant: q.config.Tenant, Group: group}
	q.watches.NotifyAll(key)
	key.Queue = q.config.Name
	q.watches.NotifyOne(key)
	key.Partition = q.partitions[partition].Name
	q.watches.NotifyOne(key)
}

// Watches returns the registry for long polls. The table lists the keys that the state notifies,
// whether all waiters of a key wake up or only one, and when:
//
//	tenant                           all: a queue was created or configured
//	tenant, queue                    all: the queue was created or deleted, or a group was
//	                                 created, moved or deleted
//	tenant, queue, partition         all: records were appended, or the partition was removed
//	tenant, group                    all: a partition of any queue became ready, or the group
//	                                 was deleted
//	tenant, queue, group             one: a partition became ready
//	tenant, queue, group, partition  one: that partition became ready
func (s *State) Watches() *watch.Registry { return &s.watches }

// consumerTx implements consume.Tx.
type consumerTx struct{ *documentTx }

func (tx *transaction) consumers() consumerTx { return consumerTx{documentTx: tx.documents()} }

func (t consumerTx) Now() record.Micros    { return t.s.meta.now }
func (t consumerTx) TTLNow() record.Micros { return t.s.meta.ttlNow }

func (t consumerTx) DeleteRange(lower, upper []byte) error {
	t.countDeleteRange(lower)
	t.s.unflushedGarbage.Add(minGarbageBytes) // a range may have any size
	return t.docs.DeleteRange(lower, upper, nil)
}

// view returns the log of a queue, including what the current raft entry has added.
func (tx *transaction) view(id record.QueueID) (view segment.View, err error) {
	if len(tx.frames[tx.s.queues[id]]) > 0 {
		err = tx.appendFrames()
	}
	return tx.s.segments.View(id), err
}

func (t consumerTx) Log(q record.QueueID) (segment.View, error) { return t.view(q) }

func (t consumerTx) First(
	q record.QueueID, p record.PartitionID, from record.Micros, low int64,
) (record.Header, bool, error) {
	view, err := t.view(q)
	if err != nil {
		return record.Header{}, false, err
	}
	return view.First(p, from, low)
}

// maxEntryRead limits the bytes that one raft entry reads and copies for dead letters, which bounds
// the entry's time and memory. The record that crosses the limit is still copied.
const maxEntryRead = 64 << 20

// minLetterRead is the least that one dead letter counts against maxEntryRead. Even a small dead
// letter costs a search and three writes, so this minimum limits a raft entry to 4,096 dead
// letters.
const minLetterRead = maxEntryRead / 4096

// copiedFrame caches the append that the current raft entry read last for a dead letter.
type copiedFrame struct {
	header  record.Header
	records [][]byte // each element is one record, encoded by segment.AppendMessage
}

func (f *copiedFrame) read(view segment.View) error {
	f.records = nil
	block := make([]byte, 0, f.header.PlainSize())
	return view.Read(context.Background(), []record.Header{f.header},
		func(_ *record.Header, _ int64, m segment.Message) error {
			start := len(block)
			block = segment.AppendMessage(block, m)
			f.records = append(f.records, block[start:])
			return nil
		})
}

func (t consumerTx) Record(
	q record.QueueID, p record.PartitionID, from record.Micros, offset int64,
) (consume.Record, error) {
	if t.readBytes >= maxEntryRead {
		return consume.Record{}, consume.ErrReadLimit
	}

	readBefore := t.readBytes
	f := &t.lastFrame
	if f.header.Partition != p || offset < f.header.Base || offset >= f.header.Base+int64(f.header.Count) {
		h, ok, err := t.First(q, p, from, offset)
		if err != nil {
			return consume.Record{}, err
		}
		if !ok || h.Base > offset {
			return consume.Record{}, fmt.Errorf("offset %d of partition %d: %w", offset, p, record.ErrCorrupt)
		}

		*f = copiedFrame{header: h}
		t.readBytes += h.PlainSize()
		err = f.read(t.s.segments.View(q))
		if errors.Is(err, record.ErrCorrupt) && t.s.opts.Repair != nil {
			if repairErr := t.s.opts.Repair(q, h); repairErr != nil {
				return consume.Record{}, fmt.Errorf("%w; %w", err, repairErr)
			}
			err = f.read(t.s.segments.View(q))
		}
		if err != nil {
			return consume.Record{}, err
		}
	}

	data := f.records[offset-f.header.Base]
	t.readBytes += len(data)
	t.readBytes = max(t.readBytes, readBefore+minLetterRead)
	return consume.Record{TS: f.header.TS, Flags: f.header.Flags &^ record.FlagCompressed, Data: data}, nil
}

// PopResult is the result of a pop.
type PopResult struct {
	Queue *QueueConfig // nil if the queue does not exist, and the pop may not create it
	// WrongKey and TooManyGroups mean that the pop was rejected.
	WrongKey, TooManyGroups bool
	Conflation              bool // the group delivers only the newest message of a partition
	Claims                  []consume.Claim
	View                    segment.View // for reading the records in Claims
}

type popEffect struct{ command.Pop }

// apply returns a *PopResult.
func (p popEffect) apply(tx *transaction) (any, error) {
	if p.NoCreate && tx.s.findQueue(p.Tenant, p.Queue) == nil {
		return &PopResult{}, nil
	}
	q, err := tx.ensureQueue(p.Tenant, p.Queue)
	if err != nil {
		return nil, err
	}
	out := &PopResult{Queue: q.config, WrongKey: q.config.Key != 0 && q.config.Key != encryption.Fingerprint(p.Key)}
	if out.WrongKey {
		return out, nil
	}

	ctx := tx.consumers()
	g, err := q.consumers.Subscribe(ctx, &p.Pop.Pop)
	out.TooManyGroups = g == nil
	if g == nil || err != nil {
		return out, err
	}

	out.Conflation = g.Conflation
	if p.Partition == "" {
		out.Claims, err = g.Pop(ctx, &p.Pop.Pop)
	} else if partition := q.byName[p.Partition]; partition != nil {
		out.Claims, err = g.PopPartition(ctx, &p.Pop.Pop, partition.ID)
	}
	if err == nil && len(out.Claims) > 0 {
		out.View, err = tx.view(q.config.ID)
	}
	return out, err
}

// AckResults has the results for each command.CursorAcks of a command.
type AckResults [][]consume.AckResult

type ackEffect struct{ command.Ack }

// apply returns AckResults.
func (a ackEffect) apply(tx *transaction) (any, error) {
	settlements, results, err := tx.settle(a.Tenant, a.Cursors)
	if err != nil {
		return nil, err
	}
	return results, tx.commitSettlements(settlements)
}

// settle evaluates acks without changing anything.
func (tx *transaction) settle(
	tenant record.TenantID, cursors []command.CursorAcks,
) (settlements []*consume.Settlement, results AckResults, err error) {
	results = make(AckResults, len(cursors))
	for i, c := range cursors {
		q := tx.s.findOwner(tenant, c.Partition)
		if q == nil { // the queue or the partition was removed after the command was prepared
			for range c.Acks {
				results[i] = append(results[i], consume.AckResult{Rejection: consume.InvalidLease})
			}
			continue
		}

		settlement, err := q.consumers.Settle(tx.consumers(), c.Group, c.Partition, c.Acks)
		if err != nil {
			return nil, nil, err
		}
		settlements = append(settlements, settlement)
		results[i] = settlement.Results
	}
	return settlements, results, nil
}

func (tx *transaction) commitSettlements(settlements []*consume.Settlement) error {
	for _, settlement := range settlements {
		if err := settlement.Commit(tx.consumers()); err != nil {
			return err
		}
	}
	return nil
}

// findOwner returns the queue that a partition belongs to, or nil if the tenant has no such
// partition.
func (s *State) findOwner(tenant record.TenantID, id record.PartitionID) *queue {
	q := s.owners.find(id)
	if q != nil && !q.hidden && q.config.Tenant == tenant {
		return q
	}
	return nil
}

type leaseEffect struct{ command.Lease }

// apply returns a consume.Extension.
func (l leaseEffect) apply(tx *transaction) (any, error) {
	if l.Duration == 0 {
		return consume.Extension{}, tx.s.coordinator.Release(tx.consumers(), l.Tenant, l.ID)
	}
	return tx.s.coordinator.Extend(tx.consumers(), l.Tenant, l.ID, l.Duration)
}

// GroupResult is the result of a group command.
type GroupResult struct {
	Found      bool // the queue, the group and the partition exist
	Partitions int  // number of cursors that a delete removed, or of partitions that a seek covered
}

type groupEffect struct{ command.Group }

// apply returns a GroupResult.
func (c groupEffect) apply(tx *transaction) (any, error) {
	q := tx.s.findQueue(c.Tenant, c.Queue)
	if q == nil {
		return GroupResult{}, nil
	}

	switch g := q.consumers.Group(c.Group.Group); {
	case g == nil, c.Partition != "" && q.byName[c.Partition] == nil:
		return GroupResult{}, nil
	case c.Delete:
		out := GroupResult{Found: true, Partitions: g.NumCursors()}
		return out, tx.deleteGroup(q, g)
	case c.Partition == "":
		return GroupResult{Found: true, Partitions: len(q.partitions)}, g.Seek(tx.consumers(), c.To)
	default:
		return GroupResult{Found: true, Partitions: 1}, g.SeekPartition(tx.consumers(), q.byName[c.Partition].ID, c.To)
	}
}

// deleteGroup deletes a group, and wakes the pops that wait for its messages.
func (tx *transaction) deleteGroup(q *queue, g *consume.Group) error {
	tx.s.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Queue: q.config.Name})
	tx.s.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Group: g.Name})
	return g.Delete(tx.consumers())
}

// loadConsumers loads the consumer groups, and finds each queue's next timer. The offsets of all
// partitions must be up to date (recoverHeads).
func (s *State) loadConsumers() error {
	err := consume.Load(dbReader{s: s}, s.meta.now, func(id record.QueueID) *consume.Queue {
		if q := s.queues[id]; q != nil {
			return q.consumers
		}
		return nil
	})
	for _, q := range s.queues {
		if err == nil {
			err = s.timers.load(dbReader{s: s}, q)
		}
	}
	return err
}
