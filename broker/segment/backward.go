package segment

import (
	"iter"
	"slices"

	"queen/stages/record"
)

// HeadersBackward is like Headers, but yields the newest append first.
func (v View) HeadersBackward(from, before record.Micros) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		emit := func(seg uint32, entries []byte) bool {
			for i := len(entries)/entryLen - 1; i >= 0; i-- {
				h := entryHeader(entryAt(entries, i), v.store.opts.Generation, seg)
				if from <= h.TS && h.TS < before && !yield(h, nil) {
					return false
				}
			}
			return true
		}

		if !emit(v.tail.Seg, v.openEntriesInRange(from, before)) {
			return
		}
		for _, sealed := range slices.Backward(v.sealed) {
			first, end, err := v.chunkRange(sealed, from, before)
			if err != nil {
				yield(record.Header{}, err)
				return
			}

			for ; end > first; end -= chunksPerRead {
				more, err := v.readChunks(sealed, max(first, end-chunksPerRead), end, func(part []byte) (bool, error) {
					return emit(sealed.seg, part), nil
				})
				if err != nil {
					yield(record.Header{}, err)
				}
				if !more {
					return
				}
			}
		}
	}
}

// backwardStep is how many offsets AppendsBackward goes back with one search.
const backwardStep = 256

// AppendsBackward yields the appends of partition p that contain an offset with low <= offset < end,
// the newest first. The view must have all these offsets. An error ends the sequence.
func (v View) AppendsBackward(p record.PartitionID, low, end int64) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		for next := end; next > low; {
			begin := max(low, next-backwardStep)
			appends, err := v.appendsBetween(p, begin, next)
			if err != nil {
				yield(record.Header{}, err)
				return
			}

			next = begin
			for _, h := range slices.Backward(appends) {
				if !yield(h, nil) {
					return
				}
				next = min(begin, h.Base)
			}
		}
	}
}

// appendsBetween returns the appends of partition p that contain an offset with low <= offset < end.
func (v View) appendsBetween(p record.PartitionID, low, end int64) (appends []record.Header, _ error) {
	first, _, err := v.Find(p, low)
	if err != nil {
		return nil, err
	}
	for h, err := range v.Appends(p, first.TS, low) {
		if err != nil || h.Base >= end {
			return appends, err
		}
		appends = append(appends, h)
	}
	return appends, nil
}
