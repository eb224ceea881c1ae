package history

import (
	"time"

	"queen/broker/kafka/eventtime"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A search by time must find the record that it found before retention ran, because programs also
// stop at that offset. Producers choose the event times, so these times are unordered. But each
// checkpoint stores the latest event time so far, which only rises. If it is 40, 70, 70 and 90
// after the windows 1 to 4, a search for 75 skips three windows, and scans the fourth.
//
// In two cases, that maximum does not help, and the scan begins in the window that was written at the wanted time.
// It then misses the records that were stored earlier, by a producer whose clock ran ahead:
//   - The checkpoints lack the maximum, because an earlier build wrote them or removed records.
//   - The maximum comes from a record with a time in the far future that has expired or was lost.
//     All later checkpoints repeat it, so an exact search would download the whole history.

// maxClockLead is how far ahead of the broker's clock an event time is still plausible. Kafka's default limit
// is the same.
const maxClockLead = time.Hour

// timeKey identifies a search for the first record of a partition whose time is at or after from.
type timeKey struct {
	partition record.PartitionID
	first     uint64 // the window with which the history begins
	// isEventTime means that from is in milliseconds. Otherwise from is the broker's timestamp, in
	// microseconds.
	isEventTime bool
	from        int64
}

// storedAt converts from to a broker timestamp.
func (k timeKey) storedAt() record.Micros {
	if k.isEventTime {
		return record.Micros(eventtime.Clamp(k.from) * 1000)
	}
	return record.Micros(k.from)
}

// timeScan is the progress of a search by time. The record is not before this window and offset.
type timeScan struct {
	window uint64
	offset int64
	// A bisection must still read the checkpoints from low to limit-1. If it ends with low above
	// window, no checkpoint helps with the windows between the two.
	low, limit uint64
	// reached is the first window whose checkpoint is known to reach the time, or 0.
	reached uint64
}

// SeekTime implements sinkstate.History.
func (h *History) SeekTime(p *sinkstate.HistoryPartition, at record.Micros) (int64, record.Micros, bool, error) {
	offset, ts, found, err := h.search(p, timeKey{partition: p.ID, from: int64(at)})
	return offset, record.Micros(ts), found, err
}

// SeekEventTime implements sinkstate.History.
func (h *History) SeekEventTime(p *sinkstate.HistoryPartition, from int64) (offset, millis int64, found bool, _ error) {
	return h.search(p, timeKey{partition: p.ID, isEventTime: true, from: from})
}

// search begins or continues a search. The time of the result is in the unit of k.from.
func (h *History) search(p *sinkstate.HistoryPartition, k timeKey) (offset, recordTime int64, found bool, _ error) {
	hasMaxima := k.isEventTime && p.HasRemovedTime
	if (hasMaxima && p.RemovedTime < eventtime.Clamp(k.from)) || (!hasMaxima && k.storedAt() >= p.RemovedBefore) {
		return 0, 0, false, nil
	}
	first, err := h.findStart(p)
	if (err != nil && first.window == 0) || first.offset == p.LogStart {
		return 0, 0, false, err
	}

	k.first = first.window
	at, known := h.scans.get(k)
	if !known {
		at = timeScan{window: k.first, low: p.Last + 1, limit: p.Last + 1}
		if hasMaxima {
			at.low = k.first
		}
	}
	defer func() { h.scans.set(k, at) }()

	for {
		if err := h.passWindows(p, k, &at); err != nil {
			return 0, 0, false, err
		}
		next, t, err := h.seek(p, seekKey{partition: p.ID, window: at.window, offset: at.offset}, now)
		if t == nil {
			return 0, 0, false, err
		}

		earliest := p.Created
		if !k.isEventTime {
			earliest = max(earliest, k.storedAt())
		}
		s := t.find(p.Name, func(r row) bool { return r.ts >= earliest })
		var last row
		for s.scan() {
			last = s.row
			if s.isHole {
				continue
			}
			recordTime = int64(s.ts)
			if k.isEventTime {
				recordTime = eventtime.Of(s.record().Payload, s.ts)
			}
			if s.err == nil && (recordTime >= k.from || s.offset >= p.LogStart) {
				return s.offset, recordTime, s.offset < p.LogStart, nil
			}
		}
		if s.err != nil {
			return 0, 0, false, pendingIfEvicted(s.err)
		}

		at.window = next.window + 1
		at.offset = max(next.offset, last.offset) + 1

		// The record that raised the maximum is gone, unless the maximum is clamped. One more
		// window was scanned, in case all times of the producer are far ahead.
		isGone := at.reached != 0 && next.window > at.reached && k.from == eventtime.Clamp(k.from)
		if isGone && k.storedAt() > last.ts.Add(maxClockLead) {
			at.low = p.Last + 1
		}
	}
}

// passWindows advances a search to the next window that must be scanned.
func (h *History) passWindows(p *sinkstate.HistoryPartition, k timeKey, at *timeScan) error {
	for {
		for at.low < at.limit {
			if err := h.probe(p, k, at, h.middle(at.low, at.limit)); err != nil {
				return err
			}
		}

		if at.low > at.window {
			q := p.HistoryQueue
			q.Last = min(at.low-1, q.Last)
			window, err := h.windowAt(q, at.window, max(k.storedAt(), p.Created))
			if err != nil {
				return err
			}
			at.window = window
			at.low = window
			at.limit = window
		}

		// A missing checkpoint ends a bisection early. The bisection resumes at the next checkpoint
		// whose maximum is below the wanted time.
		if !k.isEventTime || !p.HasRemovedTime || at.window > p.Last {
			return nil
		}
		c, known, err := h.checkpoint(p, at.window)
		if !known || !c.isBelow(k.from) {
			return err
		}
		at.pass(at.window, c)
		at.limit = p.Last + 1
	}
}

// probe narrows a bisection by the checkpoint of a window.
func (h *History) probe(p *sinkstate.HistoryPartition, k timeKey, at *timeScan, window uint64) error {
	c, known, err := h.checkpoint(p, window)
	switch {
	case err != nil:
		return err
	case !known:
		at.limit = window
	case c.isBelow(k.from):
		at.pass(window, c)
	case c.maxTime == unknownTime: // later builds wrote the later checkpoints
		at.low = window + 1
	default:
		at.limit = window
		at.reached = window
	}
	return nil
}

// pass advances a search past a window whose checkpoint stores a maximum below the wanted time.
func (at *timeScan) pass(window uint64, c checkpointEntry) {
	at.window = window + 1
	at.low = window + 1
	at.offset = max(at.offset, c.offset)
}

// isBelow reports whether all event times of the partition, up to the checkpoint, are below from.
func (c checkpointEntry) isBelow(from int64) bool {
	return c.offset == 0 || c.maxTime < eventtime.Clamp(from)
}
