package lake

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"queen/internal/base/human"
)

// maxLine limits the length of one line, in bytes, because a few KB in a bucket may decompress to
// an endless line. A valid record is never larger than a push request (48 MiB).
const maxLine = 64 << 20

// maxZstdWindow limits the memory of a zstd decoder, which allocates the window that a frame's
// header asks for. The sink writes 512 KiB.
const maxZstdWindow = 8 << 20

// ErrStore wraps a failure to read from the store, so that the failure is not reported as damage to
// the lake.
var ErrStore = errors.New("store")

// ObjectStats is what reading one data object found.
type ObjectStats struct {
	Records int64
	Bytes   int64 // size as stored, after compression
	SHA256  string
}

// ReadLines passes each line of a JSONL object, without its LF, to the callback row, and returns their number.
func (c Copy) ReadLines(ctx context.Context, compression string, row func(n int64, line []byte) error) (int64, error) {
	return readLines(io.NewSectionReader(c, 0, c.Size), compression, func(n int64, line []byte) error {
		return cmp.Or(ctx.Err(), row(n, line))
	})
}

// streamLines streams one data object, decompresses it, and passes each line, without its LF, to the
// callback row.
func streamLines(
	ctx context.Context, store Store, key, compression string, row func(n int64, line []byte) error,
) (ObjectStats, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return ObjectStats{}, fmt.Errorf("%w: %w", ErrStore, err)
	}
	defer body.Close()
	sum := sha256.New()
	stored := &download{from: io.TeeReader(body, sum)}
	records, err := readLines(stored, compression, func(n int64, line []byte) error {
		if err := ctx.Err(); err != nil { // a file, or an object that was read ahead, would go on
			return fmt.Errorf("%w: %w", ErrStore, err)
		}
		return row(n, line)
	})
	s := ObjectStats{Records: records, Bytes: stored.n, SHA256: hex.EncodeToString(sum.Sum(nil))}
	if stored.err != nil {
		return s, fmt.Errorf("%w: read %s: %w", ErrStore, key, stored.err)
	}
	return s, err
}

// ReadJSONL passes each record of a JSONL object to the callback row, with its line number counted
// from 1. It stops at the first line that the sink would not have written, or when the callback
// returns an error.
func ReadJSONL(object io.Reader, compression string, row func(n int64, row Row) error) error {
	return (&lineParser{isJSON: json.Valid}).readJSONL(object, compression, row)
}

func (l *lineParser) readJSONL(object io.Reader, compression string, row func(n int64, row Row) error) error {
	_, err := readLines(object, compression, func(n int64, line []byte) error {
		r, err := l.parse(line)
		if err != nil {
			return fmt.Errorf("line %d %w", n, err)
		}
		return row(n, r)
	})
	return err
}

func readLines(stored io.Reader, compression string, row func(n int64, line []byte) error) (int64, error) {
	plain, err := Decompress(stored, compression)
	if err != nil {
		return 0, err
	}
	defer plain.Close()

	in := bufio.NewReaderSize(plain, 1<<16)
	var long []byte
	for n := int64(0); ; {
		part, err := in.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			long = append(long, part...)
			if len(long) > maxLine {
				return n, fmt.Errorf("line %d is longer than %d bytes", n+1, maxLine)
			}
			continue
		}
		if len(long) > 0 {
			long = append(long, part...)
			part = long
		}

		switch {
		case errors.Is(err, io.EOF) && len(part) == 0:
			return n, nil
		case errors.Is(err, io.EOF):
			return n, fmt.Errorf("line %d has no line feed at its end", n+1)
		case err != nil:
			return n, err
		}

		n++
		if err := row(n, bytes.TrimSuffix(part, []byte("\n"))); err != nil {
			return n, err
		}
		long = long[:0]
	}
}

// Decompress returns the content of a stored object. It accepts only what the sink writes: a single
// zstd frame with a checksum, or a single gzip member without a name or a time. Some query engines
// stop after the first frame or member, and would silently miss the records in a second one.
//
// When the returned reader reports io.EOF, the argument stored has been read to its end.
func Decompress(stored io.Reader, compression string) (io.ReadCloser, error) {
	switch compression {
	case "none":
		return io.NopCloser(stored), nil
	case "gzip":
		return openGzip(stored)
	case "zstd":
		return openZstd(stored)
	}
	return nil, fmt.Errorf("unknown compression %q", compression)
}

func openGzip(stored io.Reader) (io.ReadCloser, error) {
	in := bufio.NewReader(stored)
	z, err := gzip.NewReader(in)
	if err != nil {
		return nil, err
	}
	if z.Name != "" || z.Comment != "" || !z.ModTime.IsZero() || len(z.Extra) > 0 {
		return nil, errors.New("gzip member carries a name, a time or other header fields")
	}

	z.Multistream(false)
	return endChecker{ReadCloser: z, check: func() error {
		if _, err := in.ReadByte(); !errors.Is(err, io.EOF) {
			return cmp.Or(err, errors.New("gzip object has more than one member"))
		}
		return nil
	}}, nil
}

func openZstd(stored io.Reader) (io.ReadCloser, error) {
	frame := &frameScanner{}
	in := bufio.NewReader(io.TeeReader(stored, frame))
	head, err := in.Peek(zstd.HeaderMaxSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}

	var header zstd.Header
	if err := header.Decode(head); err != nil {
		return nil, err
	}
	if !header.HasCheckSum {
		return nil, errors.New("zstd frame has no checksum")
	}

	z, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow))
	if err != nil {
		return nil, err
	}
	return endChecker{ReadCloser: z.IOReadCloser(), check: func() error {
		if _, err := io.Copy(io.Discard, in); err != nil {
			return err
		}
		if frame.trailing > 0 {
			return fmt.Errorf("zstd object has %s after its only frame", human.Count(frame.trailing, "byte"))
		}
		return nil
	}}, nil
}

// endChecker is a reader that calls check when it reaches EOF. If check fails, Read returns that
// error instead of io.EOF.
type endChecker struct {
	io.ReadCloser
	check func() error
}

func (e endChecker) Read(p []byte) (int, error) {
	n, err := e.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		return n, cmp.Or(e.check(), err)
	}
	return n, err
}

// download counts the bytes of an object, and tells a failure of the store from wrong content.
type download struct {
	from io.Reader
	n    int64
	err  error // the store's read error, other than io.EOF
}

func (m *download) Read(p []byte) (int, error) {
	n, err := m.from.Read(p)
	m.n += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		m.err = err
	}
	return n, err
}
