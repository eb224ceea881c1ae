package iceberg

import (
	"cmp"
	"context"
	"errors"
	"time"

	"queen/stages/typed"
)

// This file writes the compacted files of one version, and publishes that version.
//
// A table keeps only 1,000 snapshots. With a snapshot for each file, a large fill would push out the
// whole history, and with it the checkpoint of every stopped stream. So a version gets as many files as can
// be written in about a minute.
//
// `queen lake gc` reads the version from the name of a compacted file. So a file is published by the
// version of its name, or never.

const (
	// rewriteTime is how long a compaction begins further files. The last file may take another 20 s. The
	// table takes no windows meanwhile.
	rewriteTime = 40 * time.Second
	// maxReplacementMemory also ends a compaction: after about 5,000 sources, or 20 files with 256 columns.
	maxReplacementMemory = 3 * MaxWindowMemory / 2
)

// rewrite is a compaction that is under way.
type rewrite struct {
	p      *Publisher
	merger Merger
	// stored is the table's entry, which gets the intent. next is the entry after the compaction. Its cursor
	// is past the finished files, so it may be stored only together with their version.
	stored, next *state
	hasAdvanced  bool // next differs from stored
	isOutdated   bool // another publisher has changed the entry
	concludes    bool // the version is the last one of an erasure
	replacement
}

func newRewrite(p *Publisher, s *state, m Merger) *rewrite {
	r := &rewrite{p: p, merger: m, stored: s, next: new(*s)}
	if s.Fill != nil {
		r.next.Fill = new(*s.Fill)
	}
	r.replaced = map[string]bool{}
	r.affected = map[string]bool{}
	return r
}

// run writes compacted files for a reason of r.next. w has read the published version.
//
// limited ends when the compaction has to give way. The entry is written with ctx instead: after a write with
// an unknown outcome, the finished files could not be published.
func (r *rewrite) run(ctx, limited context.Context, w *versionWriter, why reason) error {
	deadline := r.p.Now().Add(rewriteTime)
	lastDay := int32(-1)
	for !r.hasAdvanced || (r.p.Now() < deadline && r.memory < maxReplacementMemory) {
		batch, err := w.findSources(limited, *why.cursor, why.filter)
		switch {
		case err != nil:
			return err
		case batch.isLast && why.conclude != nil:
			return why.conclude()
		case batch.isLast:
			// Whoever waits for the end may query the table at once. So the end is stored only after the
			// hint of the last version, by the next compaction.
			if len(r.added) == 0 {
				why.finish()
				r.hasAdvanced = true
			}
			return nil
		case len(batch.sources) < why.minSources:
			*why.cursor = batch.next
			r.hasAdvanced = true
			continue
		}

		day := dayOf(batch.sources[0].MinTS)
		if day != lastDay {
			if isFree, err := r.checkVersion(limited, day); !isFree {
				return err
			}
			lastDay = day
		}
		if err := w.readOriginals(limited, &batch.sources[0]); err != nil {
			return err
		}
		if err := r.storeIntent(ctx); err != nil {
			return err
		}
		if err := r.writeFile(limited, w, why, batch.sources); err != nil {
			return err
		}
	}
	return nil
}

// checkVersion reports whether the compaction may write files of a day under its version number. If the entry
// is out of date, the error is errChanged.
func (r *rewrite) checkVersion(ctx context.Context, day int32) (isFree bool, _ error) {
	p, s := r.p, r.stored
	if s.Intent == nil {
		// After a restore, the bucket may have the next version already. The next step adopts it.
		if _, found, err := p.readMetadata(ctx, s.LastVersion+1); found || err != nil {
			return false, cmp.Or(err, errChanged)
		}
	}

	// The bucket may also have compacted files from failed compactions that the entry does not
	// know. Their keys must not be used again, because `queen lake gc` may be about to remove them.
	lastCompacted, err := p.highestListed(ctx, p.Table.compactedPrefix(day), beforeHyphen)
	switch {
	case err != nil:
		return false, err
	case s.Intent != nil: // if the number is taken, the next compaction begins with this day
		return lastCompacted < s.LastVersion, nil
	case lastCompacted > s.LastVersion:
		s.LastVersion = lastCompacted
		return false, cmp.Or(p.store(ctx, s), errChanged)
	}
	return true, nil
}

// storeIntent assigns the next version to the compaction. Later calls store the progress, and return errChanged
// once a drop, a cancel or another request has abandoned the compaction.
func (r *rewrite) storeIntent(ctx context.Context) error {
	s := r.stored
	if s.Intent == nil {
		s.LastVersion++
		s.Intent = new(r.p.newIntent())
		s.Intent.Compact = true
	}
	if s.Fill != nil {
		s.Intent.FilledFiles = r.next.Fill.Files - s.Fill.Files
		s.Intent.FilledBytes = r.next.Fill.Bytes - s.Fill.Bytes
	}
	return r.p.store(ctx, s)
}

// writeFile writes one compacted file, and moves the cursor past its sources. If it fails, r is unchanged.
func (r *rewrite) writeFile(ctx context.Context, w *versionWriter, why reason, sources []Source) error {
	name := w.compactedName(dayOf(sources[0].MinTS), r.stored.LastVersion, len(r.added))
	job := MergeJob{
		Key: name + compactedSuffix, Sources: sources, Columns: w.schema.columns, MinSources: why.minSources,
	}
	merged, err := r.merger.Merge(ctx, job)
	if err != nil {
		return err
	}

	if len(merged.Merged) >= why.minSources && merged.Bytes > 0 {
		r.p.Hook("after_iceberg_copy")
		if err := w.describeCompacted(ctx, name, merged, &r.replacement); err != nil {
			return err
		}

		late := typed.EncodedWindow{
			K: r.next.Published.K, Columns: w.schema.columns, Mismatches: merged.Mismatches, Findings: merged.Findings,
		}
		c := &r.next.Compaction
		c.Notices = typed.NextColumnNotices(c.Notices, late, r.p.columnOptions().Columns, r.p.Now())
		c.Files++
	}
	if len(merged.Merged) >= why.minSources {
		r.remove(w.table, merged.Merged)
	}

	*why.cursor = sources[len(merged.Merged)+len(merged.Skipped)-1].position()
	why.record(merged)
	r.hasAdvanced = true
	return nil
}

// end publishes what the compaction has finished, even if run has failed with err. It returns the error that is
// left to report.
func (r *rewrite) end(ctx context.Context, err error) error {
	if r.hasAdvanced && !errors.Is(err, errChanged) {
		err = cmp.Or(r.publish(ctx), err)
	}
	if errors.Is(err, errFileMissing) {
		err = r.p.rebuild(ctx, r.stored, err.Error())
	}

	r.isOutdated = errors.Is(err, errChanged)
	if r.isOutdated {
		return nil
	}
	return err
}

// publish stores r.next, after writing the version if the table changes.
func (r *rewrite) publish(ctx context.Context) error {
	p, s := r.p, r.stored
	if len(r.replaced) == 0 && !r.concludes {
		r.complete()
		return p.markFillThenStore(ctx, s)
	}
	if err := r.storeIntent(ctx); err != nil {
		return err
	}

	return p.WithMemory(ctx, versionMemory(s.Published), func(ctx context.Context) error {
		w := p.compactionWriter(s)
		if err := w.readBase(ctx); err != nil {
			return err
		}
		if err := w.replace(ctx, s.LastVersion, &r.replacement); err != nil {
			return err
		}
		if err := w.finish(ctx, *s.Intent); err != nil {
			return err
		}

		if r.concludes {
			r.next.Erasure.Version = s.LastVersion
		}
		s.setPublished(w)
		r.complete()
		p.noteReplaced(s, r.replaced)
		return p.storeThenWriteHint(ctx, s)
	})
}

// complete gives r.stored the progress of the compaction, and ends its intent.
func (r *rewrite) complete() {
	s := r.stored
	s.Compaction = r.next.Compaction
	s.Fill = r.next.Fill
	s.Erasure = r.next.Erasure
	s.Intent = nil
}
