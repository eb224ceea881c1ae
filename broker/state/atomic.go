package state

import (
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
)

// Rollback is the reason why a transaction changed nothing. Zero means that the transaction was
// committed.
type Rollback uint8

// The reasons for a rollback.
const (
	RollbackStale      Rollback = iota + 1 // see PushResult.Stale; the caller must prepare the transaction again
	RollbackAck                            // an ack was rejected, or had no effect; see Acks
	RollbackLease                          // a required consumer lease has ended
	RollbackDuplicate                      // a transaction ID is in the deduplication window
	RollbackDeadLetter                     // a dead letter that should be replayed does not exist
	RollbackKV                             // a required KV operation failed; see KV.Conflict
	RollbackTimerOwner                     // a timer belongs to another producer; see TimerOp.OwnOnly
	RollbackUnfinished                     // the search for duplicates hit its limit; see PushResult.Unfinished
	RollbackAddressee                      // the queue of the push has no such group; see Transaction.Addressee
)

// TransactionResult is the result of a transaction. A field is empty if the transaction had no such
// part, or was rolled back before that part.
type TransactionResult struct {
	Rollback Rollback
	// Refused has the duplicates of each append after RollbackDuplicate, and nothing else.
	Refused *PushResult

	Acks        AckResults
	Push        *PushResult
	KV          *kv.Outcome
	Timers      []TimerResult
	DeadLetters int // number of dead letters removed
}

// transactionEffect is a decoded transaction. The state has no undo, so all checks run before the
// first write. The KV batch comes last among the checks, because it checks and writes in one
// all-or-nothing step.
type transactionEffect struct {
	command.Transaction
	push, scheduled *pushEffect    // the records to push now, and the records of the timers; each may be nil
	documents       *kvEffect      // the KV batch, or nil
	timers          []*timer.Timer // one per element of Timers, with Due not set yet; nil for a cancel
}

func decodeTransaction(body []byte) (*transactionEffect, error) {
	decoded, err := command.DecodeTransaction(body)
	if err != nil {
		return nil, err
	}

	t := &transactionEffect{Transaction: decoded}
	decodePart := func(body []byte) (*pushEffect, error) {
		if len(body) == 0 {
			return nil, nil
		}
		p, err := decodePush(body)
		if err == nil && p.Tenant != t.Tenant {
			err = errors.New("push of another tenant")
		}
		if err == nil && slices.ContainsFunc(p.Appends, func(a command.PushAppend) bool { return a.Producer != nil }) {
			err = errors.New("push of an idempotent Kafka producer")
		}
		return p, err
	}

	if t.push, err = decodePart(t.Push); err != nil {
		return nil, err
	}
	if t.Addressee != "" {
		if t.push == nil || len(t.push.appends) != 1 || t.push.appends[0].Count != 1 || len(t.DeadLetters) != 1 {
			return nil, errors.New("an addressee needs the replay of exactly one dead letter")
		}
		t.push.appends[0].addressee = t.Addressee
	}

	if t.scheduled, err = decodePart(t.Scheduled); err != nil {
		return nil, fmt.Errorf("timers: %w", err)
	}

	if len(t.KV) > 0 {
		batch, err := command.DecodeKV(t.KV)
		if err != nil {
			return nil, err
		}
		if batch.Tenant != t.Tenant {
			return nil, errors.New("KV batch of another tenant")
		}
		t.documents = &kvEffect{KV: batch}
	}

	t.timers, err = decodeTimers(t.Timers, t.scheduled)
	return t, err
}

// apply returns a *TransactionResult.
func (t *transactionEffect) apply(tx *transaction) (any, error) {
	out := &TransactionResult{}
	settlements, err := t.check(tx, out)
	if err != nil || out.Rollback != 0 {
		return out, err
	}

	if t.documents != nil {
		if out.KV, err = t.documents.run(tx); err != nil || out.KV.Conflict != nil {
			out.Rollback = RollbackKV
			return out, err
		}
	}

	if err := tx.commitSettlements(settlements); err != nil {
		return nil, err
	}
	if t.push != nil {
		if out.Push, err = t.push.run(tx); err != nil {
			return nil, err
		}
	}

	for _, id := range t.DeadLetters {
		if q := tx.s.queues[id.Queue]; q != nil && q.config.Tenant == t.Tenant {
			removed, err := q.consumers.DeleteLetter(tx.consumers(), id)
			if err != nil {
				return nil, err
			}
			if removed {
				out.DeadLetters++
			}
		}
	}

	out.Timers, err = t.applyTimers(tx)
	return out, err
}

// check runs every check except that of the KV batch, and sets out.Rollback if a check fails. It
// does not change the state.
func (t *transactionEffect) check(tx *transaction, out *TransactionResult) (_ []*consume.Settlement, err error) {
	for _, p := range []*pushEffect{t.push, t.scheduled} {
		if p == nil {
			continue
		}
		stale, err := p.isStale(tx)
		if stale || err != nil {
			out.Rollback = RollbackStale
			return nil, err
		}
	}
	if err := t.checkTimerOwners(tx, out); err != nil || out.Rollback != 0 {
		return nil, err
	}

	settlements, results, err := tx.settle(t.Tenant, t.Acks)
	if err != nil {
		return nil, err
	}
	out.Acks = results

	// An ack without effect also rolls the transaction back. Otherwise a repeated transaction would
	// push its records again.
	ineffective := func(r consume.AckResult) bool { return r.Rejection != 0 || r.Noop }
	isOver := func(id consume.LeaseID) bool { return !tx.s.coordinator.IsLive(tx.consumers(), t.Tenant, id) }
	switch {
	case slices.ContainsFunc(slices.Concat(results...), ineffective):
		out.Rollback = RollbackAck
	case slices.ContainsFunc(t.Leases, isOver):
		out.Rollback = RollbackLease
	case t.push != nil:
		err = t.checkPush(tx, out)
	}
	return settlements, err
}

func (t *transactionEffect) checkPush(tx *transaction, out *TransactionResult) error {
	if err := t.push.searchIDs(tx); err != nil {
		return err
	}
	if t.push.unfinished {
		out.Rollback = RollbackUnfinished
	}
	// A transaction that replays dead letters is not rolled back because of duplicates.
	if len(t.DeadLetters) > 0 {
		return t.checkDeadLetters(tx, out)
	}
	t.checkDuplicates(tx, out)
	return nil
}

func (t *transactionEffect) checkDeadLetters(tx *transaction, out *TransactionResult) error {
	for _, id := range t.DeadLetters {
		_, ok, err := consume.FindLetter(tx.consumers(), id)
		if q := tx.s.queues[id.Queue]; !ok || q == nil || q.config.Tenant != t.Tenant {
			out.Rollback = RollbackDeadLetter
			return err
		}
	}

	// If no group got the record, the replay would only delete the dead letter.
	if t.Addressee != "" {
		q := tx.s.findQueue(t.Tenant, t.push.Queues[t.push.appends[0].Queue].Name)
		if q == nil || q.consumers.Group(t.Addressee) == nil {
			out.Rollback = RollbackAddressee
		}
	}
	return nil
}

func (t *transactionEffect) checkDuplicates(tx *transaction, out *TransactionResult) {
	for i := range t.push.appends {
		dups := t.push.foundDuplicates(tx.s, &t.push.appends[i])
		if len(dups) == 0 {
			continue
		}
		if out.Refused == nil {
			out.Rollback = RollbackDuplicate
			out.Refused = &PushResult{Appends: make([]AppendResult, len(t.push.appends))}
		}
		out.Refused.Appends[i].Duplicates = dups
	}
}
