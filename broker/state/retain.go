package state

import (
	"fmt"
	"math"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/stages/record"
)

// Unbounded puts no limit on the number of appends.
const Unbounded = uint64(math.MaxUint64)

// RetainResult is the result of a retain command: an element for each queue from which records were
// removed, and for the queue at which the command reached its limit.
type RetainResult []QueueRemoval

// QueueRemoval describes how much was removed from a queue.
type QueueRemoval struct {
	Queue   string
	Records int64       // for a deleted queue, only records that a sink had not read
	Lost    []LostCount // one for each sink that covers the queue and had not read all of it

	// StoppedAt is the ID of the queue if the command reached its limit there, and otherwise 0.
	// More may be due in this queue, and the command has not reached the remaining queues.
	StoppedAt record.QueueID
	Deleted   bool // the command has completed a delete, and these are all losses of that delete
}

// LostCount is the number of removed records that a sink had not read.
type LostCount struct {
	Sink    string
	Records int64
}

// retainEffect removes records that the retention rules of some queues no longer keep (package
// retention). It reads only the headers of the removed appends, in the queue's log, which is the
// same on every node. It does not delete segment files (reclaim.go does).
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
		if err := tx.dropExpiredIDs(q); err != nil {
			return nil, err
		}
		hadBudget := budget > 0
		result, err := tx.applyRetention(q, &budget)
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

// removalPlan describes what may be removed from a queue now.
type removalPlan struct {
	before record.Micros // everything below this timestamp
	sinks  []retention.Sink
	frozen []retention.Span // except these open windows
}

// retentionRules returns the rules of a queue, with the progress of its groups.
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
func (q *queue) planRemoval(reader sinkReader) (p removalPlan, err error) {
	if q.hidden {
		return q.planHidden(reader)
	}
	rules := q.retentionRules()
	if !rules.Enabled() && len(q.removed.Kept) == 0 {
		return p, nil
	}
	if len(reader.s.inheritances[q.name()]) > 0 { // no lost range may change while some are copied
		return p, nil
	}
	if p.sinks, err = reader.sinksOf(q.config.Name); err != nil {
		return p, err
	}
	now := reader.s.meta.now
	if !reader.usesRegistrations() && now.Sub(q.config.Created) < time.Minute {
		// Older builds give a sink a minute to find a new queue. Raft entries that such a build
		// wrote, or that are written while the cluster still has such a member, must be applied in
		// the same way.
		names, err := reader.sinkNames()
		if err != nil {
			return p, err
		}
		if len(names) > len(p.sinks) {
			rules.CompletedBelow = 0
		}
	}
	var end record.Micros
	var known bool
	if rules.Hold != "" {
		if end, known, err = reader.readPointer(sinkKeyPrefix(rules.Hold, q.config.Name)); err != nil {
			return p, err
		}
	}
	p.before = max(rules.Cutoff(now, p.sinks, end, known), q.removed.Below)
	p.frozen = retention.Frozen(p.sinks)
	return p, nil
}

// planHidden describes what may be removed from a deleted queue: everything except the windows that
// were open at the delete and are still open. The losses of the other sinks were recorded at the
// delete. All windows stay while an unfinished inheritance may have to read them.
func (q *queue) planHidden(reader sinkReader) (p removalPlan, err error) {
	p.before = q.removed.Below
	if len(reader.s.inheritances[q.name()]) > 0 {
		for _, hold := range q.holds {
			p.frozen = append(p.frozen, hold.window)
		}
		return p, nil
	}
	sinks, err := reader.sinksOf(q.config.Name)
	for _, s := range sinks {
		if slices.Contains(q.holds, windowHold{sink: s.Name, window: s.Open}) {
			p.frozen = append(p.frozen, s.Open)
		}
	}
	return p, err
}

// applyRetention removes expired records from a queue until budget, a number of appends, is
// exhausted.
func (tx *transaction) applyRetention(q *queue, budget *uint64) (out QueueRemoval, err error) {
	if q.deletion != nil {
		out, err = tx.continueDeletion(q, budget)
		out.Deleted = q.deletion == nil
		return out, err
	}
	p, err := q.planRemoval(tx.sinkReader(q.config.Tenant))
	if err != nil || len(q.removed.Removable(p.before, p.frozen)) == 0 {
		return out, err
	}
	r := tx.newRemover(q, p, budget)
	defer r.close()
	// Remove kept windows that have since been committed. The start offsets are already past them.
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
