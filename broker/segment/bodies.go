package segment

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime/debug"
	"slices"
	"sync"

	"queen/internal/record"
)

// maxCoalescedRead limits the total size of adjacent frames that are read with one call.
const maxCoalescedRead = 1 << 20

// bufferPool is a pool of read buffers.
type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) get(n int) []byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:n]
	}
	return make([]byte, n, max(n, 64<<10))
}

func (p *bufferPool) put(b []byte) {
	if cap(b) <= maxPooledBuffer {
		p.pool.Put(&b)
	}
}

// Bodies calls visit once for each append, in the given order. The Body is valid until visit
// returns.
//
// Each frame is verified first: the header and block checksums, its queue and partition, and that
// its header matches the listing. The record count is verified while visit reads the records, or
// afterwards if it did not read them all. A listing of another generation gives record.ErrStaleRef.
// Any other mismatch wraps record.ErrCorrupt and names the file and offset. An error from visit is
// returned unchanged. Bodies is safe for concurrent use.
//
// A window (list.K > 0) is read completely, and not in write order. Its segments are therefore
// memory-mapped, and frames are prefetched in batches so that their cache misses overlap. Other
// listings, and segments that cannot be mapped, are read from the files, with one read for adjacent
// frames. A listing with a frame that is too large for the buffer pool is also mapped, because a
// slow client would otherwise hold a buffer of up to 48 MiB. visit sees the same bytes in all
// cases.
func (s *Store) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, visit func(i int, b record.Body) error,
) error {
	if len(appends) == 0 {
		return nil
	}
	if list.Gen != s.opts.Generation {
		return fmt.Errorf("queue %d: listing has generation %d, store has %d: %w",
			list.Queue, list.Gen, s.opts.Generation, record.ErrStaleRef)
	}
	r := &bodyReader{store: s, list: list, visit: visit}
	r.body.init()
	if list.K > 0 || slices.ContainsFunc(appends, func(a record.Append) bool { return a.Len > maxPooledBuffer }) {
		r.mapSegments(ctx, appends)
	}
	defer r.closeAll()
	return r.read(ctx, appends)
}

// bodyReader holds the state of one call to Bodies.
type bodyReader struct {
	store      *Store
	list       *record.Listing
	visit      func(i int, b record.Body) error
	body       frameBody
	buf        []byte
	firstSeg   uint32          // number of the segment in files[0]
	files      []segmentSource // by segment, unless there are too many
	current    segmentSource   // used otherwise: the last segment that was read
	mapped     bool            // at least one of files is mapped
	frames     [prefetchFrames][]byte
	prefetched byte // result of prefetch, kept so that the compiler does not remove the loads
}

// segmentSource provides the frames of one segment for one call: from a mapping, or from a file
// that is opened at the first read.
type segmentSource struct {
	seg     uint32 // 0: not used yet
	path    string
	mapping *mapping
	file    *handle
}

// source returns the source of a segment.
func (r *bodyReader) source(seg uint32) *segmentSource {
	if i := seg - r.firstSeg; uint64(i) < uint64(len(r.files)) { // a segment below low wraps around to a huge index
		return &r.files[i]
	}
	if r.current.seg != seg {
		r.close(&r.current)
		r.current = segmentSource{seg: seg, path: r.path(seg)}
	}
	return &r.current
}

func (r *bodyReader) path(seg uint32) string {
	return r.store.opts.FS.PathJoin(r.store.queueDir(r.list.Queue), segmentName(seg))
}

func (r *bodyReader) close(src *segmentSource) {
	if src.mapping != nil {
		r.store.mmaps.release(src.mapping)
	}
	if src.file != nil {
		r.store.handles.release(src.file)
	}
	*src = segmentSource{}
}

func (r *bodyReader) closeAll() {
	for i := range r.files {
		r.close(&r.files[i])
	}
	r.close(&r.current)
	if r.buf != nil {
		r.store.buffers.put(r.buf)
	}
}

// read reads all appends. Accessing a mapped page that is unreadable or was truncated causes a
// memory fault, which is converted to an error that names the file.
func (r *bodyReader) read(ctx context.Context, appends []record.Append) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(r.mapped))
	defer func() {
		if p := recover(); p != nil {
			err = r.faultToError(p)
		}
	}()
	for first := 0; first < len(appends); {
		if err := ctx.Err(); err != nil {
			return err
		}
		end, err := r.readBatch(appends, first)
		if err != nil {
			return err
		}
		first = end
	}
	return nil
}

// readBatch reads some appends, starting with first, and returns the index after the last of them.
func (r *bodyReader) readBatch(appends []record.Append, first int) (end int, err error) {
	src := r.source(appends[first].Seg)
	if src.mapping != nil {
		return r.readMapped(appends, first)
	}
	end, size := adjacentFrames(appends, first)
	return end, r.readAdjacent(src, appends, first, end, size)
}

// adjacentFrames returns the end index and total size of the adjacent frames that start at first.
func adjacentFrames(appends []record.Append, first int) (end int, size int64) {
	last := appends[first]
	size = int64(last.Len)
	for end = first + 1; end < len(appends); end++ {
		a := appends[end]
		if a.Seg != last.Seg || int64(a.Off) != int64(last.Off)+int64(last.Len) ||
			size+int64(a.Len) > maxCoalescedRead {
			break
		}
		size += int64(a.Len)
		last = a
	}
	return end, size
}

// readAdjacent reads adjacent frames with one read.
func (r *bodyReader) readAdjacent(src *segmentSource, appends []record.Append, first, end int, size int64) (err error) {
	off := int64(appends[first].Off)
	if src.file == nil {
		src.file, err = r.store.handles.acquire(src.path)
	}
	if err = r.store.wrapIfDropped(r.list.Queue, src.seg, err); errors.Is(err, fs.ErrNotExist) {
		return corruptionError(src.path, off, err)
	}
	if err != nil {
		return err
	}
	if int64(cap(r.buf)) < size {
		if r.buf != nil {
			r.store.buffers.put(r.buf)
		}
		r.buf = r.store.buffers.get(int(size))
	}
	buf := r.buf[:size]
	if err := readFull(src.file, src.path, buf, off); err != nil {
		return err
	}
	for i, rest := first, buf; i < end; i++ {
		n := appends[i].Len
		if err := r.visitFrame(i, appends[i], rest[:n], src.path); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// visitFrame verifies the frame of append i and passes its body to visit.
func (r *bodyReader) visitFrame(i int, a record.Append, frame []byte, path string) error {
	b := &r.body
	b.path = path
	b.countVerified = false
	if err := b.load(frame, r.list, a); err != nil {
		return corruptionError(path, int64(a.Off), err)
	}
	if err := r.visit(i, b); err != nil || b.countVerified {
		return err
	}
	n, err := countMessages(b.block)
	if err == nil && n != int(b.header.Count) {
		err = fmt.Errorf("body has %d records, header declares %d", n, b.header.Count)
	}
	if err != nil {
		return corruptionError(path, int64(a.Off), err)
	}
	return nil
}

// load verifies that frame matches the listed append and points b at its records.
func (b *frameBody) load(frame []byte, list *record.Listing, a record.Append) error {
	h, block, err := decodeFrame(frame)
	if err != nil {
		return err
	}
	if want := list.Partitions[a.Partition].ID; h.queue != list.Queue || h.partition != want {
		return fmt.Errorf("frame does not match the listing: queue %d, partition %d, expected %d, %d",
			h.queue, h.partition, list.Queue, want)
	}
	if h.fingerprint != a.Checksum {
		return fmt.Errorf("frame does not match the listing: partition %d, timestamp %d, offset %d, %d records",
			h.partition, h.ts, h.base, h.count)
	}
	b.block = block
	b.header = record.Header{
		TS:        h.ts,
		Partition: h.partition,
		Base:      h.base,
		Count:     h.count,
		Weight:    h.weight,
		Flags:     h.flags,
		Ref:       record.Ref{Gen: list.Gen, Seg: a.Seg, Off: a.Off, Len: a.Len},
	}
	return nil
}
