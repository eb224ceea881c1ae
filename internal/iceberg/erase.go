package iceberg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file has the table's part of an erasure (internal/sink/erase). That part is a compaction whose Merger leaves out
// some records. Afterwards the table lists no object with such a record, so those objects may be overwritten.

// ErrBehind means that the table has to catch up first.
var ErrBehind = errors.New("the Iceberg table lacks windows, or has days to drop")

// ReplacingError means that the table cannot take a window, because an erasure was interrupted while it replaced an
// object of that window. The size of the object is unknown until the window's manifest is settled.
type ReplacingError struct{ K uint64 }

func (e *ReplacingError) Error() string {
	return fmt.Sprintf("an erasure was interrupted in window %d", e.K)
}

// EraseOptions describe the records that leave a table.
type EraseOptions struct {
	// ID identifies the erasure, and Through is the last window that it may change.
	ID      record.Micros
	Through uint64
	// The affected windows and the erased records are within From <= timestamp < Before.
	From, Before record.Micros
	// MayHave reports whether a file may have an erased record. It is called only within WithMemory.
	MayHave func(Source) bool
	// Affects reports whether a timestamp is in a window with erased records.
	Affects func(record.Micros) bool

	// Merger returns each source with erased records as merged, with the Records and Originals that it has kept.
	// It returns the others as skipped. If it keeps no record, it writes no file.
	Merger     Merger
	WithMemory func(ctx context.Context, bytes int64, fn func(context.Context) error) error // as in CompactOptions
}

// Erase publishes at most one version of an erasure. It returns the first version that lists no erased record, or 0
// if Erase has to be called again. Once it has returned a version, it reads only the table's entry, and begins
// again only if the table was built again. It may fail with ErrBehind.
//
// The last version is published even if it replaces no file. Its snapshot age of 0 lets `queen lake gc` remove the
// compacted files that only earlier snapshots list, which may have the records too.
func (p *Publisher) Erase(ctx context.Context, o EraseOptions) (version int64, err error) {
	s, err := p.loadCaughtUp(ctx, o.Through)
	if err != nil {
		return 0, err
	}
	if s.Erasure.ID == o.ID && s.Erasure.Version > 0 {
		return s.Erasure.Version, nil
	}

	r := newRewrite(p, s, o.Merger)
	r.affects = o.Affects
	if s.Erasure.ID != o.ID {
		r.next.Erasure = sinkstate.TableErasure{ID: o.ID, Cursor: sinkstate.TableCursor{TS: startOfDay(dayOf(o.From))}}
	}

	err = o.WithMemory(ctx, versionMemory(s.Published), func(limited context.Context) error {
		w := p.compactionWriter(s)
		if err := w.readBase(limited); err != nil {
			return err
		}

		mayHave := func(f *dataFile) bool {
			source, _ := w.sourceOf(f)
			return o.MayHave(source)
		}
		return r.run(ctx, limited, w, reason{
			filter:     filter{wants: mayHave, end: o.Before},
			cursor:     &r.next.Erasure.Cursor,
			minSources: 1,
			record:     func(CompactedFile) {},
			conclude:   func() error { return r.concludeErasure(limited, w, o) },
		})
	})
	if err = r.end(ctx, err); err != nil || r.isOutdated || s.Erasure.ID != o.ID {
		return 0, err
	}
	return s.Erasure.Version, nil
}

// loadCaughtUp is like load, but fails with ErrBehind unless the table has a window and is not about to change.
func (p *Publisher) loadCaughtUp(ctx context.Context, k uint64) (*state, error) {
	s, err := p.load(ctx)
	if err == nil && (s.Location != p.Table.Location() || s.Published.K < k || s.Intent != nil || s.dropPending()) {
		return nil, ErrBehind
	}
	return s, err
}

// concludeErasure makes r the last version of an erasure. That version also rewrites the entries that have the bounds
// of an affected window, because a bound may be the value of an erased record.
func (r *rewrite) concludeErasure(ctx context.Context, w *versionWriter, o EraseOptions) error {
	err := w.readEntries(ctx, o.From, o.Before, func(m manifestFile, f *dataFile) {
		if f.dropWindowBounds(o.Affects) {
			r.affected[m.Path] = true
		}
	})
	if err != nil {
		return err
	}

	r.concludes = true
	r.hasAdvanced = true
	return nil
}

// dropWindowBounds removes the bounds of the typed columns if the file is an object of an affected window. It
// reports whether there were any.
func (f *dataFile) dropWindowBounds(affects func(record.Micros) bool) bool {
	if isCompacted(f.Path) || !affects(tsBound(f.Lower)) {
		return false
	}

	isTyped := func(b columnStat[[]byte]) bool { return b.Column >= typed.FirstColumnID }
	hadBounds := slices.ContainsFunc(f.Lower, isTyped)
	f.Lower = slices.DeleteFunc(f.Lower, isTyped)
	f.Upper = slices.DeleteFunc(f.Upper, isTyped)
	return hadBounds
}

// readEntries calls visit for at least the files of the days with a timestamp from <= ts < before.
func (w *versionWriter) readEntries(
	ctx context.Context, from, before record.Micros, visit func(manifestFile, *dataFile),
) error {
	for _, m := range w.manifestsFrom(dayOf(from)) {
		if first, _ := m.days(); first > dayOf(before-1) {
			break
		}
		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			visit(m, &e.File)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// CompactedFiles calls visit for each compacted file that the table lists, that has records with from <= timestamp <
// before, and for which wants holds. The caller must have reserved ReadMemory. It fails with ErrBehind unless the
// table has window k.
func (p *Publisher) CompactedFiles(
	ctx context.Context, k uint64, from, before record.Micros, wants func(Source) bool, visit func(Source) error,
) error {
	s, err := p.loadCaughtUp(ctx, k)
	if err != nil {
		return err
	}

	var sources []Source
	w := p.compactionWriter(s)
	if err = w.readBase(ctx); err == nil {
		err = w.readEntries(ctx, from, before, func(_ manifestFile, f *dataFile) {
			source, usable := w.sourceOf(f)
			if usable && isCompacted(source.Key) && source.MinTS < before && source.MaxTS >= from && wants(source) {
				sources = append(sources, source)
			}
		})
	}
	if errors.Is(err, errFileMissing) {
		return cmp.Or(p.rebuild(ctx, s, err.Error()), ErrBehind)
	}

	for i := 0; i < len(sources) && err == nil; i++ {
		if err = w.readOriginals(ctx, &sources[i]); err == nil {
			err = visit(sources[i])
		}
	}
	return err
}

// ReadMemory is about the memory of CompactedFiles, in bytes.
const ReadMemory = MaxMetadataBytes + 2*maxManifestBytes + maxCompactedManifestBytes

// HintedVersion returns the version that readers without a catalog see, or 0 if the bucket has no table.
func (p *Publisher) HintedVersion(ctx context.Context) (int64, error) { return p.readHint(ctx) }
