package iceberg

import (
	"context"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file compacts a table. A compaction copies the records of some files of one day, its sources,
// into one new file, the compacted file, and goes on with the next sources (rewrite.go). It then
// publishes one version that lists the new files in place of their sources (replace.go). The sources
// stay in the bucket. There are three reasons for a compaction:
//
//   - A quiet queue writes hundreds of small objects a day, and a query pays for each object.
//   - A file lacks a typed column, and an operator has asked for a fill (fill.go).
//   - A file has records that are being erased (erase.go).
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

// AddLate counts what a column has found in some records whose source lacked it. column is an index of Mismatches.
func (c *CompactedFile) AddLate(column int, mismatches int64, findings typed.Findings) {
	c.Mismatches[column] += mismatches
	c.Findings[column].Merge(findings)
}

// CompactOptions say which compactions are wanted.
type CompactOptions struct {
	Merger Merger
	// WithMemory is like Publisher.WithMemory, for writing the compacted files. It may cancel fn at any time.
	// The files that are finished by then are still published.
	WithMemory func(ctx context.Context, bytes int64, fn func(context.Context) error) error
	// SmallObjects merges the small objects of finished days.
	SmallObjects bool
	// Fill continues the table's fill, if one is running. Small objects wait until the fill has ended.
	Fill bool
}

// reason is why files are compacted. Its functions change the table's entry, but do not store it.
type reason struct {
	filter
	cursor     *sinkstate.TableCursor
	minSources int
	// record counts the outcome of a merge.
	record func(CompactedFile)
	// finish is called when no file is left, and every compacted file is published.
	finish func()
	// conclude replaces finish for a reason whose end goes into its last version.
	conclude func() error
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
// It may fail with ErrNeedsWindow or ErrDelayed. If it fails at one file, it has published the files before that.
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
	case s.Erasure.Running(), isFilling() && p.Now() < s.Fill.NotBefore:
		return true, ErrDelayed
	}

	r := newRewrite(p, s, o.Merger)
	memory := versionMemory(s.Published) + o.Merger.Memory(s.pointer.Columns) // the table has caught up with these
	err = o.WithMemory(ctx, memory, func(limited context.Context) error {
		w := p.compactionWriter(s)
		switch err := w.readBase(limited); {
		case err != nil:
			return err
		case !isFilling():
			return r.run(ctx, limited, w, r.next.smallObjects(s.finishedBefore(p.Now())))
		case s.Fill.Column == 0:
			return p.beginFill(limited, s, w)
		default:
			return r.run(ctx, limited, w, r.next.unfilledFiles(w.schema))
		}
	})
	err = r.end(ctx, err)
	return r.isOutdated || s.Published.Version == 0 || hasWork(), err
}

func (p *Publisher) compactionWriter(s *state) *versionWriter {
	return &versionWriter{table: p.Table, lake: p.Lake, hook: p.Hook, writer: p.writer(), base: s.Published}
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
