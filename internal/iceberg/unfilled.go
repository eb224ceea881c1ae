package iceberg

import (
	"context"
	"errors"
	"slices"

	"queen/internal/sinkstate"
	"queen/stages/typed"
)

// This file keeps those parts of a table's entry current that say which columns lack values (sinkstate/unfilled.go).

// nextSchema returns the schema of the window after one with the given schema.
func (p *Publisher) nextSchema(previous typed.Schema) schema {
	next := previous.Next(p.columnOptions(), 0)
	return schema{columns: next.Columns, lastID: next.LastID}
}

func (p *Publisher) columnOptions() typed.Options {
	if p.Columns == nil {
		return typed.Options{}
	}
	return p.Columns()
}

// noteUnfilled updates the entry's count of unfilled columns, and reports whether the entry has changed.
func (p *Publisher) noteUnfilled(s *state) (hasChanged bool) {
	before := s.Table
	columns := p.nextSchema(s.pointer.Schema()).columns
	s.Intended = s.Intended.Among(columns)
	s.Unfilled = len(s.UnfilledColumns(columns, s.pointer.Unscanned))
	return s.Unfilled != before.Unfilled || len(s.Intended.Columns) != len(before.Intended.Columns)
}

// refreshUnfilled is called when the table has caught up. The queue's columns may have changed without a window, and
// the entry may lack its FileCounts.
func (p *Publisher) refreshUnfilled(ctx context.Context, s *state) error {
	mustCount := !s.HasFileCounts()
	if mustCount {
		err := p.WithMemory(ctx, versionMemory(s.Published), func(ctx context.Context) error {
			return p.countFiles(ctx, s)
		})
		if errors.Is(err, errFileMissing) {
			return p.rebuild(ctx, s, err.Error())
		}
		if err != nil {
			return err
		}
	}

	if hasChanged := p.noteUnfilled(s); !hasChanged && (!mustCount || !s.HasFileCounts()) {
		return nil
	}
	return p.store(ctx, s)
}

// countFiles sets s.FileCounts from the manifest files.
func (p *Publisher) countFiles(ctx context.Context, s *state) error {
	w := versionWriter{table: p.Table, lake: p.Lake, base: s.Published}
	if err := w.readBase(ctx); err != nil {
		return err
	}

	for _, m := range w.list {
		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			w.countFile(&e.File, 1)
			return nil
		})
		if err != nil {
			return err
		}
	}
	s.FileCounts = w.fileChanges.Plus(nil, w.schema.columns)
	return nil
}

// countFile notes that the version adds a file, or with -1, that it removes the file.
func (w *versionWriter) countFile(f *dataFile, change int64) {
	if w.fileChanges == nil {
		w.fileChanges = sinkstate.FileCounts{}
	}
	w.fileChanges[sinkstate.LastColumnUpTo(w.schema.columns, f.lastColumn())] += change
}

// setPublished changes the entry to the version that w has written.
func (s *state) setPublished(w *versionWriter) {
	if s.HasFileCounts() {
		s.FileCounts = s.FileCounts.Plus(w.fileChanges, w.schema.columns)
	} else {
		s.FileCounts = nil
	}
	s.Published = w.next
}

// AcknowledgeNulls records that the user wants no fill for the columns with these names. It fails with a
// sinkstate.Refusal if the queue has no such column.
func (p *Publisher) AcknowledgeNulls(ctx context.Context, names []string) (*sinkstate.TableFill, error) {
	if !p.hasVersion(12) {
		return nil, sinkstate.Refusal("an acknowledgement needs cluster version 12: run this release on every node")
	}

	return p.changeFill(ctx, func(s *state) error {
		columns := p.nextSchema(s.pointer.Schema()).columns
		for _, name := range names {
			i := slices.IndexFunc(columns, func(c typed.LakeColumn) bool { return c.Name == name })
			if i < 0 {
				return sinkstate.Refusef("the queue has no column %.200q: see `queen queue columns list`", name)
			}
			s.Intended.Add(columns[i], s.pointer.Unscanned)
		}
		return p.store(ctx, s)
	})
}
