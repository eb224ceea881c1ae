package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"queen/broker/command"
	"queen/broker/encryption"
	"queen/broker/kv"
	"queen/broker/segment"
	"queen/broker/timer"
	"queen/internal/record"
)

// Limits of one fire command. It always fires at least one timer that is due.
const (
	maxFiredTimers = 1024
	maxFiredBytes  = 8 << 20
)

// TimerResult is the result of one command.TimerOp.
type TimerResult struct {
	Existed bool          // a timer with this key was replaced or cancelled
	Due     record.Micros // of the new timer, or of the cancelled one
	TxID    string        // of its message
	ID      [16]byte      // likewise
}

// decodeTimers gives each operation that schedules a timer its message.
func decodeTimers(ops []command.TimerOp, scheduled *pushEffect) ([]*timer.Timer, error) {
	timers := make([]*timer.Timer, len(ops))
	unused := make(map[int][]byte) // the rest of the block, by append
	for i, op := range ops {
		if op.Cancel {
			continue
		}
		if scheduled == nil || op.Append >= len(scheduled.Appends) ||
			scheduled.Queues[scheduled.Appends[op.Append].Queue].Name != op.Queue {
			return nil, fmt.Errorf("timer %d: no such append", i)
		}
		a := &scheduled.Appends[op.Append]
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
		timers[i] = &timer.Timer{Key: op.Key, Partition: a.Partition, Flags: a.Flags, Block: block}
	}
	return timers, nil
}

// applyTimers schedules and cancels timers. Scheduling does what a push does except for the append:
// it creates the queue and the partition, and fixes the key. So firing needs no key and cannot be
// rejected.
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

// replaceTimer removes the timer with this key, if there is one, and stores next unless it is nil.
func (tx *transaction) replaceTimer(q *queue, key string, next *timer.Timer) (TimerResult, error) {
	docs := tx.documents()
	old, err := timer.Take(docs, q.config.ID, key)
	if err == nil && next != nil {
		err = timer.Put(docs, q.config.ID, next)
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
	return result, tx.s.findNextTimer(docs, q, min(cmp.Or(q.nextTimer, shown.Due), shown.Due))
}

// findNextTimer updates when the earliest timer of a queue is due. from is a lower bound for that.
func (s *State) findNextTimer(store kv.Reader, q *queue, from record.Micros) (err error) {
	if _, q.nextTimer, err = timer.Next(store, q.config.ID, from); q.nextTimer == 0 {
		delete(s.timerQueues, q)
		return err
	}
	s.timerQueues[q] = struct{}{}
	if q.nextTimer < s.NextTimer() {
		s.nextTimer.Store(int64(q.nextTimer))
		select {
		case s.timerScheduled <- struct{}{}:
		default:
		}
	}
	return err
}

// NextTimer returns a time on the log clock before which no timer is due. Once it has passed, the
// leader should propose command.KindFire.
func (s *State) NextTimer() record.Micros { return record.Micros(s.nextTimer.Load()) }

// TimerScheduled returns a channel for one receiver, which gets a value when NextTimer has moved
// closer.
func (s *State) TimerScheduled() <-chan struct{} { return s.timerScheduled }

// fireEffect pushes the messages of timers that are due, the queue that is furthest behind first.
type fireEffect struct{}

func (fireEffect) apply(tx *transaction) (any, error) {
	s := tx.s
	now := tx.now()
	queues := slices.Collect(maps.Keys(s.timerQueues))
	queues = slices.DeleteFunc(queues, func(q *queue) bool { return q.nextTimer > now })
	slices.SortFunc(queues, func(a, b *queue) int {
		return cmp.Or(cmp.Compare(a.nextTimer, b.nextTimer), cmp.Compare(a.config.ID, b.config.ID))
	})
	fired, bytes := 0, 0
	for _, q := range queues {
		for ; q.nextTimer != 0 && q.nextTimer <= now && fired < maxFiredTimers && bytes < maxFiredBytes; fired++ {
			size, err := tx.fireNextTimer(q)
			if err != nil {
				return nil, fmt.Errorf("timers of queue %d: %w", q.config.ID, err)
			}
			bytes += size
		}
	}
	next := record.Micros(math.MaxInt64)
	for q := range s.timerQueues {
		next = min(next, q.nextTimer)
	}
	s.nextTimer.Store(int64(next))
	return nil, nil
}

// fireNextTimer removes the earliest timer of a queue and pushes its message, unless that is a
// duplicate. It returns the size of the message in bytes.
func (tx *transaction) fireNextTimer(q *queue) (int, error) {
	docs := tx.documents()
	key, _, err := timer.Next(docs, q.config.ID, q.nextTimer)
	if err != nil {
		return 0, err
	}
	t, err := timer.Take(docs, q.config.ID, key)
	if t == nil {
		return 0, cmp.Or(err, fmt.Errorf("timer %q is only in the index: %w", key, record.ErrCorrupt))
	}
	a, err := prepareAppend(&command.PushAppend{Partition: t.Partition, Flags: t.Flags, Count: 1, Block: t.Block})
	// Each timer is a push of its own, so it gets its own timestamp (design invariant 1).
	if err := errors.Join(err, tx.s.meta.advanceClocks(tx.now())); err != nil {
		return 0, err
	}
	if _, err := tx.storeAppend(q, &a); err != nil {
		return 0, err
	}
	return len(t.Block), tx.s.findNextTimer(docs, q, q.nextTimer)
}

// dropTimers removes the timers of a queue that is being deleted.
func (tx *transaction) dropTimers(q *queue) error {
	if q.nextTimer == 0 {
		return nil
	}
	q.nextTimer = 0
	delete(tx.s.timerQueues, q)
	return timer.DeleteAll(tx.consumers().DeleteRange, q.config.ID)
}
