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

// togetherBytes is the most that adjacent frames may have together to be read at once.
const togetherBytes = 1 << 20

// buffers is a pool of read buffers.
type buffers struct{ pool sync.Pool }

func (p *buffers) get(n int) []byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:n]
	}
	return make([]byte, n, max(n, 64<<10))
}

func (p *buffers) put(b []byte) {
	if cap(b) <= keepBuffer {
		p.pool.Put(&b)
	}
}

// Bodies calls into once for each append, in the given order. The Body is valid until into returns.
//
// Each frame is verified first: the header and block checksums, its queue and partition, and that
// its header is the one that was listed. Whether the body decodes to as many records as the header
// says is verified while into reads them, or afterwards if into did not read them all. A listing of
// another generation is record.ErrStaleRef. Any other mismatch wraps record.ErrCorrupt and names
// file and position. An error of into is returned unchanged. Bodies may run on many goroutines.
//
// A window (list.K > 0) is read completely, and in another order than it was written. So its
// segments are mapped, and the frames of a group are touched before the first one is used: that way
// their cache misses overlap. Other listings, and segments that can't be mapped, are read from the
// files, with one read for adjacent frames. The exception is a listing with a frame that is too
// large for the buffer pool: its segments are mapped too, because a slow client would otherwise
// hold a buffer of up to 48 MiB. into sees the same bytes in all cases.
func (s *Store) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(i int, b record.Body) error,
) error {
	if len(appends) == 0 {
		return nil
	}
	if list.Gen != s.o.Generation {
		return fmt.Errorf("queue %d: listing of generation %d, the store has %d: %w",
			list.Queue, list.Gen, s.o.Generation, record.ErrStaleRef)
	}
	r := &reader{s: s, list: list, into: into}
	r.body.init()
	if list.K > 0 || slices.ContainsFunc(appends, func(a record.Append) bool { return a.Len > keepBuffer }) {
		r.openAll(ctx, appends)
	}
	defer r.closeAll()
	return r.read(ctx, appends)
}

// reader is one call of Bodies.
type reader struct {
	s      *Store
	list   *record.Listing
	into   func(i int, b record.Body) error
	body   body
	buf    []byte
	low    uint32   // number of the segment in files[0]
	files  []source // by segment, unless there are too many
	one    source   // used otherwise: the last segment that was read
	mapped bool     // at least one of files is mapped
	frames [touchTogether][]byte
	seen   byte // result of touch, kept so that the compiler does not remove the loads
}

// source provides the frames of one segment for one call: from a mapping, or from a file that is
// opened at the first read.
type source struct {
	seg  uint32 // 0: not used yet
	path string
	m    *mapping
	f    *handle
}

// source returns the source of a segment.
func (r *reader) source(seg uint32) *source {
	if i := seg - r.low; uint64(i) < uint64(len(r.files)) { // a segment below low wraps around to a huge index
		return &r.files[i]
	}
	if r.one.seg != seg {
		r.close(&r.one)
		r.one = source{seg: seg, path: r.path(seg)}
	}
	return &r.one
}

func (r *reader) path(seg uint32) string {
	return r.s.o.FS.PathJoin(r.s.queueDir(r.list.Queue), segmentName(seg))
}

func (r *reader) close(x *source) {
	if x.m != nil {
		r.s.maps.release(x.m)
	}
	if x.f != nil {
		r.s.handles.release(x.f)
	}
	*x = source{}
}

func (r *reader) closeAll() {
	for i := range r.files {
		r.close(&r.files[i])
	}
	r.close(&r.one)
	if r.buf != nil {
		r.s.buffers.put(r.buf)
	}
}

// read reads all appends. If the disk cannot return a mapped page, or the file was cut, this
// goroutine gets a fault; read converts it to an error that names the file.
func (r *reader) read(ctx context.Context, appends []record.Append) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(r.mapped))
	defer func() {
		if p := recover(); p != nil {
			err = r.fault(p)
		}
	}()
	for first := 0; first < len(appends); {
		if err := ctx.Err(); err != nil {
			return err
		}
		end, err := r.readSome(appends, first)
		if err != nil {
			return err
		}
		first = end
	}
	return nil
}

// readSome reads some appends, starting with first, and returns the index after the last of them.
func (r *reader) readSome(appends []record.Append, first int) (end int, err error) {
	x := r.source(appends[first].Seg)
	if x.m != nil {
		return r.readMapped(appends, first)
	}
	end, size := together(appends, first)
	return end, r.readTogether(x, appends, first, end, size)
}

// together returns how many frames, starting with first, are adjacent in one segment.
func together(appends []record.Append, first int) (end int, size int64) {
	last := appends[first]
	size = int64(last.Len)
	for end = first + 1; end < len(appends); end++ {
		a := appends[end]
		if a.Seg != last.Seg || int64(a.Off) != int64(last.Off)+int64(last.Len) || size+int64(a.Len) > togetherBytes {
			break
		}
		size += int64(a.Len)
		last = a
	}
	return end, size
}

// readTogether reads adjacent frames with one read.
func (r *reader) readTogether(x *source, appends []record.Append, first, end int, size int64) (err error) {
	off := int64(appends[first].Off)
	if x.f == nil {
		x.f, err = r.s.handles.acquire(x.path)
	}
	if err = r.s.stale(r.list.Queue, x.seg, err); errors.Is(err, fs.ErrNotExist) {
		return damaged(x.path, off, err)
	}
	if err != nil {
		return err
	}
	if int64(cap(r.buf)) < size {
		if r.buf != nil {
			r.s.buffers.put(r.buf)
		}
		r.buf = r.s.buffers.get(int(size))
	}
	buf := r.buf[:size]
	if err := readFull(x.f, x.path, buf, off); err != nil {
		return err
	}
	for i, rest := first, buf; i < end; i++ {
		n := appends[i].Len
		if err := r.hand(i, appends[i], rest[:n], x.path); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// hand verifies the frame of append i and passes its body to into.
func (r *reader) hand(i int, a record.Append, frame []byte, path string) error {
	b := &r.body
	b.path = path
	b.whole = false
	if err := b.open(frame, r.list, a); err != nil {
		return damaged(path, int64(a.Off), err)
	}
	if err := r.into(i, b); err != nil || b.whole {
		return err
	}
	n, err := countMessages(b.block)
	if err == nil && n != int(b.header.Count) {
		err = fmt.Errorf("body holds %d records, its header says %d", n, b.header.Count)
	}
	if err != nil {
		return damaged(path, int64(a.Off), err)
	}
	return nil
}

// open verifies that the bytes are the listed frame.
func (b *body) open(frame []byte, list *record.Listing, a record.Append) error {
	h, block, err := decodeFrame(frame)
	if err != nil {
		return err
	}
	if want := list.Partitions[a.Partition].ID; h.queue != list.Queue || h.partition != want {
		return fmt.Errorf("another frame is here: of queue %d, partition %d, wanted %d, %d",
			h.queue, h.partition, list.Queue, want)
	}
	if h.shown != a.Checksum {
		return fmt.Errorf("another frame is here: partition %d, stamp %d, offset %d, %d records is not what was listed",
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
