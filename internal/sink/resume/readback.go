package resume

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"queen/encode/jsonl"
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

// recordVisitor receives the name of a record.
type recordVisitor func(partition string, ts record.Micros, offset int64)

// readWindow calls visit for each record of window k as it was committed. So a restored log may have the erased
// records, and the lake does not count as lacking them. An object is compared with its hash only after its
// last record is visited, so after an error the caller must discard everything that visit received.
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
	case m.HasErased && lake.Identity.Tenant == record.DefaultTenant:
		if visit, err = visitErased(ctx, lake, m, visit); err != nil {
			return err
		}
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

// visitErased calls visit for the erased records of a window, and returns a visitor that skips them. An object may
// still have them.
func visitErased(
	ctx context.Context, lake upload.Lake, summary *upload.ManifestReader, visit recordVisitor,
) (recordVisitor, error) {
	m, err := lake.ReadManifest(ctx, summary.K, summary.Size)
	if m == nil || m.Erased.Records() > m.Records {
		return nil, cmp.Or(err, errors.New("its manifest has changed, or is damaged"))
	}

	for _, r := range m.Erased {
		for offset := r.From; offset <= r.To; offset++ {
			visit(r.Partition, r.TS, offset)
		}
	}
	return func(partition string, ts record.Micros, offset int64) {
		if !m.Erased.Has(partition, ts, offset) {
			visit(partition, ts, offset)
		}
	}, nil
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

	contents := object.Contents()
	largest := slices.MaxFunc(contents, func(a, b upload.Content) int { return cmp.Compare(a.Bytes, b.Bytes) })
	sum := sha256.New()
	stored := io.TeeReader(io.LimitReader(body, largest.Bytes), sum)
	scan := scanJSONL
	if m.Format == "parquet" {
		scan = scanParquet
	}
	if err := scan(ctx, stored, m.Compression, visit); err != nil {
		return err
	}
	hash := hex.EncodeToString(sum.Sum(nil))
	if !slices.ContainsFunc(contents, func(c upload.Content) bool { return c.SHA256 == hash }) {
		return errors.New("its SHA-256 does not match the hash in the manifest")
	}
	return nil
}

// scanJSONL reads an object to its end.
func scanJSONL(ctx context.Context, object io.Reader, compression string, visit recordVisitor) error {
	return jsonl.Filter(ctx, io.Discard, object, compression, func(p string, ts record.Micros, o int64) (bool, error) {
		visit(p, ts, o)
		return false, nil
	})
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
		visit(row.Partition, row.TS, row.Offset)
	}
	return nil
}
