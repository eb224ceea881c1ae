package segment

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

// A segment has the same frames at the same positions on every node, and each frame has its own
// checksums. So a segment is repaired frame by frame, and in place: an intact frame is never
// overwritten, even if every copy of the file is damaged somewhere. A frame that is missing counts as
// damaged, so the same procedure fetches a segment that a node lacks.

// File describes a segment file, which need not be attached to a Store.
type File struct {
	FS     vfs.FS
	Path   string
	Queue  record.QueueID
	Seg    uint32
	Length int64  // where the frames should end
	Index  string // path of the index file; empty unless the segment is sealed

	entries []byte // the index of an open segment, if it is attached
}

// Copy reads another node's copy of a segment. It returns the bytes from off on: at least n, unless the
// file ends or is unreadable earlier. An error means that the copy is not available now.
type Copy func(ctx context.Context, off int64, n int) ([]byte, error)

// RepairResult is the outcome of File.Repair.
type RepairResult struct {
	Written int64           // bytes that were replaced or added
	Damaged []record.Header // the appends that are still unreadable
	// Unavailable has the error of each copy that was needed and could not be read. If all its elements
	// are nil, no copy has the Damaged appends.
	Unavailable []error
	Bad         []bool // for each copy, whether it is damaged too
}

// Repair verifies a segment and its index, replaces what is damaged or missing, and syncs the files.
// It asks the copies in order. keeps reports whether an append still exists: the body of any other
// append may have been erased.
//
// The error wraps record.ErrCorrupt if a frame header is lost and there is no index, because the later
// frames can then not be found. The result is valid even after an error.
func (f File) Repair(ctx context.Context, keeps func(record.Header) bool, copies []Copy) (RepairResult, error) {
	r := newRepairer(ctx, f, keeps, copies)
	err := r.repairSegment()
	return r.result, errors.Join(err, r.close())
}

// RepairAppend is like Repair, for the append at off, which still exists.
func (f File) RepairAppend(ctx context.Context, off int64, copies []Copy) (RepairResult, error) {
	r := newRepairer(ctx, f, func(record.Header) bool { return true }, copies)
	_, err := r.repairFrame(off)
	return r.result, errors.Join(err, r.close())
}

// Digest returns the SHA-256 of the frame headers, and the position up to which it has read them. It
// stops at Length, or at the first header that is damaged, missing or a filler's. The headers have the
// checksums of the bodies, so the digest covers the records but does not change when they are erased.
func (f File) Digest(ctx context.Context) (end int64, digest []byte, _ error) {
	r := newRepairer(ctx, f, nil, nil)
	sum := sha256.New()
	for off := int64(segmentHeaderLen); off < f.Length && ctx.Err() == nil; off = end {
		frame := r.readFrame(r.own, off)
		if !frame.isOriginal() {
			break
		}
		sum.Write(frame.header())
		end = off + int64(len(frame.data))
	}
	return end, sum.Sum(nil), errors.Join(ctx.Err(), r.own.err, r.close())
}

// copyReader reads one copy of a segment through a buffer.
type copyReader struct {
	read   Copy
	remote bool
	buf    []byte
	start  int64 // position of buf in the file
	joined bool  // the beginning of buf is from an earlier request than the rest
	err    error // the copy is not available
}

// bytesAt returns n bytes at off, or nil. They are valid until the next call.
func (c *copyReader) bytesAt(ctx context.Context, off int64, n int) []byte {
	has := func() bool { return off >= c.start && off+int64(n) <= c.start+int64(len(c.buf)) }
	if c.err == nil && !has() {
		var kept []byte // the beginning of a frame is not fetched twice
		if off >= c.start && off < c.start+int64(len(c.buf)) && c.remote {
			kept = c.buf[off-c.start:]
		}
		c.start = off
		c.buf, c.err = c.read(ctx, off+int64(len(kept)), n-len(kept))
		if c.joined = kept != nil; c.joined {
			c.buf = slices.Concat(kept, c.buf)
		}
	}

	if c.err != nil || !has() {
		return nil
	}
	return c.buf[off-c.start:][:n]
}

// storedFrame is what one copy has at some position.
type storedFrame struct {
	data   []byte // the whole frame; nil if the header is damaged, or the file ends too early
	fields frameHeader
	intact bool // the body matches its checksums
}

func (f storedFrame) header() []byte { return f.data[:len(f.data)-int(f.fields.bodyLen)] }

// isOriginal reports whether the frame has the header with which it was appended.
func (f storedFrame) isOriginal() bool { return f.data != nil && (f.intact || !isFiller(f.header())) }

// repairer holds the state of one call to Repair.
type repairer struct {
	File
	ctx    context.Context //nolint:containedctx // a repairer lives for one call
	keeps  func(record.Header) bool
	own    *copyReader
	copies []*copyReader
	result RepairResult

	reader   vfs.File // nil until the first read
	size     int64    // of the file, when reader was opened
	writer   vfs.File // nil until the first write
	pending  []byte   // adjacent frames that are not written yet
	pendedAt int64    // position of pending
}

func newRepairer(ctx context.Context, f File, keeps func(record.Header) bool, copies []Copy) *repairer {
	r := &repairer{File: f, ctx: ctx, keeps: keeps}
	r.own = &copyReader{read: r.readOwn}
	for _, c := range copies {
		r.copies = append(r.copies, &copyReader{read: c, remote: true})
	}
	r.result.Unavailable = make([]error, len(copies))
	r.result.Bad = make([]bool, len(copies))
	return r
}

// readOwn is the Copy of the local file.
func (r *repairer) readOwn(_ context.Context, off int64, n int) ([]byte, error) {
	if r.reader == nil && r.size == 0 {
		f, err := r.FS.Open(r.Path)
		if errors.Is(err, fs.ErrNotExist) {
			r.size = -1
			return nil, nil
		}
		if err != nil {
			return nil, err
		}

		r.reader = f
		info, err := f.Stat()
		if err != nil {
			return nil, err
		}
		r.size = min(info.Size(), r.Length)
	}

	if off+int64(n) > r.size {
		return nil, nil
	}
	buf := r.own.buf[:cap(r.own.buf)]
	if len(buf) < max(n, scanBufferSize) {
		buf = make([]byte, max(n, scanBufferSize))
	}
	got, _ := r.reader.ReadAt(buf[:min(int64(len(buf)), r.size-off)], off) // a bad sector is damage
	return buf[:got], nil
}

func (r *repairer) readFrame(c *copyReader, off int64) storedFrame {
	b := c.bytesAt(r.ctx, off, frameHeaderLen)
	if b == nil {
		return storedFrame{}
	}
	n, err := fullHeaderLen(b)
	if err != nil {
		return storedFrame{}
	}

	if b = c.bytesAt(r.ctx, off, n); b == nil {
		return storedFrame{}
	}
	h, err := decodeFrameHeader(b)
	length := frameLen(int(h.bodyLen))
	if err != nil || h.queue != r.Queue || off+length > r.Length {
		return storedFrame{}
	}

	frame := storedFrame{data: c.bytesAt(r.ctx, off, int(length)), fields: h}
	_, _, err = decodeFrame(frame.data)
	if err != nil && c.joined && c.start == off { // the other node may have written a filler between two requests
		c.buf = nil
		frame.data = c.bytesAt(r.ctx, off, int(length))
		_, _, err = decodeFrame(frame.data)
	}
	frame.intact = err == nil
	return frame
}

func (r *repairer) repairSegment() error {
	header := appendSegmentHeader(nil, r.Queue, r.Seg)
	if !bytes.Equal(r.own.bytesAt(r.ctx, 0, segmentHeaderLen), header) && r.own.err == nil {
		if err := r.write(0, header); err != nil {
			return err
		}
	}

	var entries []byte
	for off := int64(segmentHeaderLen); off < r.Length; {
		h, err := r.repairFrame(off)
		if err != nil {
			return err
		}
		length := frameLen(int(h.bodyLen))
		entries = appendEntry(entries, h, uint32(off), uint32(length))
		off += length
	}

	if r.Index == "" {
		return nil
	}
	written, err := rewriteIndex(r.File, entries)
	r.result.Written += written
	return err
}

// repairFrame repairs the frame at off if that is necessary and possible, and returns its header.
func (r *repairer) repairFrame(off int64) (frameHeader, error) {
	own := r.readFrame(r.own, off)
	if err := cmp.Or(r.own.err, r.ctx.Err()); err != nil {
		return frameHeader{}, err
	}
	if r.isUsable(own, off) {
		return own.fields, nil
	}

	best := own
	for i, c := range r.copies {
		other := r.readFrame(c, off)
		switch {
		case c.err != nil:
			r.result.Unavailable[i] = c.err
		case own.isOriginal() && other.isOriginal() && !bytes.Equal(own.header(), other.header()):
			r.result.Unavailable[i] = fmt.Errorf("%s: another node has another append at byte %d", r.Path, off)
		case r.isUsable(other, off):
			return other.fields, r.write(off, other.data)
		default:
			r.result.Bad[i] = true
			if best.data == nil {
				best = other
			}
		}
	}

	if best.data == nil {
		return r.replaceLostHeader(off)
	}
	r.result.Damaged = append(r.result.Damaged, r.describe(best.fields, off))
	if own.data == nil { // the header at least lets a scan pass
		return best.fields, r.write(off, best.data)
	}
	return own.fields, nil
}

func (r *repairer) isUsable(f storedFrame, off int64) bool {
	return f.intact || (f.data != nil && !r.keeps(r.describe(f.fields, off)))
}

func (r *repairer) describe(h frameHeader, off int64) record.Header {
	return entryHeader(appendEntry(nil, h, uint32(off), uint32(frameLen(int(h.bodyLen)))), 0, r.Seg)
}

// replaceLostHeader handles a frame whose header no available copy has. The index says what the frame
// was. Once its append is removed, a filler takes its place, so that the segment can be scanned.
func (r *repairer) replaceLostHeader(off int64) (frameHeader, error) {
	if r.entries == nil && r.Index != "" {
		index := readIfPossible(r.FS, r.Index)
		if sealed, err := decodeIndex(index, r.Queue, r.Seg); err == nil {
			r.entries = index[indexHeaderLen:][:sealed.frames*entryLen]
		}
	}

	e := entryAtOffset(r.entries, off)
	if e == nil {
		return frameHeader{}, corruptionError(r.Path, off, errors.New("no available copy has this frame header"))
	}

	h := entryHeader(e, 0, r.Seg)
	filler := newFiller(r.Queue, h, entryMaxTime(e))
	fields, err := decodeFrameHeader(filler[:len(filler)-int(bodyLen(h.Ref.Len))])
	if err != nil || r.keeps(h) || errors.Join(r.result.Unavailable...) != nil {
		r.result.Damaged = append(r.result.Damaged, h)
		return fields, err
	}
	return fields, r.write(off, filler)
}

// write replaces the bytes at off, at the latest in close.
func (r *repairer) write(off int64, b []byte) error {
	if off != r.pendedAt+int64(len(r.pending)) || len(r.pending) >= maxCoalescedRead {
		if err := r.flush(); err != nil {
			return err
		}
		r.pendedAt = off
	}
	r.pending = append(r.pending, b...)
	return nil
}

func (r *repairer) flush() (err error) {
	if len(r.pending) == 0 {
		return nil
	}
	if r.writer == nil {
		if err := r.FS.MkdirAll(r.FS.PathDir(r.Path), 0o755); err != nil {
			return err
		}
		if r.writer, err = r.FS.OpenReadWrite(r.Path, writeCategory); err != nil {
			return err
		}
	}

	n, err := r.writer.WriteAt(r.pending, r.pendedAt)
	durable.StartWriteback(r.writer, r.pendedAt, int64(n))
	r.result.Written += int64(n)
	r.pending = r.pending[:0]
	return err
}

func (r *repairer) close() error {
	err := r.flush()
	if r.reader != nil {
		err = errors.Join(err, r.reader.Close())
	}
	if r.writer != nil {
		err = errors.Join(err, r.writer.Sync(), r.writer.Close())
	}
	if r.writer != nil && r.reader == nil { // the file is new
		err = errors.Join(err, durable.SyncDir(r.FS, r.FS.PathDir(r.Path)))
	}
	return err
}

// rewriteIndex makes the index file of a sealed segment match the entries. It writes in place, so that
// open handles and the links of snapshots see the change.
func rewriteIndex(f File, entries []byte) (written int64, _ error) {
	index := encodeIndex(f.Queue, f.Seg, entries)
	if bytes.HasPrefix(readIfPossible(f.FS, f.Index), index) {
		return 0, nil
	}
	w, err := f.FS.OpenReadWrite(f.Index, writeCategory)
	if err != nil {
		return 0, err
	}
	n, err := w.WriteAt(index, 0)
	return int64(n), errors.Join(err, w.Sync(), w.Close())
}

// readIfPossible returns as much of a file as can be read.
func readIfPossible(disk vfs.FS, path string) []byte {
	f, err := disk.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	b, _ := io.ReadAll(f)
	return b
}
