package iceberg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxSearchedManifests limits the manifest files that FindMissing reads. It needs more than one only
// if a day fills several, or if the oldest days are compacted.
const maxSearchedManifests = 16

// FindMissing looks for the files that a bucket's lifecycle rule deletes first: the table's oldest
// object, its oldest compacted file, and the metadata that lists them. It describes a file that is
// missing, or returns "". head reports whether the bucket has a key.
func (p *Publisher) FindMissing(
	ctx context.Context, head func(ctx context.Context, key string) (size int64, found bool, err error),
) (missing string, err error) {
	s, err := p.load(ctx)
	if err != nil || s.pointer.Rewound() {
		return "", err
	}

	err = p.WithMemory(ctx, versionMemory(s.Published), func(ctx context.Context) error {
		w := versionWriter{table: p.Table, lake: p.Lake, base: s.Published}
		files, err := w.oldestFiles(ctx)
		for _, file := range files {
			key := p.Table.keyOf(file.Path)
			if _, found, err := head(ctx, key); !found {
				return cmp.Or(err, fmt.Errorf("read %.1024s: %w", key, errFileMissing))
			}
		}
		return err
	})
	if !errors.Is(err, errFileMissing) {
		return "", err
	}

	// The file may have left the table before it was deleted.
	missing = err.Error()
	latest, err := p.load(ctx)
	if err != nil || latest.MayHaveRemovedFiles(s.Table) {
		return "", cmp.Or(err, errChanged)
	}
	return missing, nil
}

// oldestFiles returns the oldest object of the base version, preceded by the oldest compacted file
// if that has older records. Compacted files are in another directory, so a rule may delete only
// one of the two.
func (w *versionWriter) oldestFiles(ctx context.Context) ([]*dataFile, error) {
	if err := w.readBase(ctx); err != nil {
		return nil, err
	}

	slices.SortStableFunc(w.list, func(a, b manifestFile) int {
		firstA, _ := a.days()
		firstB, _ := b.days()
		return cmp.Compare(firstA, firstB)
	})

	var file, object *dataFile
	for _, m := range w.list[:min(len(w.list), maxSearchedManifests)] {
		if object != nil && !m.startsBefore(object.Partition.Day+1) {
			break
		}

		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			file = older(file, &e.File)
			if !strings.HasSuffix(e.File.Path, compactedSuffix) {
				object = older(object, &e.File)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}

	files := slices.Compact([]*dataFile{file, object})
	return slices.DeleteFunc(files, func(f *dataFile) bool { return f == nil }), nil
}

// older returns the file whose records begin first. a may be nil.
func older(a, b *dataFile) *dataFile {
	if a == nil || tsBound(b.Lower) < tsBound(a.Lower) {
		return b
	}
	return a
}
