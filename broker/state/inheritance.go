package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"queen/broker/command/wire"
	"queen/broker/retention"
	"queen/stages/record"
)

// A lost range is a range of offsets in one partition that was removed before a sink had read it. A
// sink that is renamed or resumed inherits the lost ranges of its old name (rename.go). A million
// ranges take seconds to copy, so a raft entry copies only maxSweep ranges, and sweep commands copy
// the rest. If other commands added ranges during the copy, the sink would list only some of its
// losses. So all other work on that queue name waits until the copy is done.
//
// Invariants, while a queue name has an unfinished inheritance:
//   - No sink can list a window of the queue (lossesPending).
//   - Retention removes no records of the queue (planRemoval). Deleted queues with that name keep
//     the records of their open windows (planHidden).
//   - Inheritances and deletions record their losses in the order of their commands. The result is
//     therefore the same as if each command had done all its work at once.
//   - The old sink name loses ranges in only one case: the commit of a window that was listed
//     before the copy began. The manifest of that window reports those ranges.

// inheritance is the progress of replacing the lost ranges of a sink with the ranges of the sink's
// old name.
type inheritance struct {
	lossKey                // the sink's new name, and the queue
	sequence uint64        // orders the unfinished inheritances of a queue name
	at       record.Micros // timestamp of the rename or resume
	old      windowHold    // the old name, and the window that it had open at that time
	from     record.Micros // earlier losses are not inherited

	cleared bool          // the ranges that the new name had before are deleted
	walked  record.Micros // below this timestamp, the records of old.window are recorded as lost
	next    lostPosition  // the old name's first range that is not copied yet
	steps   uint64        // number of sweep commands so far
}

func (h *inheritance) name() queueName { return queueName{tenant: h.sink.tenant, name: h.queue} }

func (h *inheritance) source() lossKey {
	return lossKey{sink: sinkID{tenant: h.sink.tenant, name: h.old.sink}, queue: h.queue}
}

// inherit replaces the losses of a renamed sink with the losses of its old name. Losses before the
// timestamp from are left out. The sink must have no open window.
func (tx *transaction) inherit(sink sinkID, oldName, queue string, from record.Micros) error {
	old, _, err := tx.sinkReader(sink.tenant).readSink(oldName, queue)
	if err != nil {
		return err
	}
	h := &inheritance{
		lossKey: lossKey{sink: sink, queue: queue},
		at:      tx.now(),
		old:     windowHold{sink: oldName, window: old.Open},
		from:    from,
		walked:  max(from, old.Open.From),
	}
	line := tx.s.inheritances[h.name()]
	if len(line) > 0 {
		h.sequence = line[len(line)-1].sequence + 1
	} else {
		done, err := tx.continueInheritance(h, &tx.inheritBudget)
		if done || err != nil {
			return err
		}
	}
	tx.s.inheritances[h.name()] = append(line, h)
	return tx.set(h.key(), h.append())
}

// sweepInheritance continues one unfinished inheritance, if there is any. It picks the inheritance
// that has had the fewest sweep commands.
func (tx *transaction) sweepInheritance() error {
	var h *inheritance
	for _, line := range tx.s.inheritances {
		if h == nil || line[0].compare(h) < 0 {
			h = line[0]
		}
	}
	if h == nil {
		return nil
	}
	budget := uint64(maxSweep)
	done, err := tx.continueInheritance(h, &budget)
	if err != nil {
		return err
	}
	if !done {
		h.steps++
		return tx.set(h.key(), h.append())
	}
	rest := tx.s.inheritances[h.name()][1:]
	tx.s.inheritances[h.name()] = rest
	if len(rest) == 0 {
		delete(tx.s.inheritances, h.name())
	}
	return tx.batch.Delete(h.key(), nil)
}

func (h *inheritance) compare(other *inheritance) int {
	return cmp.Or(
		cmp.Compare(h.steps, other.steps),
		bytes.Compare(h.sink.tenant[:], other.sink.tenant[:]),
		cmp.Compare(h.queue, other.queue))
}

// continueInheritance works on h until it is done or budget is exhausted. The budget counts lost
// ranges and appends.
func (tx *transaction) continueInheritance(h *inheritance, budget *uint64) (done bool, err error) {
	for _, q := range tx.s.hiddenQueues(h.name()) {
		if q.deletion == nil || q.deletion.at > h.at {
			continue
		}
		if _, err := tx.continueDeletion(q, budget); err != nil || q.deletion != nil {
			return false, err
		}
	}
	if !h.cleared {
		h.cleared = true
		if err := tx.deleteLostRanges(h.sink, h.queue, retention.Forever); err != nil {
			return false, err
		}
	}
	for _, q := range tx.s.hiddenQueues(h.name()) {
		// If a deletion is still unfinished here, it came after the rename. Such a deletion records
		// the window as lost under the new name, so skip its queue.
		if q.deletion != nil || !slices.Contains(q.holds, h.old) {
			continue
		}
		done, err := tx.recordAbandoned(h, q, budget)
		if err != nil || !done {
			return false, err
		}
	}
	h.walked = h.old.window.To
	return tx.copyLostRanges(h, budget)
}

// recordAbandoned handles a deleted queue that is kept for a window that the old name had open.
// Only a sink with the old name could finish that window, so the window's records count as lost for
// the new name.
func (tx *transaction) recordAbandoned(h *inheritance, q *queue, budget *uint64) (done bool, err error) {
	plan := removalPlan{sinks: []retention.Sink{{Name: h.sink.name, Position: record.Beginning}}}
	r := tx.newRemover(q, plan, budget)
	defer r.close()
	for _, span := range q.removed.Live(h.walked, h.old.window.To) {
		if err := r.walk(span, false); err != nil {
			return false, err
		}
	}
	if r.exhausted {
		h.walked = r.plan.before
	}
	return !r.exhausted, r.lost[0].store()
}

// copyLostRanges copies the next ranges of the old name. It skips the ranges that a committed
// window has already listed, which only wait for a sweep to delete them.
func (tx *transaction) copyLostRanges(h *inheritance, budget *uint64) (done bool, err error) {
	source := h.source()
	from := h.from
	if sweep := tx.s.losses.sweeps[source]; sweep != nil {
		from = max(from, sweep.below)
	}
	var inherited []lostRange
	limit := int(min(*budget, math.MaxInt))
	h.next, err = scanLost(tx.documents(), lostPrefix(source.sink, h.queue), h.next, limit, func(l lostRange) {
		*budget--
		if l.first >= from {
			inherited = append(inherited, l)
		}
	})
	prefix := lostPrefix(h.sink, h.queue)
	for _, l := range inherited {
		err = cmp.Or(err, tx.documents().Set(l.key(prefix), l.append()))
		tx.s.losses.add(h.sink, h.queue, l.records(), l.first, l.first)
	}
	return h.next == lostPosition{}, err
}

// key returns the pebble key of h. The inheritances of one queue name sort by sequence.
func (h *inheritance) key() []byte {
	b := append([]byte{tableInheritance}, h.sink.tenant[:]...)
	return append(binary.BigEndian.AppendUint64(b, h.sequence), h.queue...)
}

func (h *inheritance) append() []byte {
	b := wire.AppendString([]byte{formatVersion}, h.sink.name)
	b = wire.AppendString(b, h.old.sink)
	for _, t := range []record.Micros{h.old.window.From, h.old.window.To, h.at, h.from, h.walked} {
		b = binary.BigEndian.AppendUint64(b, uint64(t))
	}
	b = append(wire.AppendBool(b, h.cleared), h.next[:]...)
	return binary.AppendUvarint(b, h.steps)
}

func (s *State) loadInheritance(key, value []byte) error {
	const sequenceAt, queueAt = 1 + 16, 1 + 16 + 8
	if len(key) < queueAt {
		return errors.New("bad key")
	}
	r, err := newValueReader(value)
	if err != nil {
		return err
	}
	h := &inheritance{sequence: binary.BigEndian.Uint64(key[sequenceAt:])}
	h.queue = string(key[queueAt:])
	h.sink = sinkID{tenant: [16]byte(key[1:]), name: r.String()}
	h.old.sink = r.String()
	for _, t := range []*record.Micros{&h.old.window.From, &h.old.window.To, &h.at, &h.from, &h.walked} {
		*t = record.Micros(r.I64())
	}
	h.cleared = r.Bool()
	h.next = r.ID()
	h.steps = r.Uvarint()
	s.inheritances[h.name()] = append(s.inheritances[h.name()], h)
	return r.End()
}
