package state

import (
	"cmp"
	"errors"
	"fmt"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state/timer"
	"queen/stages/record"
)

// TimerResult is the result of one command.TimerOp.
type TimerResult struct {
	Existed bool          // a timer with this key was replaced or cancelled
	Due     record.Micros // due time of the new timer, or of the cancelled timer
	TxID    string        // transaction ID of that timer's record
	ID      [16]byte      // message ID of that timer's record
}

// decodeTimers pairs each operation that schedules a timer with the record that the timer will
// push.
func decodeTimers(ops []command.TimerOp, scheduled *pushEffect) ([]*timer.Timer, error) {
	timers := make([]*timer.Timer, len(ops))
	unused := make(map[int][]byte) // for each append, the records that no timer has taken yet
	for i, op := range ops {
		if op.Cancel {
			continue
		}

		if scheduled == nil || op.Append >= len(scheduled.Appends) ||
			scheduled.Queues[scheduled.Appends[op.Append].Queue].Name != op.Queue {
			return nil, fmt.Errorf("timer %d: no such append", i)
		}
		a := &scheduled.Appends[op.Append]
		if a.Flags&(record.FlagCompressed|record.FlagNumbered) != 0 {
			return nil, fmt.Errorf("timer %d: its append cannot be split into records", i)
		}

		block, ok := unused[op.Append]
		if !ok {
			block = a.Block
		}
		_, rest, err := segment.NextMessage(block)
		if err != nil {
			return nil, fmt.Errorf("timer %d: %w", i, err)
		}

		unused[op.Append] = rest
		block = block[:len(block)-len(rest)]
		timers[i] = &timer.Timer{Key: op.Key, Partition: a.Partition, Flags: a.Flags, Times: a.Times, Block: block}
	}
	return timers, nil
}

// applyTimers schedules and cancels timers. Scheduling prepares everything for the later push: it
// creates the queue and the partition, and records the encryption key's fingerprint. So firing
// needs no key and cannot be rejected.
func (t *transactionEffect) applyTimers(tx *transaction) (results []TimerResult, err error) {
	results = make([]TimerResult, len(t.Timers))
	for i, op := range t.Timers {
		q := tx.s.findQueue(t.Tenant, op.Queue)
		next := t.timers[i]
		if next != nil {
			if q, err = tx.ensureQueue(t.Tenant, op.Queue); err != nil {
				return nil, err
			}
			next.Due = tx.now() + op.Delay
			if _, err = tx.ensurePartition(q, next.Partition); err == nil && next.Flags&record.FlagEncrypted != 0 {
				err = tx.recordKeyFingerprint(q, encryption.Fingerprint(t.scheduled.Key))
			}
		}

		if err == nil && q != nil {
			results[i], err = tx.replaceTimer(q, op.Key, next)
		}
		if err != nil {
			return nil, fmt.Errorf("timer %q: %w", op.Key, err)
		}
	}
	return results, nil
}

// replaceTimer removes any timer with this key, and stores next unless next is nil.
func (tx *transaction) replaceTimer(q *queue, key string, next *timer.Timer) (TimerResult, error) {
	docs := tx.documents()
	old, err := tx.takeTimer(q, key)
	if err == nil && next != nil {
		err = errors.Join(timer.Put(docs, q.config.ID, next), tx.countTimers(q, next.Partition, 1))
	}
	shown := cmp.Or(next, old)
	if err != nil || shown == nil {
		return TimerResult{}, err
	}

	m, _, err := segment.NextMessage(shown.Block)
	if err != nil {
		return TimerResult{}, err
	}
	result := TimerResult{Existed: old != nil, Due: shown.Due, TxID: string(segment.TxText(m, nil)), ID: m.ID}
	from := min(cmp.Or(q.firstTimer.Due, shown.Due), shown.Due)
	if next != nil && next.Due == from {
		tx.s.timers.setFirst(q, timer.Position{Due: from})
	}
	return result, nil
}

// takeTimer removes a timer and returns it, or nil if there is none.
func (tx *transaction) takeTimer(q *queue, key string) (*timer.Timer, error) {
	t, err := timer.Take(tx.documents(), q.config.ID, key)
	if t == nil || err != nil {
		return nil, err
	}
	return t, tx.countTimers(q, t.Partition, -1)
}

// fireTimer removes a timer, which must exist, and pushes the timer's record unless the record is a
// duplicate. It returns the size of the record in bytes.
func (tx *transaction) fireTimer(q *queue, key string) (int, error) {
	t, err := tx.takeTimer(q, key)
	if t == nil {
		return 0, cmp.Or(err, fmt.Errorf("timer %q is only in the index: %w", key, record.ErrCorrupt))
	}

	if t.Partition == protocol.DefaultPartition { // the queue may have become a topic in the meantime
		t.Partition = tx.s.defaultPartition(q)
	}
	push := &command.PushAppend{Partition: t.Partition, Flags: t.Flags, Count: 1, Times: t.Times, Block: t.Block}
	a, err := prepareAppend(push, new(segment.BlockReader))
	// Each timer is a push of its own, so it gets its own timestamp (design invariant 1).
	if err := errors.Join(err, tx.s.meta.advanceClocks(tx.now())); err != nil {
		return 0, err
	}
	if _, err := tx.storeAppend(q, &a); err != nil {
		return 0, err
	}
	return len(t.Block), nil
}

// dropTimers removes the timers of a queue that is being deleted.
func (tx *transaction) dropTimers(q *queue) error {
	if q.firstTimer.Due == 0 {
		return nil
	}
	tx.s.timers.setFirst(q, timer.Position{})
	return timer.DeleteAll(tx.consumers().DeleteRange, q.config.ID)
}
