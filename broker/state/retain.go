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

// Retained is the result of a retain command: one element for each queue that lost records.
type Retained []RetainedQueue

// RetainedQueue says how much was removed from a queue.
type RetainedQueue struct {
	Queue   string
	Records int64       // for a deleted queue, only records that a sink had not read
	Lost    []LostCount // one for each sink that had not read all of it
}

// LostCount is the number of removed records that a sink had not read.
type LostCount struct {
	Sink    string
	Records int64
}

// retain removes records that the retention rules of some queues no longer keep (package
// retention). It reads only the headers of the removed appends, in the queue's log, which is the
// same on every node. It does not delete segment files (reclaim.go does).
type retain struct{ command.Retain }

// apply returns Retained.
func (r retain) apply(tx *transaction) (any, error) {
	var out Retained
	left := r.Most
	for _, id := range r.Queues {
		q := tx.s.queues[id]
		if q == nil {
			continue
		}
		one, err := tx.retain(q, &left)
		if err != nil {
			return nil, fmt.Errorf("retention of queue %d: %w", id, err)
		}
		if one.Records > 0 {
			out = append(out, one)
		}
	}
	return out, nil
}

// plan says what may be removed from a queue now.
type plan struct {
	before record.Micros // everything below this stamp
	sinks  []retention.Sink
	frozen []retention.Span // except these open windows
}

// rules returns the retention rules in a queue's options.
func (q *QueueRow) rules() retention.Rules {
	r := retention.Rules{MaxWait: q.Int(command.OptMaxWaitTimeSeconds)}
	if q.Bool(command.OptRetentionEnabled) {
		r.Seconds = q.Int(command.OptRetentionSeconds)
		r.Hold, r.HoldMax = q.Option(command.OptRetentionSinkHold).Str, q.Int(command.OptRetentionSinkHoldMaxSeconds)
	}
	return r
}

// plan says what may be removed. It ignores completedRetentionSeconds: nothing consumes yet, so no
// record was passed by every cursor.
func (q *queue) plan(rows sinkRows) (p plan, err error) {
	if q.hidden {
		return q.planHidden(rows)
	}
	rules := q.row.rules()
	if !rules.Any() && len(q.removed.Kept) == 0 {
		return p, nil
	}
	if p.sinks, err = rows.of(q.row.Name); err != nil {
		return p, err
	}
	var end record.Micros
	var known bool
	if rules.Hold != "" {
		if end, known, err = rows.pointer(baseOf(rules.Hold, q.row.Name)); err != nil {
			return p, err
		}
	}
	p.before = max(rules.Cutoff(rows.now, p.sinks, end, known), q.removed.Below)
	p.frozen = retention.Frozen(p.sinks)
	return p, nil
}

// planHidden says what may be removed from a deleted queue: everything except the windows that were
// open at the delete and still are. The losses of the other sinks were recorded at the delete.
func (q *queue) planHidden(rows sinkRows) (p plan, err error) {
	p.before = q.removed.Below
	sinks, err := rows.of(q.row.Name)
	for _, s := range sinks {
		if slices.Contains(q.holders, holder{sink: s.Name, window: s.Open}) {
			p.frozen = append(p.frozen, s.Open)
		}
	}
	return p, err
}

// retain removes what may be removed from a queue, until no appends are left to look at.
func (tx *transaction) retain(q *queue, left *uint64) (out RetainedQueue, err error) {
	p, err := q.plan(tx.sinkRows(q.row.Tenant))
	if err != nil || len(q.removed.Go(p.before, p.frozen)) == 0 {
		return out, err
	}
	r := tx.remover(q, p, left)
	defer r.close()
	// kept windows that are committed by now: readers passed them long ago
	for _, span := range q.removed.Go(q.removed.Below, p.frozen) {
		if !r.unread(span) {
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
	tx   *transaction
	q    *queue
	p    plan
	view segment.View
	left *uint64

	deleting bool // the queue is being deleted: a frozen window protects records only for the sink that has it open

	stop   bool          // left is used up
	last   record.Micros // stamp of the last append that was looked at
	lost   []losses      // one per sink
	record int64
}

func (tx *transaction) remover(q *queue, p plan, left *uint64) *remover {
	r := &remover{tx: tx, q: q, p: p, view: tx.s.segments.View(q.row.ID), left: left, last: record.Beginning}
	for _, s := range p.sinks {
		r.lost = append(r.lost, losses{tx: tx, prefix: lostPrefix(q.row.Tenant, s.Name, record.EscapeName(q.row.Name)),
			grows: max(s.Position, s.Open.To), rows: make(map[record.PartitionID]*lostRow)})
	}
	return r
}

// close releases the readers. Call it in any case, after the last removal.
func (r *remover) close() {
	for i := range r.lost {
		r.lost[i].leave()
	}
}

// unread says whether some sink may not have read all of a span.
func (r *remover) unread(span retention.Span) bool {
	for _, s := range r.p.sinks {
		if s.Position < span.To {
			return true
		}
	}
	return false
}

// walk looks at the appends of a span in stamp order. When the limit is used up, it stops between
// two stamps, and only what lies below that stamp is removed. pass says that the lowest offsets
// have not moved past these appends yet.
func (r *remover) walk(span retention.Span, pass bool) error {
	if r.stop {
		return nil
	}
	frozen := retention.Removed{Kept: r.p.frozen, Below: retention.Forever}
	for h, err := range r.view.Headers(span.From, span.To) {
		if err != nil {
			return err
		}
		if h.TS != r.last {
			if *r.left == 0 {
				r.stop = true
				r.p.before = h.TS
				return nil
			}
			r.last = h.TS
		}
		*r.left -= min(*r.left, 1)
		p := r.q.byID(h.Partition)
		if p == nil {
			return fmt.Errorf("a frame at %d names partition %d, which is not there: %w",
				h.TS, h.Partition, record.ErrCorrupt)
		}
		if pass {
			r.tx.s.passed(r.q, p, h)
		}
		if frozen.Has(h.TS) && !r.deleting {
			continue
		}
		if err := r.take(p, h); err != nil {
			return err
		}
	}
	return nil
}

// take records the removal of an append for each sink that has not read it.
func (r *remover) take(p *partition, h record.Header) error {
	r.record += int64(h.Count)
	for i := range r.lost {
		s := &r.p.sinks[i]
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
func (r *remover) finish() (RetainedQueue, error) {
	q, out := r.q, RetainedQueue{Queue: r.q.row.Name, Records: r.record}
	for i := range r.lost {
		if err := r.lost[i].store(); err != nil {
			return out, err
		}
		if n := r.lost[i].count; n > 0 {
			out.Lost = append(out.Lost, LostCount{Sink: r.p.sinks[i].Name, Records: n})
		}
	}
	q.removed = q.removed.Remove(r.p.before, r.p.frozen)
	if q.hidden && len(q.removed.Kept) == 0 {
		return out, r.tx.purge(q)
	}
	r.tx.s.markQueue(q)
	r.tx.s.reclaimable(q)
	r.tx.touched = append(r.tx.touched, q)
	return out, r.tx.set(queueKey(tableRemoved, q.row.ID), appendRemoved(q.removed))
}

// Removed returns what was removed from a queue. Nobody may see such records, even if the log still
// holds them.
func (r *Reader) Removed(id record.QueueID) retention.Removed {
	if q := r.s.queues[id]; q != nil {
		return q.removed
	}
	return retention.Removed{}
}

// lookMost is how many queues one call of Due examines closely. That reads the rows of their sinks,
// and nothing is applied meanwhile.
const lookMost = 64

// Due returns up to limit queues from which a retain command would remove something now, with ids
// at or above from, in rising order. next is the id to continue with; 0: all queues were examined.
func (r *Reader) Due(from record.QueueID, limit int) (due []record.QueueID, next record.QueueID, err error) {
	looked := 0
	for _, id := range r.QueueIDs() {
		if id < from {
			continue
		}
		q := r.s.queues[id]
		maybe, err := r.mayBeDue(q)
		is := false
		if err == nil && maybe {
			if len(due) == limit || looked == lookMost {
				return due, id, nil
			}
			looked++
			is, err = r.due(q)
		}
		if err != nil {
			return nil, 0, fmt.Errorf("retention of queue %d: %w", id, err)
		}
		if is {
			due = append(due, id)
		}
	}
	return due, 0, nil
}

// mayBeDue decides without the rows of the sinks, which can only lower the cut-off. It is called
// for every queue, every few seconds.
func (r *Reader) mayBeDue(q *queue) (bool, error) {
	if q.hidden || len(q.removed.Kept) > 0 {
		return true, nil
	}
	rules := q.row.rules()
	if !rules.Any() || q.last < q.removed.Below {
		return false, nil
	}
	rules.Hold = ""
	oldest, ok, err := r.s.segments.View(q.row.ID).OldestTimestamp(q.removed.Below)
	return ok && oldest < rules.Cutoff(r.s.meta.now, nil, 0, false), err
}

func (r *Reader) due(q *queue) (bool, error) {
	p, err := q.plan(sinkRows{tx: rowReader{s: r.s}, tenant: q.row.Tenant, now: r.s.meta.now, led: r.s.meta.led})
	if err != nil {
		return false, err
	}
	if len(q.removed.Go(q.removed.Below, p.frozen)) > 0 {
		return true, nil
	}
	for _, span := range q.removed.Go(p.before, p.frozen) {
		if q.last < span.From {
			continue
		}
		oldest, ok, err := r.s.segments.View(q.row.ID).OldestTimestamp(span.From)
		if err != nil || ok && oldest < span.To {
			return err == nil, err
		}
	}
	return false, nil
}
