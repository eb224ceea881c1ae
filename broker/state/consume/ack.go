package consume

import (
	"cmp"
	"errors"
	"slices"

	"queen/broker/segment"
	"queen/stages/record"
)

// Status is what a consumer reports about a message. If a call has several statuses for one
// message, the highest status counts.
type Status uint8

// The statuses. Every status except Completed is a nack, which ends the lease of the partition.
const (
	Completed  Status = iota // completes the message and all earlier messages
	Retry                    // delivers the message again
	Failed                   // like Retry, but after the retry delay, and only up to the retry limit
	DeadLetter               // gives the message up now
)

// MaxErrorText limits the error text of an ack, in bytes.
const MaxErrorText = 4096

// Ack reports the status of one message.
type Ack struct {
	Offset int64
	Lease  LeaseID // zero: the ack is accepted under any lease, even a lease that has ended
	Status Status
	// NoDeadLetter rejects the ack instead of storing a dead letter. The flag is only valid with
	// the statuses Failed and DeadLetter.
	NoDeadLetter bool
	Error        string // stored with the dead letter, if the ack creates one
}

// MayStoreDeadLetter reports whether the ack could store a dead letter. Whether it does depends on
// the state.
func (a Ack) MayStoreDeadLetter() bool { return a.Status >= Failed && !a.NoDeadLetter }

// Rejection is the reason why an ack had no effect. Zero means that the ack was accepted.
type Rejection uint8

// The rejections.
const (
	InvalidLease     Rejection = iota + 1 // the lease is unknown, over, or covers other messages
	AlreadyCommitted                      // a nack of a message that the group has already finished
	NotDelivered                          // the group has not received the message
	Superseded                            // the message is delivered again with an earlier message of the same call
	Overloaded                            // too many dead letters at once; the message is delivered again

	// DeadLetterRefused is the result of Ack.NoDeadLetter. The message is delivered again.
	DeadLetterRefused
)

// AckResult is the result of one Ack.
type AckResult struct {
	Rejection    Rejection
	Noop         bool // an earlier call has already done what the ack asks for
	DeadLettered bool
	Released     bool // the lease no longer covers the partition
}

// Settlement is the planned effect of a call's acks on one cursor. A cursor is the position of a
// group in a partition.
type Settlement struct {
	Results []AckResult // one per ack

	cursor      *cursor // nil if nothing changes
	next        cursorState
	deadLetters []deadLetterCopy
}

type deadLetterCopy struct {
	letter Letter
	record Record
}

// Settle evaluates the acks of one call for one partition, without changing anything. The caller
// may Commit the result, but only before anything else changes the partition or the group.
func (q *Queue) Settle(tx Tx, group string, id record.PartitionID, acks []Ack) (*Settlement, error) {
	index, _ := q.source.PartitionIndex(id)
	var c *cursor
	if g := q.Group(group); g != nil {
		c = g.findCursor(index)
	}
	out := &Settlement{Results: make([]AckResult, len(acks))}
	if c != nil {
		out.next = c.cursorState
	}

	rules := q.source.Rules()
	var accepted []int
	for i := range acks {
		out.Results[i] = out.next.check(&acks[i], tx.TTLNow(), rules)
		// A repeated ack gets the result of the first ack. But if the record is removed or given up,
		// the first ack may have had nothing to copy into a dead letter.
		if out.Results[i].DeadLettered {
			offset := acks[i].Offset
			out.Results[i].DeadLettered = offset >= q.source.PartitionAt(index).Start &&
				!q.source.GivenUp().Has(id, offset)
		}
		if out.Results[i] == (AckResult{}) {
			accepted = append(accepted, i)
		}
	}

	if len(accepted) > 0 {
		slices.SortStableFunc(accepted, func(i, j int) int {
			return cmp.Or(cmp.Compare(acks[i].Offset, acks[j].Offset), cmp.Compare(acks[j].Status, acks[i].Status))
		})
		out.cursor = c
		if err := out.apply(tx, q.source.PartitionAt(index), acks, accepted); err != nil {
			return nil, err
		}
	}

	for i := range acks {
		held := out.next.lease.deadline > tx.TTLNow() && cmp.Or(acks[i].Lease, out.next.lease.id) == out.next.lease.id
		out.Results[i].Released = out.Results[i].Rejection == 0 && !held
	}
	return out, nil
}

// check returns the result of an ack that is rejected or changes nothing. For any other ack, it
// returns the zero result.
func (s *cursorState) check(a *Ack, ttlNow record.Micros, rules Rules) AckResult {
	fenced := a.Lease != LeaseID{}
	wasNacked := s.nack.lease != LeaseID{} && s.nack.lease == cmp.Or(a.Lease, s.lease.id)
	switch {
	case a.Status != Completed && wasNacked && a.Offset >= s.nack.from:
		if a.Offset < s.nack.next {
			return AckResult{Noop: true, DeadLettered: rules.DeadLetter || a.Status == DeadLetter}
		}
		if a.Status == DeadLetter {
			return AckResult{Rejection: InvalidLease}
		}
		return AckResult{Noop: true}
	case a.Offset < s.next && a.Status == Completed:
		return AckResult{Noop: true}
	case a.Offset < s.next:
		return AckResult{Rejection: AlreadyCommitted}
	case fenced && a.Lease != s.lease.id, (fenced || a.Status == DeadLetter) && s.lease.deadline <= ttlNow:
		return AckResult{Rejection: InvalidLease}
	case a.Offset >= s.lease.end:
		return AckResult{Rejection: NotDelivered}
	}
	return AckResult{}
}

// apply evaluates the accepted acks in offset order. It stops at the first message that must be
// delivered again.
func (out *Settlement) apply(tx Tx, p Partition, acks []Ack, order []int) error {
	s := &out.next
	rules := out.cursor.group.queue.source.Rules()
	next := s.next
	nacked := false
	stopped := false

	for _, i := range order {
		a, result := &acks[i], &out.Results[i]
		if stopped && (a.Status == Completed || a.Status == DeadLetter) {
			result.Rejection = Superseded
		}
		if stopped || a.Offset < next { // below next, an earlier ack of this call has settled the message
			continue
		}

		if a.Status != Completed {
			if !nacked {
				s.nack = nack{lease: s.lease.id, from: a.Offset}
			}
			nacked = true
			givenUp, err := out.fail(tx, p, a, result)
			if err != nil {
				return err
			}
			stopped = !givenUp
			if stopped && a.Status == Failed && rules.RetryDelay > 0 {
				s.failedAt = tx.Now()
			}
			if stopped {
				continue
			}
		}

		next = a.Offset + 1
		s.attempts = min(s.attempts, 1)
	}

	if nacked {
		s.nack.next = next
	}
	if nacked || next >= s.lease.end {
		s.lease.deadline = 0
	}
	if next >= s.lease.end {
		s.attempts = 0
	}

	low := max(next, p.Start) // the lowest offset that the group can still get
	s.updateSuspects(low)
	s.updateRetryDelay(rules, low, tx.Now())
	if next == s.next {
		return nil
	}

	if next < min(s.lease.end, p.Start) {
		// Retention has removed messages that the consumer has got but not completed. advance would
		// skip those messages, and the end of the lease could not count them (missed.go).
		s.next = next
		return nil
	}
	return out.cursor.group.advance(tx, s, p, next)
}

// fail handles an ack that does not complete its message, and reports whether the message is given
// up.
func (out *Settlement) fail(tx Tx, p Partition, a *Ack, result *AckResult) (givenUp bool, err error) {
	s := &out.next
	g := out.cursor.group
	rules := g.queue.source.Rules()
	if a.Status != Retry && a.Offset != s.failed {
		s.failed = a.Offset
		s.failures = 0
		s.endRetryDelay()
	}

	switch {
	case a.Status == Retry:
		return false, nil
	case a.Status == Failed && int64(s.failures) < rules.RetryLimit && !s.isExhausted(rules, a.Offset):
		s.failures++
		return false, nil
	case a.Status == Failed && !rules.DeadLetter, a.Offset < p.Start: // retention has removed the offsets below Start
		return true, nil
	case g.queue.source.GivenUp().Has(p.ID, a.Offset): // there is nothing to copy
		return true, nil
	case a.NoDeadLetter:
		result.Rejection = DeadLetterRefused
		return false, nil
	}

	rec, err := tx.Record(g.queue.id, p.ID, s.head, a.Offset)
	if errors.Is(err, ErrReadLimit) {
		result.Rejection = Overloaded
		return false, nil
	}
	if err != nil {
		return false, err
	}
	m, _, err := segment.NextMessage(rec.Data)
	if err != nil {
		return false, err
	}

	text := a.Error
	if a.Status == Failed {
		text = cmp.Or(text, "Retries exhausted")
	}
	out.deadLetters = append(out.deadLetters, deadLetterCopy{record: rec, letter: Letter{
		Group:     g.Name,
		Partition: p.ID,
		Offset:    a.Offset,
		TxHash:    HashTxID(segment.TxText(m, nil)),
		Retries:   int(s.failures),
		FailedAt:  tx.Now(),
		Error:     text,
	}})
	result.DeadLettered = true
	return true, nil
}

// Commit applies the settlement.
func (out *Settlement) Commit(tx Tx) error {
	if out.cursor == nil {
		return nil
	}
	for _, d := range out.deadLetters {
		if err := out.cursor.group.queue.addLetter(tx, d.letter, d.record); err != nil {
			return err
		}
	}

	if err := out.cursor.group.KeepAlive(tx, 0); err != nil {
		return err
	}
	// Beyond the lease, the cursor has only passed over records. The group has not processed them.
	out.cursor.group.noteCompleted(tx, min(out.next.next, out.next.lease.end)-out.cursor.next)
	return out.cursor.update(tx, out.next)
}
