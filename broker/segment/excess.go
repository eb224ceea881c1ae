package segment

import (
	"sort"

	"queen/stages/record"
)

// Retention by size has to remove the same appends on every node, but each node drops segments at
// its own times. So the size of an append is the length of its frame as it is stored, plus its index
// entries. File headers do not count.

// AppendSize returns the size of the append at a position.
func AppendSize(ref record.Ref) int64 { return int64(ref.Len) + indexBytesPerFrame }

// AppendsSize returns the total size of the appends with TS >= from. It reads at most one chunk of
// an index file.
func (v View) AppendsSize(from record.Micros) (int64, error) {
	older, _, err := v.findLast(func(ts record.Micros, _ int64) bool { return ts < from })
	return v.Size() + v.IndexSize() - int64(v.NumSegments())*segmentHeaderLen - older.end, err
}

// ExcessBelow returns the timestamp below which appends must be removed, so that the remaining
// appends with from <= TS <= through take at most limit bytes. The appends with the newest
// timestamp in that range always remain. The result is 0 if the appends fit.
//
// Nothing below from affects the result, so it does not matter which older segments this node has
// dropped. ExcessBelow reads at most two chunks of index files.
func (v View) ExcessBelow(limit int64, from, through record.Micros) (record.Micros, error) {
	newest, found, err := v.findLast(func(ts record.Micros, _ int64) bool { return ts <= through })
	if !found {
		return 0, err
	}
	excess, found, err := v.findLast(func(_ record.Micros, start int64) bool { return newest.end-start > limit })
	if !found || excess.ts < from {
		return 0, err
	}
	return min(excess.ts+1, newest.ts), nil
}

// placedAppend is an append and its place in a view.
type placedAppend struct {
	ts  record.Micros
	end int64 // total size of this append and of all earlier appends
}

// findLast returns the last append that matches. The argument start is the total size of the
// earlier appends. If an append matches, all earlier appends must match too.
func (v View) findLast(matches func(ts record.Micros, start int64) bool) (last placedAppend, found bool, err error) {
	var sealed *sealedSegment // the last sealed segment whose first append matches
	var start, end int64      // total size of the appends before that segment, and up to its end
	for _, s := range v.sealed {
		if !matches(s.firstTS, end) {
			break
		}
		sealed = s
		start = end
		end += sizeBefore(s.size, s.frames)
	}

	// search looks among the entries of a segment, of which entries[0] has the number first.
	search := func(entries []byte, first int, segmentStart int64) {
		n := sort.Search(len(entries)/entryLen, func(i int) bool {
			e := entryAt(entries, i)
			return !matches(entryTS(e), segmentStart+sizeBefore(int64(entryOff(e)), first+i))
		})
		if n > 0 {
			e := entryAt(entries, n-1)
			last = placedAppend{ts: entryTS(e), end: segmentStart + sizeBefore(entryEnd(e), first+n)}
			found = true
		}
	}

	search(v.entries, 0, end)
	if found || sealed == nil {
		return last, found, nil
	}

	t, err := v.tablesOf(sealed)
	if err != nil {
		return last, false, err
	}
	c := sort.Search(len(t.chunks), func(c int) bool {
		chunk := t.chunks[c]
		return !matches(chunk.firstTS, start+sizeBefore(int64(chunk.off), c*chunkEntries))
	}) - 1
	_, err = v.readChunks(sealed, c, c+1, func(entries []byte) (bool, error) {
		search(entries, c*chunkEntries, start)
		return false, nil
	})
	return last, found, err
}

// sizeBefore returns the size of the first appends of a segment, given the offset at which their
// frames end, and their number.
func sizeBefore(offset int64, appends int) int64 {
	return offset - segmentHeaderLen + int64(appends)*indexBytesPerFrame
}
