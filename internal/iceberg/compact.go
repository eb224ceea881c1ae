package iceberg

import (
	"cmp"
	"context"
	"errors"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file compacts a table. A compaction copies the records of some files of one day, its sources,
// into one new file, the compacted file. It then publishes a version that lists the new file in their
// place (replace.go). The sources stay in the bucket. There are two reasons for a compaction:
//
//   - A quiet queue writes hundreds of small objects a day, and a query pays for each object.
//   - A file lacks a typed column, and an operator has asked for a fill (fill.go).
//
// The bytes of a compacted file depend on the encoder and on which sources can be read, so a
// compaction cannot be repeated like other versions. Only the publisher that stored the intent
// writes the version, and only once. The intent has no Writer, so any step that finds the intent
// open abandons it.

// MaxSmallBytes is the size of the largest object that counts as small.
const MaxSmallBytes = 4 << 20

// settleTime is how long after midnight, and after its last commit, an idle queue's day counts as
// finished. Without the second condition, a backfill of an old day would get a compacted file for
// every two windows.
const settleTime = time.Hour

const microsPerDay = secondsPerDay * 1e6

// Merger writes compacted files.
type Merger interface {
	// Memory returns how many bytes to reserve for a Merge with these columns.
	Memory(columns []typed.LakeColumn) int64
	// Merge writes the records of the sources to one file, in order. It skips sources that cannot be
	// merged, and may stop after any source.
	Merge(ctx context.Context, job MergeJob) (CompactedFile, error)
}

// MergeJob describes a compacted file that is to be written.
type MergeJob struct {
	Key     string
	Sources []Source
	Columns []typed.LakeColumn
	// MinSources is the fewest merged sources that are worth a file. With fewer, Merge creates none.
	MinSources int
}

// CompactedFile is the result of a merge. Merged and Skipped together are the first sources of the job,
// and at least one.
type CompactedFile struct {
	Merged      []Source
	Skipped     []sinkstate.SkippedFile
	Bytes       int64
	SHA256      string // hex
	Compression string
	Stats       []typed.ColumnStats // one for each typed column
	// Mismatches and Findings have one element for each typed column too, or are nil. They cover only the
	// records whose source lacked that column.
	Mismatches []int64
	Findings   []typed.Findings
}

// CompactOptions say which compactions are wanted.
type CompactOptions struct {
	Merger Merger
	// SmallObjects merges the small objects of finished days.
	SmallObjects bool
	// Fill continues the table's fill, if one is running. Small objects wait until the fill has ended.
	Fill bool
	// Columns returns the queue's option of that name. A fill begins once the table has these columns.
	// Compact calls it after it has read the request, so that no column from before the request is missed.
	Columns func() []typed.Column
}

// reason is why files are compacted. Its functions change the table's entry, but do not store it.
type reason struct {
	filter
	cursor     *sinkstate.TableCursor
	minSources int
	// record counts the outcome of a merge.
	record func(CompactedFile)
	// finish is called when no file is left.
	finish func()
}

// smallObjects returns the reason to merge the small objects before a time. A compacted file is never
// merged again.
func (s *state) smallObjects(end record.Micros) reason {
	isSmall := func(f *dataFile) bool { return f.Bytes <= MaxSmallBytes && !isCompacted(f.Path) }
	return reason{
		filter:     filter{wants: isSmall, end: end},
		cursor:     &s.Compaction.TableCursor,
		minSources: 2,
		record:     func(c CompactedFile) { s.Compaction.SkippedObjects += int64(len(c.Skipped)) },
		finish:     func() { s.Compaction.TableCursor = sinkstate.TableCursor{TS: end} },
	}
}

// Compact publishes at most one compaction, and reports whether there may be more to compact. Call
// it after a Step that has caught up. If there is nothing to do, Compact reads only the table's entry.
// It may fail with ErrNeedsWindow.
func (p *Publisher) Compact(ctx context.Context, o CompactOptions) (more bool, err error) {
	s, err := p.load(ctx)
	if err != nil {
		return false, err
	}

	isFilling := func() bool { return o.Fill && s.Fill.Running() }
	hasWork := func() bool { return isFilling() || (o.SmallObjects && s.Compaction.TS < s.finishedBefore(p.Now())) }
	switch {
	case s.Location != p.Table.Location() || s.pointer.Rewound() || !hasWork():
		return false, nil
	case s.Intent != nil || s.dropPending():
		return true, nil // a drop goes first
	}

	memory := versionMemory(s.Published) + o.Merger.Memory(s.pointer.Columns) // the table has caught up with these
	err = p.WithMemory(ctx, memory, func(ctx context.Context) error {
		w := &versionWriter{table: p.Table, lake: p.Lake, hook: p.Hook, base: s.Published}
		err := w.readBase(ctx)
		switch {
		case err != nil:
		case !isFilling():
			err = p.compact(ctx, s, w, s.smallObjects(s.finishedBefore(p.Now())), o)
		case s.Fill.Column == 0:
			err = p.beginFill(ctx, s, w, o.Columns())
		default:
			err = p.compact(ctx, s, w, s.unfilledFiles(), o)
		}

		if errors.Is(err, errFileMissing) {
			return p.rebuild(ctx, s, err.Error())
		}
		return err
	})
	if errors.Is(err, errChanged) {
		return true, nil
	}
	return s.Published.Version == 0 || hasWork(), err
}

// finishedBefore returns the time before which the table's objects may be compacted. The result is
// never after the table's last window, so a window that arrives late is still ahead of the cursor.
func (s *state) finishedBefore(now record.Micros) record.Micros {
	end := s.Published.End
	lastDay := startOfDay(dayOf(end))
	lastCommit := record.Micros(s.pointer.CommittedAtMs * 1000)
	if now >= max(lastDay+microsPerDay, lastCommit).Add(settleTime) {
		return end
	}
	return lastDay
}

func startOfDay(day int32) record.Micros { return record.Micros(day) * microsPerDay }

// compact moves the cursor past the next files that a reason wants, and replaces them if there are
// enough. w has read the published version.
func (p *Publisher) compact(ctx context.Context, s *state, w *versionWriter, why reason, o CompactOptions) error {
	batch, err := w.findSources(ctx, *why.cursor, why.filter)
	switch {
	case err != nil:
		return err
	case len(batch.sources) < why.minSources:
		if batch.isLast {
			why.finish()
		} else {
			*why.cursor = batch.next
		}
		return p.store(ctx, s)
	}

	if err := w.readOriginals(ctx, &batch.sources[0]); err != nil {
		return err
	}

	day := dayOf(batch.sources[0].MinTS)
	if err := p.storeCompactionIntent(ctx, s, day); err != nil {
		return err
	}

	name := w.compactedName(day, s.LastVersion)
	job := MergeJob{Key: name + compactedSuffix, Sources: batch.sources, Columns: w.schema, MinSources: why.minSources}
	merged, err := o.Merger.Merge(ctx, job)
	if err != nil {
		return err
	}

	in := *s.Intent
	s.Intent = nil
	*why.cursor = batch.sources[len(merged.Merged)+len(merged.Skipped)-1].position()
	why.record(merged)
	if len(merged.Merged) < why.minSources {
		return p.store(ctx, s)
	}

	p.Hook("after_iceberg_copy")
	if err := w.replace(ctx, s.LastVersion, name, merged); err != nil {
		return err
	}
	if err := w.finish(ctx, in); err != nil {
		return err
	}

	late := typed.EncodedWindow{
		K: s.Published.K, Columns: w.schema, Mismatches: merged.Mismatches, Findings: merged.Findings,
	}
	s.Compaction.Notices = typed.NextColumnNotices(s.Compaction.Notices, late, o.Columns(), p.Now())
	s.Published = w.next
	s.Compaction.Files++
	return p.storeThenWriteHint(ctx, s)
}

// storeCompactionIntent assigns the next version to a compaction of a day. It returns errChanged if the
// bucket has a file with that number already.
func (p *Publisher) storeCompactionIntent(ctx context.Context, s *state, day int32) error {
	// After a restore, the bucket may have the next version already. The next step adopts it.
	if _, found, err := p.readMetadata(ctx, s.LastVersion+1); found || err != nil {
		return cmp.Or(err, errChanged)
	}

	// The bucket may also have compacted files from failed compactions that the entry does not
	// know. Their keys must not be used again, because `queen lake gc` may be about to remove them.
	lastCompacted, err := p.highestListed(ctx, p.Table.compactedPrefix(day), beforeHyphen)
	if err != nil {
		return err
	}
	if lastCompacted > s.LastVersion {
		s.LastVersion = lastCompacted
		return cmp.Or(p.store(ctx, s), errChanged)
	}

	s.LastVersion++
	s.Intent = &sinkstate.TableIntent{
		Compact: true, At: p.Now(), SnapshotAge: record.Micros(p.SnapshotAge.Microseconds()),
	}
	return p.store(ctx, s)
}
