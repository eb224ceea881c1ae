package history

import (
	"cmp"
	"errors"
	"os"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

// seekKey identifies a search for a partition's first record at or after an offset, starting at a
// given window.
type seekKey struct {
	partition record.PartitionID
	offset    int64
	window    uint64
	// findsErased means that the search may end at an erased record.
	findsErased bool
}

// progress is the position of a search. The record is not before this window and offset.
type progress struct {
	window uint64
	offset int64
	// limit is the upper bound of a bisection: the checkpoints from window to limit-1 may still
	// advance the search.
	limit uint64
	// erased counts the erased records that the search has passed.
	erased int64
	// isCounted means that the offsets before the record were reported as skipped.
	isCounted bool
	// readsOn means that a consumer has read the partition up to the end of an earlier window.
	readsOn bool
}

// passHole advances a search past the erased records of a hole.
func (at *progress) passHole(hole row) {
	at.erased += hole.offset + 1 - max(hole.first, at.offset)
	at.offset = hole.offset + 1
}

// seek continues a search. It returns the window and the offset of the record, and the table that
// contains the record. If the lake contains no such record below p.LogStart, the offset is
// p.LogStart and the table is nil. The argument when selects whether uncached windows are loaded.
//
// Checkpoints only let the search skip windows. So a missing checkpoint slows the search, but never
// hides a record.
func (h *History) seek(p *sinkstate.HistoryPartition, k seekKey, when need) (progress, *table, error) {
	at, known := h.seeks.get(k)
	if !known {
		at = progress{window: k.window, offset: k.offset}
	}
	defer func() { h.seeks.set(k, at) }()

	for {
		if err := h.bisect(p, &at); err != nil {
			return at, nil, err
		}
		if next := p.Excluded.Skip(at.window); next > at.window {
			at.window = next
			at.limit = p.Last + 1
			continue
		}
		found := at
		found.offset = p.LogStart
		if at.window > p.Last || at.offset >= p.LogStart {
			return found, nil, nil
		}

		v, err := h.window(p, at.window, ifCached)
		if err == nil {
			s := findOffset(v.table, p, at.offset)
			isFound := s.scan()
			for ; isFound && s.isHole && !k.findsErased && s.first < p.LogStart; isFound = s.scan() {
				at.passHole(s.row)
			}

			found.erased = at.erased
			switch {
			case s.err != nil:
				return at, nil, pendingIfEvicted(s.err)
			case at.offset >= p.LogStart, isFound && s.first >= p.LogStart:
				return found, nil, nil
			case isFound:
				found.offset = max(s.first, at.offset)
				return found, v.table, nil
			}
		}
		if errors.Is(err, sinkstate.ErrHistoryPending) {
			return at, nil, err
		}

		if err == nil && h.cache.has(key{queue: p.QueueID, kind: windowKind, k: at.window + 1}) {
			at.window++ // the next window costs no further request, unlike a checkpoint
			continue
		}

		// The window lacks the record, or its checkpoint may show that without a download.
		position, known, checkpointErr := h.position(p, at.window)
		switch {
		case checkpointErr != nil:
			return at, nil, checkpointErr
		case known && (err == nil || position <= at.offset):
			at.window++
			at.offset = max(at.offset, position)
			at.limit = p.Last + 1
		case err == nil:
			at.window++
		case errors.Is(err, errNotCached) && when == now:
			_, _ = h.window(p, at.window, now)
			return at, nil, sinkstate.ErrHistoryPending
		case known || at.offset == 0 || !isOfOneObject(err):
			return at, nil, err
		default:
			later, laterErr := h.windowAfterDamage(p, at)
			if later == 0 {
				return at, nil, cmp.Or(laterErr, err)
			}
			at.window = later
		}
	}
}

// windowAfterDamage lets a search skip a window that cannot be read and has no checkpoint. It
// returns the next window with a record of the partition, or 0 if the search needs an earlier
// record than that.
func (h *History) windowAfterDamage(p *sinkstate.HistoryPartition, at progress) (uint64, error) {
	for k := at.window + 1; k <= min(p.Last, at.window+uint64(h.opts.CheckpointEvery)); k++ {
		v, err := h.window(p, k, now)
		if isOfOneObject(err) {
			continue
		} else if err != nil {
			return 0, err
		}

		s := findOffset(v.table, p, 0)
		switch isFound := s.scan(); {
		case s.err != nil || (isFound && s.first > at.offset):
			return 0, pendingIfEvicted(s.err)
		case isFound:
			return k, nil
		}
	}
	return 0, nil
}

// middle returns the checkpoint from first to limit-1 that a bisection reads next. It prefers the
// multiples of CheckpointEvery, because the sink wrote only those checkpoints before the queue's
// history was enabled.
func (h *History) middle(first, limit uint64) uint64 {
	every := uint64(h.opts.CheckpointEvery)
	k := first + (limit-first)/2
	switch below := k - k%every; {
	case below >= first:
		return below
	case below+every < limit:
		return below + every
	}
	return k
}

// bisect advances a search past the last checkpoint that is not beyond the wanted offset.
func (h *History) bisect(p *sinkstate.HistoryPartition, at *progress) error {
	for at.window < at.limit {
		k := h.middle(at.window, at.limit)
		position, known, err := h.position(p, k)
		switch {
		case err != nil:
			return err
		case known && position <= at.offset:
			at.window = k + 1
		default:
			at.limit = k
		}
	}
	return nil
}

// windowAt returns the lowest window number >= first whose window ends after the given time, or
// q.Last+1.
func (h *History) windowAt(q sinkstate.HistoryQueue, first uint64, at record.Micros) (uint64, error) {
	for limit := q.Last + 1; first < limit; {
		k := first + (limit-first)/2
		end, err := h.end(q, k)
		switch {
		case err != nil:
			return 0, err
		case end <= at:
			first = k + 1
		default:
			limit = k
		}
	}
	return first, nil
}

// findOffset returns a scanner at the first record of a partition at or after an offset. It skips
// the records of an earlier partition with the same name.
func findOffset(t *table, p *sinkstate.HistoryPartition, offset int64) *scanner {
	return t.find(p.Name, func(r row) bool { return r.ts >= p.Created && r.offset >= offset })
}

// pendingIfEvicted converts the error of scanning an evicted table to sinkstate.ErrHistoryPending.
func pendingIfEvicted(err error) error {
	if errors.Is(err, os.ErrClosed) {
		return sinkstate.ErrHistoryPending
	}
	return err
}
