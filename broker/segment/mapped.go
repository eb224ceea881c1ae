package segment

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"unsafe"

	"queen/internal/record"
)

// prefetchFrames frames are prefetched before the first of them is used. Only the first
// prefetchBytes of each are loaded; after that, the CPU detects the sequential read and prefetches
// the rest.
const (
	prefetchFrames = 32
	prefetchBytes  = 4 << 10
	cacheLine      = 64
)

// mapSegments prepares the segments that hold the appends of a window: their paths, and their
// mappings where possible. It does nothing if there are too many segments.
//
// The open segment is mapped up to the end of the last applied frame: bytes below that never
// change, and the file only grows.
func (r *bodyReader) mapSegments(ctx context.Context, appends []record.Append) {
	low := appends[0].Seg
	high := appends[0].Seg
	for i := range appends {
		low = min(low, appends[i].Seg)
		high = max(high, appends[i].Seg)
	}
	if high-low >= maxMappingsPerCall {
		return
	}
	var ends [maxMappingsPerCall]int64 // end of the part that is needed of each segment
	for i := range appends {
		a := &appends[i]
		ends[a.Seg-low] = max(ends[a.Seg-low], int64(a.Off)+int64(a.Len))
	}
	r.firstSeg = low
	r.files = make([]segmentSource, high-low+1)
	view := r.store.View(r.list.Queue)
	for i, end := range ends[:len(r.files)] {
		if end == 0 {
			continue
		}
		src := &r.files[i]
		src.seg = low + uint32(i)
		src.path = r.path(src.seg)
		if size := view.segmentSize(src.seg); end <= size {
			src.mapping = r.store.mmaps.acquire(ctx, mapKey{queue: view.queue, seg: src.seg}, src.path, end, size)
		}
		r.mapped = r.mapped || src.mapping != nil
	}
}

// segmentSize returns the length of a segment up to its last frame, or 0 if there is no such
// segment.
func (v View) segmentSize(seg uint32) int64 {
	if i, ok := slices.BinarySearchFunc(v.sealed, seg, func(x *sealedSegment, seg uint32) int {
		return cmp.Compare(x.seg, seg)
	}); ok {
		return v.sealed[i].size
	}
	if seg == v.tail.Seg && len(v.entries) > 0 {
		return v.tail.Len
	}
	return 0
}

// readMapped reads the next frames that lie in mapped segments, at most prefetchFrames.
func (r *bodyReader) readMapped(appends []record.Append, first int) (end int, err error) {
	n := 0
	for ; n < prefetchFrames && first+n < len(appends); n++ {
		a := &appends[first+n]
		src := r.source(a.Seg)
		if src.mapping == nil {
			break
		}
		r.frames[n] = src.mapping.data[a.Off:][:a.Len:a.Len] // inside the mapping: mapSegments has checked that
	}
	for _, frame := range r.frames[:n] {
		r.prefetched ^= prefetch(frame)
	}
	for i := first; i < first+n; i++ {
		if err := r.visitFrame(i, appends[i], r.frames[i-first], r.source(appends[i].Seg).path); err != nil {
			return 0, err
		}
	}
	return first + n, nil
}

// prefetch loads one byte of each cache line. The loads do not depend on each other, so the
// processor runs as many of them in parallel as it can.
func prefetch(frame []byte) (sum byte) {
	for i := 0; i < min(len(frame), prefetchBytes); i += cacheLine {
		sum ^= frame[i]
	}
	return sum
}

// faultToError converts a fault on a mapped page to an error. It panics again with anything else.
func (r *bodyReader) faultToError(p any) error {
	fault, ok := p.(interface {
		error
		Addr() uintptr
	})
	if !ok {
		panic(p)
	}
	for i := range r.files {
		m := r.files[i].mapping
		if m == nil || len(m.data) == 0 {
			continue
		}
		start := uintptr(unsafe.Pointer(unsafe.SliceData(m.data)))
		if off := fault.Addr() - start; off < uintptr(len(m.data)) {
			return corruptionError(m.path, int64(off),
				errors.New("cannot read mapped page: I/O error or truncated file"))
		}
	}
	panic(p)
}
