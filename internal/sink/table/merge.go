package table

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"slices"

	"queen/encode/parquet"
	"queen/internal/base/jsontext"
	"queen/internal/iceberg"
	"queen/internal/lake/parquetfile"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload"
)

// This file copies the records of some files, the sources, into a compacted file.
//
// Each source is read once, so its damage may show only after some of its records were copied. Those
// cannot be taken back: the compacted file is spoiled. The merge then only checks the remaining sources, and
// starts again without the bad ones. However many are bad, no source is read more than twice.

const (
	// maxMergePage is the largest page that is read. Only a record above 1 MiB makes a page larger
	// than 1 MiB.
	maxMergePage = 2 << 20
	// readerMemory is what decoding one source takes: a page of each of three string columns, both
	// compressed and decompressed, and the smaller pages of the two integer columns.
	readerMemory = 7 * maxMergePage
	// maxCompactedWeight limits the uncompressed bytes of a compacted file with several sources, and so the
	// time of a merge.
	maxCompactedWeight = 192 << 20
	// maxReasonRunes limits the text about a skipped source, which may quote the source.
	maxReasonRunes = 200
)

var (
	errTooFewSources = errors.New("too few sources can be merged")
	errSpoiled       = errors.New("a file changed while it was read")
)

// merger implements iceberg.Merger, for one compaction.
type merger struct {
	set    *Set
	queue  Queue
	format parquet.Format
	permit *permit
	// skipsRefused means that a source which the store refuses has been retried enough (refusal.go).
	skipsRefused bool
}

func (m merger) Memory(columns []typed.LakeColumn) int64 {
	return downloadMemory + readerMemory + m.format.CompactedMemory(columns, maxCompactedWeight) + upload.SidecarMemory
}

func (m merger) Merge(ctx context.Context, job iceberg.MergeJob) (iceberg.CompactedFile, error) {
	job.Sources = slices.Clone(job.Sources)
	result, err := m.write(ctx, job)
	if errors.Is(err, errSpoiled) {
		job.Sources = job.Sources[:len(result.Merged)+len(result.Skipped)]
		result, err = m.write(ctx, job)
	}
	if err != nil {
		return result, err
	}

	for _, skipped := range result.Skipped {
		m.queue.Status.FileNotCompacted(skipped)
	}
	return result, nil
}

// write makes one attempt at the compacted file. It sets the Problem of each source that it skips.
func (m merger) write(ctx context.Context, job iceberg.MergeJob) (iceberg.CompactedFile, error) {
	w := &compactedWriter{
		ctx:    ctx,
		upload: upload.NewSidecar(m.permit.runner.uploadOptions(), job.Key, m.format.ContentType()),
		sum:    sha256.New(),
	}
	defer w.upload.Abort()

	c := &copier{merger: m, job: job}
	c.result.Compression = m.format.Compression()
	c.result.Mismatches = make([]int64, len(job.Columns))
	c.result.Findings = make([]typed.Findings, len(job.Columns))
	options := parquet.CompactedOptions{
		Tenant: m.set.env.Config.Tenant.String(), Queue: m.queue.Name, Columns: job.Columns,
		OnLate: c.result.AddLate,
	}
	stats, err := m.format.EncodeCompacted(w, options, func(add func(parquet.Row) error) error {
		c.add = add
		return c.copyAll(ctx)
	})
	switch {
	case errors.Is(err, errTooFewSources):
		return c.result, nil
	case err != nil:
		return c.result, err
	}

	c.result.Stats = stats
	c.result.Bytes = w.bytes
	c.result.SHA256 = hex.EncodeToString(w.sum.Sum(nil))
	return c.result, w.upload.Finish(ctx)
}

// uploadOptions returns the options for the upload of a file that holds a permit. Its abort must be short, because
// others may be waiting for the memory.
func (t *Runner) uploadOptions() upload.StageOptions {
	options := t.set.env.Upload
	options.Client = t.queue.Leased.WithAbortTimeout(t.set.env.StallTimeout / 4)
	return options
}

// copier passes the records of the sources to the encoder.
type copier struct {
	merger
	job     iceberg.MergeJob
	add     func(parquet.Row) error
	result  iceberg.CompactedFile
	weight  int64 // of the merged sources
	records int64 // that were read, including those of a source that is then skipped
	spoiled bool
}

var errFileFull = errors.New("the compacted file is full")

func (c *copier) copyAll(ctx context.Context) error {
	downloads := c.startDownloads(ctx, slices.Clone(c.job.Sources))
	defer downloads.stop()

	for i := range c.job.Sources {
		source := &c.job.Sources[i]
		before := c.records
		err := downloads.next(func(content content) error { return c.copySource(ctx, *source, content) })
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if errors.Is(err, errFileFull) {
			break
		}

		err = c.judgeRefusal(ctx, err)
		problem, isProblem := errors.AsType[sourceProblem](err)
		switch {
		case isProblem:
			source.Problem = problem
			c.spoiled = c.spoiled || c.records > before
			reason := fmt.Sprintf("%.*s", maxReasonRunes, problem)
			c.result.Skipped = append(c.result.Skipped, sinkstate.SkippedFile{Key: source.Key, Reason: reason})
		case err != nil:
			return err
		default:
			c.result.Merged = append(c.result.Merged, *source)
		}
	}

	switch {
	case len(c.result.Merged) < c.job.MinSources:
		return errTooFewSources
	case c.spoiled:
		return errSpoiled
	}
	return nil
}

// copySource copies the records of one source. It returns a sourceProblem if the source differs from its
// entry in the table, and errFileFull if the source must wait for the next compacted file.
func (c *copier) copySource(ctx context.Context, source iceberg.Source, content content) error {
	file, err := c.open(content, source.Bytes)
	switch {
	case err != nil:
		return content.blame(err)
	case file.Tenant != c.set.env.Config.Tenant.String() || file.Queue != c.queue.Name:
		return problemf("its footer names another queue")
	case file.Records != source.Records:
		return problemf("it has %d records, but the table lists %d", file.Records, source.Records)
	}

	weight := weightOf(file)
	if len(c.result.Merged) > 0 && c.weight+weight > maxCompactedWeight {
		return errFileFull
	}
	usual := c.format.CompactedMemory(c.job.Columns, maxCompactedWeight)
	if err := content.prepare(file.Groups, c.format.CompactedMemory(c.job.Columns, weight)-usual); err != nil {
		return err
	}

	var lastColumn int
	if n := len(file.Columns); n > 0 {
		lastColumn = int(file.Columns[n-1].ID)
	}
	for r, err := range file.Rows() {
		if err != nil {
			return content.blame(err)
		}
		row := parquet.Row{
			Partition: r.Partition, Offset: r.Offset, TxID: r.TxID, TS: r.TS, Payload: r.Payload,
			LastColumn: lastColumn,
		}
		if err := c.copyRow(ctx, source, row); err != nil {
			return err
		}
	}

	c.weight += weight
	return content.verify()
}

func (c *copier) copyRow(ctx context.Context, source iceberg.Source, row parquet.Row) error {
	if err := row.Check(); err != nil {
		return sourceProblem{err}
	}
	if row.Weight() > parquet.MaxCompactedRowWeight {
		return problemf("a record has %d bytes, the limit is %d", row.Weight(), parquet.MaxCompactedRowWeight)
	}
	if row.TS < source.MinTS || row.TS > source.MaxTS {
		return problemf("a record is outside the time range that the table lists")
	}

	c.records++
	c.permit.Progress()
	if err := ctx.Err(); err != nil || c.spoiled {
		return err
	}
	return c.add(row)
}

// open reads the footer of a source. The table does not record the codec, and the sink may have
// used the other codec in the past.
func (m merger) open(content content, size int64) (*parquetfile.File, error) {
	var first error
	for _, codec := range []string{m.format.Compression(), "zstd", "snappy"} {
		file, err := parquetfile.OpenWithPageLimit(content, size, codec, maxMergePage)
		if err == nil {
			file.IsJSON = jsontext.Valid
			return file, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

// weightOf estimates the weight of a file's records from its footer.
func weightOf(file *parquetfile.File) int64 {
	weight := file.Records * int64(record.Weight(0, 0, 0))
	for _, group := range file.Groups {
		weight += min(max(0, group.Uncompressed), maxCompactedWeight) // a damaged footer may have any number
	}
	return weight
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
