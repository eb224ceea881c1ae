package lake

import (
	"context"
	"errors"
	"path"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// maxConcurrentDeletes limits the requests of GC.
const maxConcurrentDeletes = 32

// Deleter is a store that can remove objects. A missing one is not an error.
type Deleter interface {
	Delete(ctx context.Context, key string) error
}

var _, _ Deleter = Bucket{}, Dir("")

// GCOptions say what GC does.
type GCOptions struct {
	// Cutoff protects running readers: every version that was the newest at this time or later
	// stays complete. It is compared with the store's modification times.
	Cutoff time.Time
	// Delete removes an object. If it is nil, nothing is removed.
	Delete func(ctx context.Context, key string) error
}

// Garbage counts the superseded metadata files of one table.
type Garbage struct {
	Tenant    string `json:"tenant"`
	Table     string `json:"table"`
	Files     int    `json:"files"`
	Bytes     int64  `json:"bytes"`
	KeptFiles int    `json:"keptFiles"`
	KeptBytes int64  `json:"keptBytes"`
	// Error describes damage to the table, of which nothing is removed then.
	Error string `json:"error,omitempty"`
}

// GC finds the files of Iceberg tables that neither the sink nor a reader needs any more, and
// removes them. It touches no data object and no manifest of a window. It may run while the sink
// publishes, and can be interrupted and repeated. With an error, it returns the finished tables.
func GC(ctx context.Context, store Store, o Options, gc GCOptions) ([]Garbage, error) {
	tables, err := listTables(ctx, store, o)
	if err != nil {
		return nil, err
	}
	var results []Garbage
	for _, t := range tables {
		result := Garbage{Tenant: t.tenant, Table: t.name}
		garbage, err := tableReader{tableKeys: t, store: store}.superseded(ctx, gc.Cutoff)
		if d, ok := errors.AsType[damage](err); ok {
			result.Error = d.Error()
			err = nil
		}
		if err == nil && gc.Delete != nil {
			err = deleteFiles(ctx, garbage, gc.Delete)
		}
		if err != nil {
			return results, err
		}
		result.Files = len(garbage)
		result.Bytes = totalSize(garbage)
		result.KeptFiles = len(t.files) - result.Files
		result.KeptBytes = totalSize(t.files) - result.Bytes
		results = append(results, result)
	}
	return results, nil
}

// superseded returns the files that may be removed.
//
// Take the version that was the newest at the cutoff. It may never have been published, but its
// parent, the base, was. So the catalog serves the base or a later version, and every later version
// is built from the base, from one after it, or from nothing. Thus what was written before the base
// is needed only if the base leads to it, or the version in the hint does, which may be older.
// The versions after the hint stay too: by them, a restored broker notices that it is out of date.
func (r tableReader) superseded(ctx context.Context, cutoff time.Time) ([]tableFile, error) {
	atCutoff := r.newestVersion(func(f tableFile) bool { return !f.Modified.After(cutoff) })
	if atCutoff == 0 {
		return nil, nil
	}
	m, err := r.readMetadata(ctx, atCutoff)
	if err != nil {
		return nil, err
	}
	base := m.current().Parent
	if r.newestVersion(func(f tableFile) bool { return f.version == base }) == 0 {
		return nil, nil // there is none, or a run with a later cutoff has removed it
	}
	hint, err := r.readHint(ctx)
	if err != nil {
		return nil, err
	}
	needed := map[string]bool{hintName: true} // by file name
	// The newest version adds nothing, unless another program has written it. Reading it tells.
	for _, version := range []int64{base, hint, r.newestVersion(anyFile)} {
		if err := r.addReachable(ctx, version, needed); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(slices.Clone(r.files), func(f tableFile) bool {
		return f.version >= min(base, hint) || needed[path.Base(f.Key)]
	}), nil
}

// addReachable adds the names of a version's metadata file and of the files of all its snapshots.
func (r tableReader) addReachable(ctx context.Context, version int64, names map[string]bool) error {
	m, err := r.readMetadata(ctx, version)
	if err != nil {
		return err
	}
	names[path.Base(r.metadataKey(version))] = true
	for _, s := range m.Snapshots {
		if names[path.Base(s.List)] {
			continue
		}
		names[path.Base(s.List)] = true
		list, _, err := readAvro[listEntry](ctx, r, m, s.List)
		if err != nil {
			return err
		}
		for _, entry := range list {
			names[path.Base(entry.Path)] = true
		}
	}
	return nil
}

// deleteFiles removes one kind of file after the other, so that none names a removed one.
func deleteFiles(ctx context.Context, files []tableFile, remove func(context.Context, string) error) error {
	for _, kind := range []tableFileKind{metadataFile, listFile, manifestFile} {
		group, failed := errgroup.WithContext(ctx)
		group.SetLimit(maxConcurrentDeletes)
		for _, f := range files {
			if f.kind == kind && failed.Err() == nil {
				group.Go(func() error { return remove(failed, f.Key) })
			}
		}
		if err := group.Wait(); err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

func totalSize(files []tableFile) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}
