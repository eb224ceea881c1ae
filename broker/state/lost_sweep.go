package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"

	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// A lost range is a range of offsets in one partition that was removed before a sink had read it.
// When a sink commits a window, the state deletes the lost ranges that the window has listed.
//
// Usually the window has listed all ranges, and a single DeleteRange is enough. Otherwise the
// listed ranges are mixed with newer ranges, because the keys are sorted by partition. A sweep then
// deletes the listed ranges one by one. The commit visits up to maxSweep ranges, and sweep commands
// visit the rest. Until the sweep is done, the sink cannot list its next window (lossesPending),
// and Losses still includes the ranges that are left.

// lossKey names the lost ranges of one sink and one queue name.
type lossKey struct {
	sink  sinkID
	queue string
}

// lostSweep is the progress of deleting listed ranges. Its key in pebble is the key prefix of the
// ranges.
type lostSweep struct {
	lossKey
	below record.Micros // ranges that begin before this timestamp are deleted
	next  lostPosition
	steps uint64 // number of commands that have worked on the sweep

	oldestKept record.Micros // start of the oldest range that stays; becomes Losses.First; not stored
}

// deleteLostRanges removes the lost ranges that begin before the timestamp below.
func (tx *transaction) deleteLostRanges(sink sinkID, queue string, below record.Micros) error {
	x := &tx.s.losses
	key := lossKey{sink: sink, queue: queue}
	losses := x.bySink[sink][queue]
	switch sweep := x.sweeps[key]; {
	case losses == nil:
		return nil
	case losses.newest < below:
		delete(x.sweeps, key)
		x.subtract(sink, queue, losses.Records, retention.Forever)
		prefix := lostPrefix(sink, queue)
		return tx.consumers().DeleteRange(prefix, kv.PrefixEnd(prefix))
	case sweep == nil && below <= losses.First, sweep != nil && below <= sweep.below:
		return nil
	}
	return tx.sweepLost(x.startSweep(key, below), maxSweep)
}

func (x *lossIndex) startSweep(key lossKey, below record.Micros) *lostSweep {
	if x.sweeps == nil {
		x.sweeps = make(map[lossKey]*lostSweep)
	}
	x.sweeps[key] = &lostSweep{lossKey: key, below: below, oldestKept: retention.Forever}
	return x.sweeps[key]
}

// sweepLost continues a sweep, and visits up to limit ranges. A sweep never deletes the newest
// range, because deleteLostRanges handles that case itself.
func (tx *transaction) sweepLost(sweep *lostSweep, limit int) (err error) {
	x := &tx.s.losses
	prefix := lostPrefix(sweep.sink, sweep.queue)
	docs := tx.documents()

	var keys [][]byte
	var records int64
	sweep.next, err = scanLost(docs, prefix, sweep.next, limit, func(l lostRange) {
		if l.first < sweep.below {
			keys = append(keys, l.key(prefix))
			records += l.records()
		} else {
			sweep.oldestKept = min(sweep.oldestKept, l.first)
		}
	})
	if err != nil {
		return err
	}
	for _, key := range keys {
		if err := docs.Delete(key); err != nil {
			return err
		}
	}

	if sweep.next == (lostPosition{}) {
		delete(x.sweeps, sweep.lossKey)
		x.subtract(sweep.sink, sweep.queue, records, sweep.oldestKept)
		return docs.Delete(prefix)
	}

	x.subtract(sweep.sink, sweep.queue, records, min(sweep.below, sweep.oldestKept))
	sweep.steps++
	value := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(sweep.below))
	value = binary.AppendUvarint(append(value, sweep.next[:]...), sweep.steps)
	return docs.Set(prefix, value)
}

// completeSweep protects new ranges that begin at the timestamp from. If a running sweep would
// delete such ranges, completeSweep finishes the sweep first, without a limit on the work. This
// happens only after a commit pointer has moved backwards.
func (tx *transaction) completeSweep(key lossKey, from record.Micros) error {
	if sweep := tx.s.losses.sweeps[key]; sweep != nil && from < sweep.below {
		return tx.sweepLost(sweep, math.MaxInt)
	}
	return nil
}

// nextSweep returns the sweep that has had the fewest commands, or nil if there is none.
func (x *lossIndex) nextSweep() (next *lostSweep) {
	for _, s := range x.sweeps {
		if next == nil || s.compare(next) < 0 {
			next = s
		}
	}
	return next
}

func (s *lostSweep) compare(other *lostSweep) int {
	return cmp.Or(
		cmp.Compare(s.steps, other.steps),
		bytes.Compare(s.sink.tenant[:], other.sink.tenant[:]),
		cmp.Compare(s.sink.name, other.sink.name),
		cmp.Compare(s.queue, other.queue))
}

// loadSweep loads a stored sweep. oldestKept is not stored: lossIndex.add restores it while the
// sweep's ranges are loaded.
func (x *lossIndex) loadSweep(key lossKey, value []byte) error {
	r := newValueReader(value)
	sweep := x.startSweep(key, record.Micros(r.I64()))
	sweep.next = r.ID()
	sweep.steps = r.Uvarint()
	return r.End()
}
