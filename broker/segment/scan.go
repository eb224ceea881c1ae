package segment

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. An index entry
// describes one frame, including where the frame is in the file.

// scanBufferSize is how much a scan reads at once. A scan needs only the frame headers, so it skips
// the rest of a longer frame.
const scanBufferSize = 256 << 10

// scanner reads a file at increasing offsets through one buffer.
type scanner struct {
	f     vfs.File
	path  string
	limit int64 // nothing at or after this position is read
	buf   []byte
	start int64 // position of buf in the file
}

// readAt returns n bytes at off. It fails with a ShortError if they extend past the limit.
func (sc *scanner) readAt(off int64, n int) ([]byte, error) {
	if off+int64(n) > sc.limit {
		return nil, &ShortError{File: sc.path, Wanted: off + int64(n), Found: sc.limit}
	}

	if off < sc.start || off+int64(n) > sc.start+int64(len(sc.buf)) {
		length := int(min(int64(max(n, scanBufferSize)), sc.limit-off))
		if cap(sc.buf) < length {
			sc.buf = make([]byte, length)
		}
		sc.buf = sc.buf[:length]
		sc.start = off
		if err := readFull(sc.f, sc.path, sc.buf, off); err != nil {
			return nil, err
		}
	}
	return sc.buf[off-sc.start:][:n], nil
}

// readFull reads all of b at off. A read error is reported as corruption.
func readFull(f io.ReaderAt, path string, b []byte, off int64) error {
	n, err := f.ReadAt(b, off)
	if n == len(b) {
		return nil
	}
	if err == nil || errors.Is(err, io.EOF) {
		err = fmt.Errorf("file ends %d bytes early", len(b)-n)
	}
	return corruptionError(path, off+int64(n), err)
}

// scanSegment reads the frame headers in the first size bytes of a segment, and returns their index
// entries. size must be the end of a frame: a frame that extends beyond size gives a ShortError.
// The records are not verified here, but later, when they are read.
func scanSegment(fs vfs.FS, path string, size int64, queue record.QueueID, seg uint32) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	entries, err := scanFrames(&scanner{f: f, path: path, limit: size}, queue, seg)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	return entries, nil
}

func scanFrames(sc *scanner, queue record.QueueID, seg uint32) ([]byte, error) {
	b, err := sc.readAt(0, segmentHeaderLen)
	if err != nil {
		return nil, err
	}
	if err := checkSegmentHeader(b, queue, seg); err != nil {
		return nil, corruptionError(sc.path, 0, err)
	}

	var entries []byte
	last := record.Beginning
	for off := int64(segmentHeaderLen); off < sc.limit; {
		h, length, err := sc.readFrameHeader(off)
		if err != nil {
			return nil, err
		}
		if h.queue != queue || h.ts < last {
			return nil, corruptionError(sc.path, off,
				fmt.Errorf("unexpected frame: queue %d, timestamp %d after %d", h.queue, h.ts, last))
		}

		last = h.ts
		entries = appendEntry(entries, h, uint32(off), uint32(length))
		off += length
	}

	if len(entries) == 0 {
		return nil, &ShortError{File: sc.path, Wanted: segmentHeaderLen + frameHeaderLen, Found: sc.limit}
	}
	return entries, nil
}

// readFrameHeader reads the frame header at off and returns it with the length of the whole frame,
// which must not extend past the limit.
func (sc *scanner) readFrameHeader(off int64) (frameHeader, int64, error) {
	b, err := sc.readAt(off, frameHeaderLen)
	if err != nil {
		return frameHeader{}, 0, err
	}
	n, err := fullHeaderLen(b)
	if err != nil {
		return frameHeader{}, 0, corruptionError(sc.path, off, err)
	}

	if b, err = sc.readAt(off, n); err != nil {
		return frameHeader{}, 0, err
	}
	h, err := decodeFrameHeader(b)
	if err != nil {
		return frameHeader{}, 0, corruptionError(sc.path, off, err)
	}

	length := frameLen(int(h.bodyLen))
	if off+length > sc.limit {
		return frameHeader{}, 0, &ShortError{File: sc.path, Wanted: off + length, Found: sc.limit}
	}
	return h, length, nil
}
