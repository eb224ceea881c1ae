package lake

import (
	"context"
	"errors"
	"path"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// maxConcurrentDeletes limits how many delete requests GC sends at once.
const maxConcurrentDeletes = 32

// Deleter is a store that can remove objects. Deleting a missing object is not an error.
type Deleter interface {
	Delete(ctx context.Context, key string) error
}

var _, _ Deleter = Bucket{}, Dir("")

// GCOptions say what GC does.
type GCOptions struct {
	// Cutoff protects running queries. GC keeps all files of the version that was the newest at
	// this time, and of all later versions. Cutoff is compared with the store's modification times.
	Cutoff time.Time
	// Delete removes an object. If it is nil, nothing is removed.
	Delete func(ctx context.Context, key string) error
}

// Garbage counts the superseded metadata files and the unused compacted files of one table.
type Garbage struct {
	Tenant    string `json:"tenant"`
	Table     string `json:"table"`
	Files     int    `json:"files"`
	Bytes     int64  `json:"bytes"`
	KeptFiles int    `json:"keptFiles"`
	KeptBytes int64  `json:"keptBytes"`
	// GlueVersion is set if GC keeps this version and all later ones only because AWS Glue may name them.
	// GlueKey is the file that says so.
	GlueVersion int64  `json:"glueVersion,omitempty"`
	GlueKey     string `json:"glueKey,omitempty"`
	// Error describes damage to the table. GC removes nothing from a damaged table.
	Error string `json:"error,omitempty"`
}

// GC removes the files of Iceberg tables that neither the sink nor a reader needs any more. It
// removes metadata and unused compacted files, but never a window's data objects or manifest. GC
// may run while the sink publishes, and can be interrupted and repeated. On an error, it also
// returns the results of the tables that it has finished.
func GC(ctx context.Context, store Store, o Options, gc GCOptions) ([]Garbage, error) {
	tables, err := listTables(ctx, store, o)
	if err != nil {
		return nil, err
	}

	var results []Garbage
	for _, t := range tables {
		result := Garbage{Tenant: t.tenant, Table: t.name}
		garbage, err := newTableReader(t, store).garbage(ctx, gc.Cutoff, &result)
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

// garbage returns the files that may be removed. If Glue is behind, garbage moves the cutoff back to the
// oldest version that Glue may name, and notes that in result.
func (r tableReader) garbage(ctx context.Context, cutoff time.Time, result *Garbage) ([]tableFile, error) {
	atCutoff := r.newestVersion(func(f tableFile) bool { return !f.Modified.After(cutoff) })
	pin, err := r.readVersion(ctx, pinName)
	if err != nil && !isMissing(err) {
		return nil, err
	}
	for _, f := range r.files { // the pinned version itself is gone if the table was repaired
		if pin > 0 && f.kind == metadataFile && pin <= f.version && f.version < atCutoff {
			atCutoff = f.version
			result.GlueVersion = f.version
			result.GlueKey = r.key(pinName)
		}
	}
	if atCutoff == 0 {
		return nil, nil
	}

	metadata, err := r.superseded(ctx, atCutoff)
	if err != nil {
		return nil, err
	}
	compacted, err := r.unusedCompactedFiles(ctx, cutoff, atCutoff)
	if err != nil {
		return nil, err
	}
	return append(metadata, compacted...), nil
}

// superseded returns the metadata files that may be removed.
//
// The version that was the newest at the cutoff may have been written but never published. Its
// parent certainly was published; call that parent the base. The REST catalog serves the base or a
// later version, and a later version never builds on anything older than the base. So a file that
// is older than the base is kept only if:
//   - the base refers to the file;
//   - the version in version-hint.text, which may be older than the base, refers to the file; or
//   - the file is newer than the hinted version. A broker that was restored from a backup finds out
//     from these versions that its state is out of date.
func (r tableReader) superseded(ctx context.Context, atCutoff int64) ([]tableFile, error) {
	m, err := r.readMetadata(ctx, atCutoff)
	if err != nil {
		return nil, err
	}
	base := m.current().Parent
	if r.newestVersion(func(f tableFile) bool { return f.version == base }) == 0 {
		return nil, nil // there is no base, or a run with a later cutoff has removed the base
	}

	hint, err := r.readHint(ctx)
	if err != nil {
		return nil, err
	}
	needed := map[string]bool{hintName: true, pinName: true} // by file name
	// If another program wrote the newest version, this read fails, and nothing is removed.
	if _, err := r.readMetadata(ctx, r.newestVersion(anyFile)); err != nil {
		return nil, err
	}

	// A version after the base refers to no older files than the base does.
	for _, version := range []int64{base, min(base, hint)} {
		if err := r.addReachable(ctx, version, needed); err != nil {
			return nil, err
		}
	}

	return slices.DeleteFunc(slices.Clone(r.files), func(f tableFile) bool {
		return f.kind == compactedFile || f.version >= min(base, hint) || needed[path.Base(f.Key)]
	}), nil
}

// addReachable adds to names the metadata file of a version, and the files of all snapshots in that
// version.
func (r tableReader) addReachable(ctx context.Context, version int64, names map[string]bool) error {
	m, err := r.readMetadata(ctx, version)
	if err != nil {
		return err
	}

	names[path.Base(r.metadataKey(version))] = true
	unread := slices.DeleteFunc(slices.Clone(m.Snapshots), func(s snapshot) bool { return names[path.Base(s.List)] })
	listKey := func(s snapshot) []string { return []string{r.key(path.Base(s.List))} }
	for _, s := range prefetch(ctx, r.store, unread, listKey) {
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

// deleteFiles removes metadata files first, then manifest lists, then manifest files, then
// compacted files. In that order, an interrupted run leaves no superseded file that refers to a
// removed file.
func deleteFiles(ctx context.Context, files []tableFile, remove func(context.Context, string) error) error {
	for _, kind := range []tableFileKind{metadataFile, listFile, manifestFile, compactedFile} {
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
