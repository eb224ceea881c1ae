package erase

import (
	"context"
	"errors"
	"time"

	"queen/encode/parquet"
	"queen/internal/iceberg"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload"
)

const (
	// A compacted copy takes no further source after maxMergeTime, or once its records weigh maxMergedWeight.
	maxMergeTime    = 10 * time.Second
	maxMergedWeight = 192 << 20
	// readerPollInterval is how often the owner looks whether the hint and Glue name the table's version.
	readerPollInterval = time.Second
)

// prepareTable lets the table catch up. If the sink publishes no tables, the queue must not have one.
func (e *Eraser) prepareTable(ctx context.Context) error {
	e.state.Found.Table = e.env.CatchUp != nil
	if e.env.CatchUp != nil {
		return e.env.CatchUp(ctx)
	}

	key := e.env.Table.Table.HintKey()
	version, err := e.env.Table.HintedVersion(ctx)
	if version > 0 {
		return fileErrorf(key, "the queue has an Iceberg table, which the sink no longer publishes: set "+
			"QUEEN_S3_ICEBERG=true on every node, or delete the table's directory, %s", e.env.Table.Table.Location())
	}
	return blame(key, err)
}

// eraseFromTable returns nil once every reader of the current table sees a version without the records.
func (e *Eraser) eraseFromTable(ctx context.Context) error {
	if e.env.CatchUp == nil {
		return nil
	}

	s := e.state
	options := iceberg.EraseOptions{
		ID:      s.ID,
		Through: s.Through,
		From:    s.First,
		Before:  s.Last + 1,
		MayHave: e.newFileFilter(),
		Affects: func(ts record.Micros) bool {
			windows := e.windowsFrom(ts)
			return len(windows) > 0 && windows[0].start <= ts
		},
		Merger:     merger{e},
		WithMemory: e.withMemory,
	}
	if n := len(e.windows); n > 0 {
		options.From = min(options.From, e.windows[0].start)
		options.Before = max(options.Before, e.windows[n-1].end)
	}

	switch version, err := e.env.Table.Erase(ctx, options); {
	case err != nil:
		return err
	case version == 0:
		return errSliceOver
	default:
		return e.awaitReaders(ctx, version)
	}
}

// newFileFilter returns a function that reports whether a file of the table may have a record that must leave it.
func (e *Eraser) newFileFilter() func(iceberg.Source) bool {
	var window record.Micros // the objects of a window follow each other
	var partitions map[string]bool
	return func(source iceberg.Source) bool {
		if source.Partition == nil {
			return len(e.recordsBetween(source.MinTS, source.MaxTS+1)) > 0
		}

		if source.MinTS != window {
			window = source.MinTS
			partitions = map[string]bool{}
			for _, r := range e.recordsBetween(source.MinTS, source.MaxTS+1) {
				partitions[r.Partition] = true
			}
		}
		return partitions[*source.Partition]
	}
}

// awaitReaders fails while a reader may still be sent to a version before this one, which lists the objects.
func (e *Eraser) awaitReaders(ctx context.Context, version int64) error {
	now := e.env.Clock()
	if e.hintVersion != version {
		e.hintVersion = version
		e.hintSafeAt = now.Add(e.env.Unanswered.Remaining(e.env.Table.Table.HintKey()))
	}
	if now.Before(e.hintSafeAt) {
		return &waitError{delay: e.hintSafeAt.Sub(now), what: lateWrites}
	}

	switch hint, err := e.env.Table.HintedVersion(ctx); {
	case err != nil:
		return err
	case hint < version: // the next slice corrects it
		return &waitError{delay: readerPollInterval, what: "the table's version-hint.text names an older version"}
	case !e.env.InGlue(ctx, version):
		return &waitError{delay: readerPollInterval, what: "AWS Glue has not confirmed the table's new version yet"}
	}
	return nil
}

// merger implements iceberg.Merger, as iceberg.EraseOptions describes it.
type merger struct{ *Eraser }

// Memory returns 0, because the Eraser reserves the memory for each file when it knows its size.
func (merger) Memory([]typed.LakeColumn) int64 { return 0 }

func (m merger) Merge(ctx context.Context, job iceberg.MergeJob) (result iceberg.CompactedFile, _ error) {
	format, isParquet := m.env.Format.(parquet.Format)
	if !isParquet {
		format = parquet.List()[0]
	}
	out, err := m.newOutput()
	if err != nil {
		return result, err
	}
	defer out.close()

	result.Compression = format.Compression()
	result.Mismatches = make([]int64, len(job.Columns))
	result.Findings = make([]typed.Findings, len(job.Columns))
	c := &parquetCopy{eraser: m.Eraser, format: format}
	c.options = parquet.CompactedOptions{Columns: job.Columns, OnLate: result.AddLate}
	copied, err := c.write(ctx, out, job.Key, func() error { return m.addSources(ctx, c, job.Sources, &result) })
	if err != nil || copied.Records == 0 {
		return result, err
	}

	result.Stats = c.stats
	result.Bytes = copied.Bytes
	result.SHA256 = copied.SHA256
	return result, m.upload(ctx, copied)
}

// addSources copies the first sources, and lists each of them in result.
func (m merger) addSources(
	ctx context.Context, c *parquetCopy, sources []iceberg.Source, result *iceberg.CompactedFile,
) error {
	deadline := m.env.Clock().Add(maxMergeTime)
	var objects windowObjects
	for i, source := range sources {
		if i > 0 && (c.weight >= maxMergedWeight || !m.env.Clock().Before(deadline)) {
			break
		}

		switch isMerged, err := m.addSource(ctx, c, &source, &objects); {
		case err != nil:
			return err
		case isMerged:
			result.Merged = append(result.Merged, source)
		default:
			result.Skipped = append(result.Skipped, sinkstate.SkippedFile{Key: source.Key})
		}
	}
	return nil
}

// addSource copies the kept records of a source, and changes the source to describe only those. It does nothing if
// the source can stay in the table.
func (m merger) addSource(
	ctx context.Context, c *parquetCopy, source *iceberg.Source, objects *windowObjects,
) (isMerged bool, err error) {
	var in *file
	erased := m.recordsBetween(source.MinTS, source.MaxTS+1)
	if source.IsCompacted() {
		in, err = m.downloadCompacted(ctx, *source)
	} else {
		in, erased, err = m.downloadListed(ctx, *source, objects)
	}
	if in == nil {
		return false, err
	}
	defer in.close()

	if !source.IsCompacted() {
		source.Originals = []iceberg.Original{{Key: source.Key, Records: in.Records}}
	}
	err = m.scan(ctx, in, func(partition string, ts record.Micros, offset int64) error {
		if erased.Has(partition, ts, offset) {
			return errStop
		}
		return nil
	})
	// An object of another size than its entry was overwritten before a restore, and readers fail at it.
	if !errors.Is(err, errStop) && (err != nil || in.Bytes == source.Bytes) {
		return false, err
	}

	originals := source.Originals
	source.Originals = nil
	source.Records = 0
	var end int64 // the index of the first row after the current original
	return true, c.addFile(ctx, in, erased, func(index int64) {
		for ; index >= end && len(originals) > 0; originals = originals[1:] {
			end += originals[0].Records
			if index < end {
				source.Originals = append(source.Originals, iceberg.Original{Key: originals[0].Key})
			}
		}
		source.Originals[len(source.Originals)-1].Records++
		source.Records++
	})
}

// windowObjects has the objects of the window that the last source belongs to.
type windowObjects struct {
	k        uint64
	manifest *upload.Manifest // nil if it has expired
	targets  map[string]target
}

// downloadListed returns an object that the table lists, and the records that its manifest lists as erased. The file is
// nil if the bucket lacks the object.
func (m merger) downloadListed(
	ctx context.Context, source iceberg.Source, objects *windowObjects,
) (*file, record.Runs, error) {
	if k := upload.WindowOf(source.Key); k != objects.k {
		*objects = windowObjects{k: k, targets: map[string]target{}}
		if err := m.readObjects(ctx, source, objects); err != nil {
			return nil, nil, err
		}
	}

	t, isNamed := objects.targets[source.Key]
	if !isNamed {
		if _, found, err := m.env.Windows.Client.Head(ctx, source.Key); !found {
			return nil, nil, blame(source.Key, err)
		}
		return nil, nil, fileErrorf(source.Key, "no manifest names it: restore its manifest, or delete it")
	}
	in, err := m.downloadObject(ctx, objects.manifest, t.Object)
	return in, t.erased, err
}

func (m merger) readObjects(ctx context.Context, source iceberg.Source, objects *windowObjects) (err error) {
	windows := m.windowsFrom(source.MinTS)
	if len(windows) == 0 || windows[0].k != objects.k {
		return nil
	}

	w := windows[0]
	if err := m.needManifest(w); err != nil {
		return err
	}
	if objects.manifest, err = m.readManifest(ctx, w); objects.manifest == nil {
		return err
	}

	records := m.recordsOf(w)
	objects.manifest.Erased = objects.manifest.Erased.Union(records)
	for _, t := range targetsOf(objects.manifest, records) {
		objects.targets[t.Key] = t
	}
	return nil
}
