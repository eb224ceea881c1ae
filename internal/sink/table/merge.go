package table

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"

	"golang.org/x/sync/errgroup"

	"queen/encode/parquet"
	"queen/internal/iceberg"
	"queen/internal/lake/parquetfile"
	"queen/stages/typed"
	"queen/upload"
	"queen/upload/s3client"
)

// This file merges small objects into a compacted file.

const (
	// maxPrefetch is how many objects are downloaded at once. Together they have at most
	// iceberg.MaxSmallBytes.
	maxPrefetch = 8
	// maxMergePage is the largest page that is read. Only a record above 1 MiB makes a page larger
	// than 1 MiB.
	maxMergePage = 2 << 20
	// readerMemory is what reading one object takes: a page of each of three string columns, both
	// compressed and decompressed, and the smaller pages of the two integer columns.
	readerMemory = 7 * maxMergePage
	// These limit the uncompressed bytes of an object and of a compacted file, and so the time of a
	// merge. A compacted file ends after the object that reaches maxCompactedWeight.
	maxObjectWeight    = 64 << 20
	maxCompactedWeight = 128 << 20
)

var errTooFewObjects = errors.New("fewer than two objects can be merged")

// merger implements iceberg.Merger.
type merger struct {
	set    *Set
	queue  Queue
	format parquet.Format
}

func (m merger) Memory(columns []typed.LakeColumn) int64 {
	encoder := m.format.CompactedMemory(columns, maxCompactedWeight+maxObjectWeight)
	return iceberg.MaxSmallBytes + readerMemory + encoder + upload.SidecarMemory
}

func (m merger) Merge(
	ctx context.Context, key string, objects []iceberg.Original, columns []typed.LakeColumn,
) (iceberg.CompactedFile, error) {
	uploadOptions := m.set.env.Upload
	// The abort of an upload must be short, because the compaction still holds its memory.
	uploadOptions.Client = m.queue.Leased.WithAbortTimeout(m.set.env.StallTimeout / 4)
	w := &compactedWriter{
		ctx:    ctx,
		upload: upload.NewSidecar(uploadOptions, key, m.format.ContentType()),
		sum:    sha256.New(),
	}
	defer w.upload.Abort()

	result := iceberg.CompactedFile{Compression: m.format.Compression()}
	options := parquet.CompactedOptions{Tenant: m.set.env.Config.Tenant.String(), Queue: m.queue.Name, Columns: columns}
	stats, err := m.format.EncodeCompacted(w, options, func(add func(parquet.Row) error) error {
		return m.addObjects(ctx, objects, &result, add)
	})
	switch {
	case errors.Is(err, errTooFewObjects):
		return result, nil
	case err != nil:
		return result, err
	}

	result.Stats = stats
	result.Bytes = w.bytes
	result.SHA256 = hex.EncodeToString(w.sum.Sum(nil))
	return result, w.upload.Finish(ctx)
}

// addObjects passes the records of the objects to add, and notes each object in result.
//
// Records that were added cannot be taken back. So each object is read twice: first to find out
// whether it is intact, and then to add its records.
func (m merger) addObjects(
	ctx context.Context, objects []iceberg.Original, result *iceberg.CompactedFile, add func(parquet.Row) error,
) error {
	var ahead []download
	var total int64
	began := m.set.env.Now()
	for i, o := range objects {
		outOfTime := i >= 2 && len(ahead) == 0 && m.set.env.Now().Sub(began) >= maxMergeTime
		if total >= maxCompactedWeight || outOfTime {
			break
		}

		if len(ahead) == 0 {
			var err error
			if ahead, err = m.prefetch(ctx, objects[i:]); err != nil {
				return err
			}
		}
		object := ahead[0]
		ahead[0] = download{} // frees the data before the next prefetch
		ahead = ahead[1:]

		var weight int64
		problem := object.problem
		if problem == nil {
			weight, problem = m.scan(ctx, o, object.data, parquet.Row.Check)
		}
		total += weight
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case problem != nil:
			m.queue.Status.ObjectNotCompacted(o.Key, problem)
			result.Skipped++
			continue
		}

		if _, err := m.scan(ctx, o, object.data, add); err != nil {
			return err
		}
		result.Originals = append(result.Originals, o)
	}

	if len(result.Originals) < 2 {
		return errTooFewObjects
	}
	return nil
}

// download is the content of an object, or the reason why no retry would get that content.
type download struct {
	data    []byte
	problem error
}

// prefetch downloads the first few objects, and at least one.
func (m merger) prefetch(ctx context.Context, objects []iceberg.Original) ([]download, error) {
	n, size := 1, objects[0].Bytes
	for n < min(len(objects), maxPrefetch) && size+objects[n].Bytes <= iceberg.MaxSmallBytes {
		size += objects[n].Bytes
		n++
	}

	downloads := make([]download, n)
	group, ctx := errgroup.WithContext(ctx)
	for i := range downloads {
		group.Go(func() (err error) {
			downloads[i], err = m.download(ctx, objects[i])
			return err
		})
	}
	return downloads, group.Wait()
}

func (m merger) download(ctx context.Context, o iceberg.Original) (download, error) {
	client := m.queue.Leased
	if !m.set.lake(client, m.queue.Name).OwnsObject(o.Key) {
		return download{problem: errors.New("it belongs to another queue")}, nil
	}

	data := make([]byte, o.Bytes+1) // the extra byte reveals an object that is too long
	var n int
	found, err := client.Stream(ctx, o.Key, func(body io.Reader) {
		n, _ = io.ReadFull(body, data) // Stream reports a failed read
	})

	switch {
	case s3client.IsArchived(err):
		return download{problem: errors.New("it is in an archive storage class")}, nil
	case err != nil:
		return download{}, err
	case !found:
		return download{problem: errors.New("it is not in the bucket")}, nil
	case int64(n) != o.Bytes:
		return download{problem: fmt.Errorf("it does not have the %d bytes that the table lists", o.Bytes)}, nil
	}
	return download{data: data[:n]}, nil
}

// scan calls visit with each record of an object, and returns the weight of the visited records. It
// fails if the object differs from its entry in the table.
func (m merger) scan(
	ctx context.Context, o iceberg.Original, data []byte, visit func(parquet.Row) error,
) (weight int64, err error) {
	file, err := m.open(data)
	switch {
	case err != nil:
		return 0, err
	case file.Tenant != m.set.env.Config.Tenant.String() || file.Queue != m.queue.Name:
		return 0, errors.New("its footer names another queue")
	case file.Records != o.Records:
		return 0, fmt.Errorf("it has %d records, but the table lists %d", file.Records, o.Records)
	}

	for r, err := range file.Rows() {
		row := parquet.Row{Partition: r.Partition, Offset: r.Offset, TxID: r.TxID, TS: r.TS, Payload: r.Payload}
		weight += int64(row.Weight())
		switch {
		case err != nil || ctx.Err() != nil:
			err = cmp.Or(context.Cause(ctx), err)
		case row.TS < o.MinTS || row.TS > o.MaxTS:
			err = errors.New("a record is outside the time range that the table lists")
		case weight > maxObjectWeight:
			err = fmt.Errorf("its records have more than %d MiB", maxObjectWeight>>20)
		default:
			err = visit(row)
		}
		if err != nil {
			return weight, err
		}
	}
	return weight, nil
}

// open reads the footer of an object. The table does not record the codec, and the sink may have
// used the other codec in the past.
func (m merger) open(data []byte) (*parquetfile.File, error) {
	var first error
	for _, codec := range []string{m.format.Compression(), "zstd", "snappy"} {
		file, err := parquetfile.OpenLimited(bytes.NewReader(data), int64(len(data)), codec, maxMergePage)
		if err == nil {
			return file, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

// compactedWriter uploads a compacted file, and computes its size and hash.
type compactedWriter struct {
	ctx    context.Context
	upload *upload.Sidecar
	sum    hash.Hash
	bytes  int64
}

func (w *compactedWriter) Write(p []byte) (int, error) {
	if err := w.upload.Write(w.ctx, p); err != nil {
		return 0, err
	}
	w.bytes += int64(len(p))
	return w.sum.Write(p)
}
