package state

import (
	"fmt"
	"math"
	"slices"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// Unbounded puts no limit on the number of appends.
const Unbounded = uint64(math.MaxUint64)

// RetainResult is the result of a retain command: one element for each queue that lost records.
type RetainResult []QueueRemoval

// QueueRemoval describes how much was removed from a queue.
type QueueRemoval struct {
	Queue   string
	Records int64       // for a deleted queue, only records that a sink had not read
	Lost    []LostCount // one for each sink that had not read all of it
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
	budget := r.Most
	for _, id := range r.Queues {
		q := tx.s.queues[id]
		if q == nil {
			continue
		}
		result, err := tx.applyRetention(q, &budget)
		if err != nil {
			return nil, fmt.Errorf("retention of queue %d: %w", id, err)
		}
		if result.Records > 0 {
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

// retentionRules returns the retention rules in a queue's options.
func (q *QueueConfig) retentionRules() retention.Rules {
	r := retention.Rules{MaxWait: q.Int(command.OptMaxWaitTimeSeconds)}
	if q.Bool(command.OptRetentionEnabled) {
		r.Seconds = q.Int(command.OptRetentionSeconds)
		r.Hold = q.Option(command.OptRetentionSinkHold).Str
		r.HoldMax = q.Int(command.OptRetentionSinkHoldMaxSeconds)
	}
	return r
}

// planRemoval determines what may be removed. It ignores completedRetentionSeconds, because there
// are no consumers yet.
func (q *queue) planRemoval(reader sinkReader) (p removalPlan, err error) {
	if q.hidden {
		return q.planHidden(reader)
	}
	rules := q.config.retentionRules()
	if !rules.Enabled() && len(q.removed.Kept) == 0 {
		return p, nil
	}
	if p.sinks, err = reader.sinksOf(q.config.Name); err != nil {
		return p, err
	}
	var end record.Micros
	var known bool
	if rules.Hold != "" {
		if end, known, err = reader.readPointer(sinkKeyPrefix(rules.Hold, q.config.Name)); err != nil {
			return p, err
		}
	}
	p.before = max(rules.Cutoff(reader.now, p.sinks, end, known), q.removed.Below)
	p.frozen = retention.Frozen(p.sinks)
	return p, nil
}

// planHidden describes what may be removed from a deleted queue: everything except the windows that
// were open at the delete and still are. The losses of the other sinks were recorded at the delete.
func (q *queue) planHidden(reader sinkReader) (p removalPlan, err error) {
	p.before = q.removed.Below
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

// remover removes appends from a queue.
type remover struct {
	tx     *transaction
	q      *queue
	plan   removalPlan
	view   segment.View
	budget *uint64

	deleting bool // the queue is being deleted: a frozen window protects records only for the sink that has it open

	exhausted bool           // the budget ran out
	last      record.Micros  // timestamp of the last append visited
	lost      []lossRecorder // one per sink
	records   int64
}

func (tx *transaction) newRemover(q *queue, p removalPlan, budget *uint64) *remover {
	r := &remover{tx: tx, q: q, plan: p, view: tx.s.segments.View(q.config.ID), budget: budget, last: record.Beginning}
	for _, s := range p.sinks {
		r.lost = append(r.lost, lossRecorder{
			tx:          tx,
			prefix:      lostPrefix(q.config.Tenant, s.Name, record.EscapeName(q.config.Name)),
			mutableFrom: max(s.Position, s.Open.To),
			ranges:      make(map[record.PartitionID]*lostRange),
		})
	}
	return r
}

// close releases the iterators. It must always be called, after the last removal.
func (r *remover) close() {
	for i := range r.lost {
		r.lost[i].closeIter()
	}
}

// hasUnread reports whether some sink may not have read all of a span.
func (r *remover) hasUnread(span retention.Span) bool {
	for _, s := range r.plan.sinks {
		if s.Position < span.To {
			return true
		}
	}
	return false
}

// walk visits the appends of span in timestamp order. If the budget runs out, it stops between two
// timestamps and lowers the plan's cutoff accordingly. If advanceStart is set, it also moves the
// partitions' start offsets past the appends.
func (r *remover) walk(span retention.Span, advanceStart bool) error {
	if r.exhausted {
		return nil
	}
	frozen := retention.Removed{Kept: r.plan.frozen, Below: retention.Forever}
	for h, err := range r.view.Headers(span.From, span.To) {
		if err != nil {
			return err
		}
		if h.TS != r.last {
			if *r.budget == 0 {
				r.exhausted = true
				r.plan.before = h.TS
				return nil
			}
			r.last = h.TS
		}
		*r.budget -= min(*r.budget, 1)
		p := r.q.partitionByID(h.Partition)
		if p == nil {
			return fmt.Errorf("frame at timestamp %d references unknown partition %d: %w",
				h.TS, h.Partition, record.ErrCorrupt)
		}
		if advanceStart {
			r.tx.s.advanceStart(r.q, p, h)
		}
		if frozen.IsLive(h.TS) && !r.deleting {
			continue
		}
		if err := r.recordRemoval(p, h); err != nil {
			return err
		}
	}
	return nil
}

// recordRemoval records the removal of an append for each sink that has not read it.
func (r *remover) recordRemoval(p *partition, h record.Header) error {
	r.records += int64(h.Count)
	for i := range r.lost {
		s := &r.plan.sinks[i]
		if h.TS < s.Position || s.Open.From <= h.TS && h.TS < s.Open.To {
			continue
		}
		if err := r.lost[i].add(p, h.TS, h.Base, h.Base+int64(h.Count)-1); err != nil {
			return err
		}
	}
	return nil
}

// finish writes the result. If nothing of a deleted queue is kept any more, it removes the rest of
// it.
func (r *remover) finish() (QueueRemoval, error) {
	q := r.q
	out := QueueRemoval{Queue: q.config.Name, Records: r.records}
	for i := range r.lost {
		if err := r.lost[i].store(); err != nil {
			return out, err
		}
		if n := r.lost[i].count; n > 0 {
			out.Lost = append(out.Lost, LostCount{Sink: r.plan.sinks[i].Name, Records: n})
		}
	}
	q.removed = q.removed.Remove(r.plan.before, r.plan.frozen)
	if q.hidden && len(q.removed.Kept) == 0 {
		return out, r.tx.purgeQueue(q)
	}
	r.tx.s.markQueueDirty(q)
	r.tx.s.markReclaimable(q)
	r.tx.touched = append(r.tx.touched, q)
	return out, r.tx.set(queueKey(tableRemoved, q.config.ID), appendRemoved(q.removed))
}

// Removed returns what was removed from a queue. Such records must not be served, even if the
// segments still contain them.
func (r *Reader) Removed(id record.QueueID) retention.Removed {
	if q := r.s.queues[id]; q != nil {
		return q.removed
	}
	return retention.Removed{}
}

// maxDueChecks limits the queues that one DueForRetention call checks in full. Each check reads
// sink documents while blocking Apply.
const maxDueChecks = 64

// DueForRetention returns up to limit queues from which a retain command would remove something
// now, with IDs at or above from, in ascending order. next is the ID to continue with; 0 means all
// queues were examined.
func (r *Reader) DueForRetention(
	from record.QueueID, limit int,
) (due []record.QueueID, next record.QueueID, err error) {
	checked := 0
	for _, id := range r.QueueIDs() {
		if id < from {
			continue
		}
		q := r.s.queues[id]
		maybe, err := r.mayBeDue(q)
		isDue := false
		if err == nil && maybe {
			if len(due) == limit || checked == maxDueChecks {
				return due, id, nil
			}
			checked++
			isDue, err = r.isDue(q)
		}
		if err != nil {
			return nil, 0, fmt.Errorf("retention of queue %d: %w", id, err)
		}
		if isDue {
			due = append(due, id)
		}
	}
	return due, 0, nil
}

// mayBeDue is a cheap precheck that ignores sinks, which can only lower the cutoff. It runs for
// every queue every few seconds.
func (r *Reader) mayBeDue(q *queue) (bool, error) {
	if q.hidden || len(q.removed.Kept) > 0 {
		return true, nil
	}
	rules := q.config.retentionRules()
	if !rules.Enabled() || q.last < q.removed.Below {
		return false, nil
	}
	rules.Hold = ""
	oldest, ok, err := r.s.segments.View(q.config.ID).OldestTimestamp(q.removed.Below)
	return ok && oldest < rules.Cutoff(r.s.meta.now, nil, 0, false), err
}

func (r *Reader) isDue(q *queue) (bool, error) {
	p, err := q.planRemoval(sinkReader{
		tx:     dbReader{s: r.s},
		tenant: q.config.Tenant,
		now:    r.s.meta.now,
		ttlNow: r.s.meta.ttlNow,
	})
	if err != nil {
		return false, err
	}
	if len(q.removed.Removable(q.removed.Below, p.frozen)) > 0 {
		return true, nil
	}
	for _, span := range q.removed.Removable(p.before, p.frozen) {
		if q.last < span.From {
			continue
		}
		oldest, ok, err := r.s.segments.View(q.config.ID).OldestTimestamp(span.From)
		if err != nil || ok && oldest < span.To {
			return err == nil, err
		}
	}
	return false, nil
}
