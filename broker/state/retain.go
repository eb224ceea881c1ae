package state

import (
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// RetainResult is the result of a retain command. It has an element for each queue from which the
// command removed records. The queue at which the command reached its limit has an element too.
type RetainResult []QueueRemoval

// QueueRemoval describes how much was removed from a queue.
type QueueRemoval struct {
	Queue   string
	Records int64       // for a deleted queue, only records that a sink had not read
	Lost    []LostCount // one for each sink that covers the queue and had not read all removed records

	// StoppedAt is the ID of the queue if the command reached its limit there, and otherwise 0.
	// This queue may then have more records to remove, and the command has not reached the
	// remaining queues.
	StoppedAt record.QueueID
	Deleted   bool // the command has finished a queue's deletion, and the counts cover the whole deletion
}

// LostCount is the number of removed records that a sink had not read.
type LostCount struct {
	Sink    string
	Records int64
}

// retainEffect removes records that the retention rules of some queues no longer keep (package
// retention). It reads only the headers of the removed appends, which are the same on every node.
// It does not delete segment files (reclaim.go does). It may also remove the partitions that have
// no records left (empty_partitions.go).
type retainEffect struct{ command.Retain }

// apply returns a RetainResult.
func (r retainEffect) apply(tx *transaction) (any, error) {
	var out RetainResult
	budget := r.MaxAppends
	for _, id := range r.Queues {
		q := tx.s.queues[id]
		if q == nil {
			continue
		}
		if err := errors.Join(tx.dropExpiredIDs(q), tx.expireProducers(q), r.keepEventTimes(tx, q)); err != nil {
			return nil, err
		}

		hadBudget := budget > 0
		result, err := tx.applyRetention(q, r.Flags, &budget)
		if err == nil {
			err = tx.removeEmptyPartitions(q, &budget)
		}
		if err != nil {
			return nil, fmt.Errorf("retention of queue %d: %w", id, err)
		}

		if hadBudget && budget == 0 {
			result.StoppedAt = id
		}
		if result.Records > 0 || result.StoppedAt != 0 {
			out = append(out, result)
		}
	}
	return out, nil
}

// keepEventTimes makes a queue's partitions keep the latest event time of the records that are removed
// from now on, if the command has that flag.
func (r retainEffect) keepEventTimes(tx *transaction, q *queue) error {
	if r.Flags&command.RetainEventTimes == 0 || q.removed.TimedFrom != 0 {
		return nil
	}
	q.removed.TimedFrom = max(q.removed.Below, 1)
	return tx.set(queueKey(tableRemoved, q.config.ID), appendRemoved(q.removed))
}

// removalPlan describes what may be removed from a queue now.
type removalPlan struct {
	before record.Micros // records below this timestamp are removed
	sinks  []retention.Sink
	frozen []retention.Span // open windows, whose records stay
	erased record.Micros    // the cutoff of an erasure (erase_records.go), or 0
}

// retentionRules returns the retention rules of a queue, including how far its consumer groups have
// completed their messages.
func (q *queue) retentionRules() retention.Rules {
	rules := q.config.retentionRules()
	if rules.Completed > 0 && len(q.consumers.Groups()) > 0 {
		rules.CompletedBelow = retention.Forever
		if oldest, ok := q.consumers.OldestBacklog(); ok {
			rules.CompletedBelow = oldest.Since
		}
	}
	return rules
}

// planRemoval determines what may be removed.
func (q *queue) planRemoval(reader sinkReader, flags command.RetainFlags) (p removalPlan, err error) {
	if q.hidden {
		return q.planHidden(reader)
	}
	if p.erased, err = reader.erasedBefore(q); err != nil {
		return p, err
	}
	rules := q.retentionRules()
	isErasing := p.erased > q.removed.Below
	if !rules.Enabled() && !isErasing && len(q.removed.Kept) == 0 {
		return p, nil
	}

	if p.sinks, err = reader.sinksOf(q.config.Name); err != nil {
		return p, err
	}
	p.before = q.removed.Below
	p.frozen = retention.Frozen(p.sinks)
	if reader.s.retentionRests() {
		return p, nil
	}

	exemptions, err := reader.exemptions(q, q.config.namedHold(), p.sinks, flags)
	if err != nil {
		return p, err
	}
	if err := reader.s.measureExcess(q, &rules, p.sinks); err != nil {
		return p, err
	}
	p.before = max(rules.Cutoff(reader.s.retentionClock(), p.sinks, exemptions), q.removed.Below)
	if !isErasing {
		return p, nil
	}

	mirrored, err := reader.mirroredBefore(q, p.sinks)
	p.before = max(p.before, min(p.erased, mirrored))
	return p, err
}

// hasEffect reports whether a retain command carries out a plan. If open windows cover all that has
// expired, nothing is removed, but the records must still be hidden from consumers.
func (s *State) hasEffect(q *queue, p removalPlan) bool {
	hides := p.before > q.removed.Below && s.meta.clusterVersion >= command.Version9
	return hides || len(q.removed.Removable(p.before, p.frozen)) > 0
}

// planHidden describes what may be removed from a deleted queue: everything except the windows that
// were open at the delete and are still open. The losses of the other sinks were recorded at the
// delete.
func (q *queue) planHidden(reader sinkReader) (p removalPlan, err error) {
	p.before = q.removed.Below
	sinks, err := reader.sinksOf(q.config.Name)
	for _, s := range sinks {
		if slices.Contains(q.keptWindows, keptWindow{sink: s.Name, window: s.Open}) {
			p.frozen = append(p.frozen, s.Open)
		}
	}
	return p, err
}

// applyRetention removes expired records from a queue until budget, a number of appends, is
// exhausted.
func (tx *transaction) applyRetention(
	q *queue, flags command.RetainFlags, budget *uint64,
) (out QueueRemoval, err error) {
	if q.deletion != nil {
		out, err = tx.continueDeletion(q, budget)
		out.Deleted = q.deletion == nil
		return out, err
	}

	p, err := q.planRemoval(tx.sinkReader(q.config.Tenant), flags)
	if err != nil || !tx.s.hasEffect(q, p) {
		return out, err
	}
	r := tx.newRemover(q, p, budget)
	defer r.close()

	// Earlier commands kept the records of open windows. Remove the windows that have since been
	// committed. The partitions' start offsets are already past these records.
	for _, span := range q.removed.Removable(q.removed.Below, p.frozen) {
		if !r.hasUnread(span) {
			continue
		}
		if err := r.walk(span, false); err != nil {
			return out, err
		}
	}
	if err := r.walk(retention.Span{From: q.removed.Below, To: p.before}, true); err != nil {
		return out, err
	}
	return r.finish()
}
