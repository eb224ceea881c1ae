package table

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"slices"

	"queen/internal/iceberg"
	"queen/internal/lake/parquetfile"
	"queen/upload/s3client"
)

const (
	// tailBytes is how much of a large source is read first. It has the footer of most objects.
	tailBytes = 128 << 10
	// footerExpansion is the size of a parsed footer, in multiples of its size in the file.
	footerExpansion = 24
)

// largeFile is the content of a source that need not fit into memory. Its end is read first, because the
// footer is there. One more request reads the rest from the start. Only the fixed columns of one row group
// are in memory at a time, so the Parquet reader must take the row groups in order.
type largeFile struct {
	ctx    context.Context
	client *s3client.Client
	source iceberg.Source
	permit *permit
	err    error // the first error of a read

	tail []byte // the last bytes of the file

	body   io.ReadCloser // nil before the first read
	read   int64         // the offset of body
	sum    hash.Hash     // of the bytes before read
	groups []parquetfile.Group
	piece  []byte // the bytes just before read
}

// openLargeFile checks that a source exists, and reads its end.
func openLargeFile(ctx context.Context, c *s3client.Client, source iceberg.Source, p *permit) (content, error) {
	switch size, found, err := c.Head(ctx, source.Key); {
	case err != nil:
		return nil, asProblem(err)
	case !found:
		return nil, errNotInBucket
	case size != source.Bytes:
		return nil, wrongSize(source)
	}

	// The first piece is the magic bytes.
	f := &largeFile{ctx: ctx, client: c, source: source, permit: p, sum: sha256.New()}
	f.groups = []parquetfile.Group{{End: int64(len("PAR1"))}}
	return f, f.readTail(source.Bytes - tailBytes)
}

// readTail makes the tail begin at an earlier offset.
func (f *largeFile) readTail(offset int64) error {
	if err := f.permit.extend(footerExpansion * (f.source.Bytes - offset - tailBytes)); err != nil {
		return err
	}
	front := make([]byte, f.tailStart()-offset)
	_, err := f.client.ReadAt(f.ctx, f.source.Key, front, offset)
	f.tail = append(front, f.tail...)
	return asProblem(err)
}

func (f *largeFile) tailStart() int64 { return f.source.Bytes - int64(len(f.tail)) }

func (f *largeFile) prepare(groups []parquetfile.Group, memory int64) error {
	largest := int64(bufferBytes) // a row group of an early layout may be larger
	for _, g := range groups {
		largest = max(largest, g.End-g.Start)
	}
	f.groups = groups
	return f.permit.extend(max(0, memory) + largest - bufferBytes + footerExpansion*int64(len(f.tail)-tailBytes))
}

// ReadAt implements io.ReaderAt, but is not safe for concurrent use.
func (f *largeFile) ReadAt(p []byte, offset int64) (int, error) {
	if f.err == nil {
		f.err = f.readAt(p, offset)
	}
	if f.err != nil {
		return 0, f.err
	}
	return len(p), nil
}

func (f *largeFile) readAt(p []byte, offset int64) error {
	end := offset + int64(len(p))
	switch {
	case offset < 0 || end > f.source.Bytes:
		return unreadable(io.ErrUnexpectedEOF)
	case offset >= f.tailStart():
		copy(p, f.tail[offset-f.tailStart():])
		return nil
	case len(f.groups) == 0 && end >= f.source.Bytes-int64(len("sizePAR1")): // a long footer
		if err := f.readTail(offset); err != nil {
			return err
		}
		return f.readAt(p, offset)
	}

	for end > f.read && len(f.groups) > 0 {
		if err := f.readGroup(); err != nil {
			return err
		}
	}

	start := f.read - int64(len(f.piece))
	if offset < start || end > f.read {
		return unreadable(fmt.Errorf("bytes %d to %d are outside the current row group", offset, end))
	}
	copy(p, f.piece[offset-start:])
	return nil
}

// readGroup replaces the piece with the next group.
func (f *largeFile) readGroup() error {
	group := f.groups[0]
	f.groups = f.groups[1:]
	if err := f.skipTo(group.Start); err != nil {
		return err
	}

	size := int(group.End - group.Start)
	f.piece = slices.Grow(f.piece[:0], size)[:size]
	if _, err := io.ReadFull(f.body, f.piece); err != nil {
		return asProblem(err)
	}
	f.sum.Write(f.piece)
	f.read = group.End
	return nil
}

// skipTo adds the bytes up to an offset to the hash.
func (f *largeFile) skipTo(offset int64) (err error) {
	if f.body == nil {
		if f.body, err = f.client.Open(f.ctx, f.source.Key); err != nil {
			return asProblem(err)
		}
	}
	n, err := io.CopyN(f.sum, f.body, offset-f.read)
	f.read += n
	return asProblem(err)
}

func (f *largeFile) blame(err error) error { return cmp.Or(f.err, unreadable(err)) }

// verify hashes the tail that the Parquet reader has seen, instead of reading that part again.
func (f *largeFile) verify() error {
	if err := f.skipTo(max(f.read, f.tailStart())); err != nil {
		return err
	}
	f.sum.Write(f.tail[f.read-f.tailStart():])
	return checkHash(f.source, f.sum.Sum(nil))
}

func (f *largeFile) close() {
	if f.body != nil {
		_ = f.body.Close()
	}
}
