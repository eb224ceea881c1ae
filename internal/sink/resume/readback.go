package resume

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"queen/encode/codec"
	"queen/internal/lake/parquetfile"
	"queen/stages/record"
	"queen/upload"
)

// This file reads a window back from the bucket, for a resume. The code runs inside a broker and
// outside the memory budget, and a tenant's bucket may be hostile. So memory and time have fixed
// limits.
const (
	maxReadbacks    = 2                // windows that one resume reads at the same time
	readbackTimeout = 10 * time.Minute // for all windows of one resume
	lineBuffer      = 64 << 10         // must fit the part of a JSONL line before the payload
)

var errReadbackTimeout = fmt.Errorf("reading the lake took more than %v: resume this queue alone, with --queue",
	readbackTimeout)

// limitReadback waits for a free slot and then calls read, with a context that ends at readbackTimeout.
func (c *Comparer) limitReadback(read func(context.Context) error) error {
	if err := c.slots.Acquire(c.expired, 1); err != nil {
		return context.Cause(c.expired)
	}
	defer c.slots.Release(1)
	err := read(c.expired)
	if err != nil && c.expired.Err() != nil {
		return context.Cause(c.expired)
	}
	return err
}

// recordVisitor receives the offset and the timestamp of a record.
type recordVisitor func(offset int64, ts record.Micros)

// readWindow calls visit for each record of window k. An object is compared with its hash only
// after its last record is visited, so after an error the caller must discard everything that visit
// received.
func readWindow(ctx context.Context, lake upload.Lake, k uint64, visit recordVisitor) error {
	m, err := lake.OpenManifest(ctx, k)
	switch {
	case err != nil:
		return err
	case m == nil:
		return errors.New("its manifest has been deleted")
	case m.Format == "parquet" && lake.Identity.Tenant != record.DefaultTenant:
		// The Parquet library can allocate gigabytes for a crafted file of a few hundred KB.
		return errors.New("the broker does not parse Parquet from a tenant's bucket")
	}

	for object, err := range m.All(ctx) {
		if err != nil {
			return err
		}
		if err := readObject(ctx, lake, &m.Manifest, object, visit); err != nil {
			return fmt.Errorf("object %.300q: %w", object.Key, err)
		}
	}
	return nil
}

func readObject(
	ctx context.Context, lake upload.Lake, m *upload.Manifest, object upload.Object, visit recordVisitor,
) error {
	if !lake.OwnsObject(object.Key) {
		return errors.New("the manifest names an object outside of its queue")
	}

	body, err := lake.Client.Open(ctx, object.Key)
	if err != nil {
		return err
	}
	defer body.Close()

	sum := sha256.New()
	stored := io.TeeReader(io.LimitReader(body, object.Bytes), sum)
	scan := scanJSONL
	if m.Format == "parquet" {
		scan = scanParquet
	}
	if err := scan(ctx, stored, m.Compression, visit); err != nil {
		return err
	}
	if hex.EncodeToString(sum.Sum(nil)) != object.SHA256 {
		return errors.New("its SHA-256 does not match the hash in the manifest")
	}
	return nil
}

// scanJSONL reads an object to its end. It parses only the beginning of each line.
func scanJSONL(ctx context.Context, object io.Reader, compression string, visit recordVisitor) error {
	plain, err := codec.NewReader(compression, object)
	if err != nil {
		return err
	}
	defer plain.Close()

	in := bufio.NewReaderSize(plain, lineBuffer)
	for inPayload := false; ctx.Err() == nil; {
		part, err := in.ReadSlice('\n')
		if errors.Is(err, io.EOF) && len(part) == 0 && !inPayload {
			return nil
		}
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}

		if !inPayload {
			if err := scanLine(part, visit); err != nil {
				return err
			}
		}
		inPayload = err != nil
	}
	return ctx.Err()
}

func scanLine(line []byte, visit recordVisitor) error {
	// The first match is the real payload field. An earlier string cannot contain this text,
	// because quotes inside a string are escaped.
	end := bytes.Index(line, []byte(`,"payload":`))
	var envelope struct {
		Offset int64
		TS     string
	}
	if end < 0 || json.Unmarshal(append(line[:end:end], '}'), &envelope) != nil {
		return errors.New("a line is not a record")
	}

	ts, err := record.ParseISO(envelope.TS)
	if err != nil {
		return errors.New("a line has no valid timestamp")
	}
	visit(envelope.Offset, ts)
	return nil
}

// scanParquet copies an object to a temporary file, because a Parquet reader needs the footer
// first, and the footer is at the end.
func scanParquet(ctx context.Context, object io.Reader, compression string, visit recordVisitor) error {
	spool, err := parquetfile.Spool(object)
	if err != nil {
		return err
	}
	defer spool.Close()
	file, err := parquetfile.Open(spool, spool.Size, compression)
	if err != nil {
		return err
	}

	for row, err := range file.Rows() {
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		visit(row.Offset, row.TS)
	}
	return nil
}
