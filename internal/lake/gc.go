package lake

import (
	"cmp"
	"context"
	"errors"
	"math"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/upload/s3client"
)

// maxConcurrentDeletes limits how many delete requests GC sends at once.
const maxConcurrentDeletes = 32

// GCOptions say what GC does.
type GCOptions struct {
	// Cutoff protects running queries. GC keeps all files of the version that was the newest at
	// this time, and of all later versions. Cutoff is compared with the store's modification times.
	Cutoff time.Time
	// Now, unless it is zero, also protects time travel. The compacted files of a dropped day then stay
	// until the drop is older than the table's snapshot age.
	Now time.Time
	// Delete removes an object. If it is nil, nothing is removed.
	Delete deleteFunc
}

type deleteFunc = func(ctx context.Context, key string) error

// Garbage counts the superseded metadata files, the unused compacted files and the rewritten objects of one table.
type Garbage struct {
	Tenant    string `json:"tenant"`
	Table     string `json:"table"`
	Files     int    `json:"files"`
	Bytes     int64  `json:"bytes"`
	Rewritten int    `json:"rewrittenObjects,omitempty"` // of Files: the data objects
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
// removes metadata, unused compacted files, and the objects that an erasure has rewritten on dropped
// days. It never removes another data object, or a window's manifest. GC may run while the sink publishes,
// and can be interrupted and repeated. On an error, it also returns the results of the tables that it has
// finished. If only the rewritten objects are out of its reach, it finishes all tables first.
func GC(ctx context.Context, store Store, o Options, gc GCOptions) ([]Garbage, error) {
	tables, err := ListTables(ctx, store, o)
	if err != nil {
		return nil, err
	}

	defer Expect(store, PlanEach(tables, func(t *TableKeys) []Object { return t.planGC(t.versionAt(gc.Cutoff)) }))()
	var results []Garbage
	var denied error
	for _, t := range tables {
		r := NewTableReader(t, store)
		result := Garbage{Tenant: t.Tenant, Table: t.Name}
		garbage, droppedBefore, err := r.garbage(ctx, gc, &result)
		var rewritten []Object
		if err == nil && droppedBefore != "" {
			rewritten, err = r.rewrittenObjects(ctx, o, droppedBefore)
			if err == nil && gc.Delete != nil {
				err = deleteRewritten(ctx, o, rewritten, gc.Delete)
			}
			if IsAccessDenied(err) {
				denied = cmp.Or(denied, err)
				rewritten = nil
				err = nil
			}
		}

		if d, ok := errors.AsType[Damage](err); ok {
			result.Error = d.Error()
			garbage = nil
			err = nil
		}
		if err == nil && gc.Delete != nil {
			err = deleteFiles(ctx, garbage, gc.Delete)
		}
		if err != nil {
			return results, err
		}

		result.count(t, garbage, rewritten)
		results = append(results, result)
	}
	return results, denied
}

func (g *Garbage) count(t *TableKeys, garbage []TableFile, rewritten []Object) {
	g.Files = len(garbage) + len(rewritten)
	g.Bytes = totalSize(garbage)
	g.Rewritten = len(rewritten)
	g.KeptFiles = len(t.Files) - len(garbage)
	g.KeptBytes = totalSize(t.Files) - g.Bytes
	for _, o := range rewritten {
		g.Bytes += o.Size
	}
}

// garbage returns the files that may be removed, and the date before which no reader needs a day, or "". If Glue
// is behind, garbage moves the cutoff back to the oldest version that Glue may name, and notes that in result.
func (r TableReader) garbage(ctx context.Context, gc GCOptions, result *Garbage) ([]TableFile, string, error) {
	atCutoff := r.versionAt(gc.Cutoff)
	pin, err := r.readVersion(ctx, pinName)
	if err != nil && !IsMissing(err) {
		return nil, "", err
	}
	for _, f := range r.Files { // the pinned version itself is gone if the table was repaired
		if pin > 0 && f.Kind == MetadataFile && pin <= f.Version && f.Version < atCutoff {
			atCutoff = f.Version
			result.GlueVersion = f.Version
			result.GlueKey = r.Key(pinName)
		}
	}
	if atCutoff == 0 {
		return nil, "", nil
	}

	m, err := r.ReadMetadata(ctx, atCutoff)
	if err != nil {
		return nil, "", err
	}
	metadata, err := r.superseded(ctx, m)
	hasCompacted := slices.ContainsFunc(r.Files, func(f TableFile) bool { return f.Kind == CompactedFile })
	if err != nil || (!hasCompacted && m.Current().Summary["queen.dropped-before"] == "") {
		return metadata, "", err
	}
	compacted, droppedBefore, err := r.unusedCompactedFiles(ctx, gc, atCutoff)
	return append(metadata, compacted...), droppedBefore, err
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
func (r TableReader) superseded(ctx context.Context, atCutoff *TableMetadata) ([]TableFile, error) {
	base := atCutoff.Current().Parent
	if r.newestVersionWith(func(f TableFile) bool { return f.Version == base }) == 0 {
		return nil, nil // there is no base, or a run with a later cutoff has removed the base
	}

	hint, err := r.ReadHint(ctx)
	if err != nil {
		return nil, err
	}
	needed := map[string]bool{HintName: true, pinName: true} // by file name
	// If another program wrote the newest version, this read fails, and nothing is removed.
	if _, err := r.ReadMetadata(ctx, r.NewestVersion()); err != nil {
		return nil, err
	}

	// A version after the base refers to no older files than the base does.
	for _, version := range []int64{base, min(base, hint)} {
		if err := r.addReachable(ctx, version, needed); err != nil {
			return nil, err
		}
	}

	return slices.DeleteFunc(slices.Clone(r.Files), func(f TableFile) bool {
		return f.Kind == CompactedFile || f.Version >= min(base, hint) || needed[path.Base(f.Key)]
	}), nil
}

// addReachable adds to names the metadata file of a version, and the files of all snapshots in that
// version.
func (r TableReader) addReachable(ctx context.Context, version int64, names map[string]bool) error {
	m, err := r.ReadMetadata(ctx, version)
	if err != nil {
		return err
	}

	names[path.Base(r.MetadataKey(version))] = true
	unread := slices.DeleteFunc(slices.Clone(m.Snapshots), func(s Snapshot) bool { return names[path.Base(s.List)] })
	defer Expect(r.Store, PlanEach(unread, func(s Snapshot) []Object { return r.PlanAvro(s.List) }))()
	for _, s := range unread {
		names[path.Base(s.List)] = true
		list, _, err := ReadAvro[ListEntry](ctx, r, m, s.List)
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
func deleteFiles(ctx context.Context, files []TableFile, remove deleteFunc) error {
	byKind := make([][]Object, CompactedFile+1)
	for _, f := range files {
		byKind[f.Kind] = append(byKind[f.Kind], f.Object)
	}
	return deleteInOrder(ctx, remove, byKind[MetadataFile:]...)
}

// deleteInOrder removes one batch of objects after the other.
func deleteInOrder(ctx context.Context, remove deleteFunc, batches ...[]Object) error {
	// A store that throttles may refuse every attempt for one file while it removes others. So a file is
	// given up only if no other file was removed in the meantime.
	var removed atomic.Int64
	insist := func(ctx context.Context, key string) error {
		for {
			before := removed.Load()
			err := remove(ctx, key)
			if err == nil {
				removed.Add(1)
			}
			if e, ok := errors.AsType[*s3client.Error](err); !ok || !e.Retryable || removed.Load() == before {
				return err
			}
		}
	}

	for _, batch := range batches {
		group, failed := errgroup.WithContext(ctx)
		group.SetLimit(maxConcurrentDeletes)
		for _, o := range batch {
			if failed.Err() == nil {
				group.Go(func() error { return insist(failed, o.Key) })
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

func totalSize(files []TableFile) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}

// unusedCompactedFiles returns the compacted files that may be removed, and their JSON files. It also
// returns the date before which days count as dropped. There are two kinds of such files:
//
//   - A compacted file of a day that was dropped before the cutoff. Older snapshots may still list
//     it. But in an idle table they never expire, and the records must not outlive their originals.
//   - A compacted file that no snapshot of the remaining versions lists, apart from those that are
//     older than the snapshot age: a fill or an erasure has replaced the file, its compaction was
//     abandoned, or the table was built again. The snapshot age of an erasure is 0.
//
// It is enough to read a few versions: the newest at the cutoff, the newest now, their parents (see
// superseded), and the hint's. Any other remaining version has only their files, and files that were
// added later. The sink writes the hint of a drop last, so the catalog has served a drop that the
// hint names.
func (r TableReader) unusedCompactedFiles(
	ctx context.Context, gc GCOptions, atCutoff int64,
) (_ []TableFile, droppedBefore string, _ error) {
	cutoff := gc.Cutoff
	compacted := slices.DeleteFunc(slices.Clone(r.Files), func(f TableFile) bool { return f.Kind != CompactedFile })
	hint, err := r.ReadHint(ctx)
	if err != nil {
		return nil, "", err
	}

	hasMetadata := map[int64]bool{}
	var begun int64 // the last version that was begun before the cutoff; no earlier one is being written
	var hintIsNew bool
	for _, f := range r.Files {
		hasMetadata[f.Version] = hasMetadata[f.Version] || f.Kind == MetadataFile
		switch {
		case !f.Modified.After(cutoff):
			begun = max(begun, f.Version)
		case f.Kind == HintFile:
			hintIsNew = true
		}
	}

	listed := listedFiles{
		stems: map[string]bool{}, snapshots: map[int64]bool{}, complete: map[int64]bool{}, read: map[string]bool{},
	}
	served := min(atCutoff, hint)
	if hintIsNew {
		served = min(served, hint-1)
	}
	if listed.oldestNeeded, err = r.oldestNeeded(ctx, cutoff, served, atCutoff, hint); err != nil {
		return nil, "", err
	}

	if len(compacted) == 0 { // only the date is needed, so read no snapshot
		listed.oldestNeeded = math.MaxInt64
	}

	var dates []string
	oldest := min(atCutoff, hint) // this version and all later ones keep their metadata files
	for _, version := range []int64{atCutoff, hint, r.NewestVersion()} {
		current, err := r.addCompactedFiles(ctx, version, listed)
		parent := current
		if err == nil && hasMetadata[current.Parent] && current.Parent > 0 {
			parent, err = r.addCompactedFiles(ctx, current.Parent, listed)
		}
		if err != nil {
			return nil, "", err
		}

		if version == atCutoff {
			oldest = min(oldest, parent.ID)
		}
		if version == hint && hintIsNew { // at the cutoff, the hint may still have named the parent
			current = parent
		}
		dates = append(dates, current.Summary["queen.dropped-before"])
	}

	if !gc.Now.IsZero() {
		m, err := r.ReadMetadata(ctx, hint)
		if err != nil {
			return nil, "", err
		}
		aged := r.OldestNeeded(m.Snapshots, gc.Now)
		for i, parent := range m.Snapshots[:len(m.Snapshots)-1] {
			s := m.Snapshots[i+1]
			if _, isKnown := s.age(); isKnown && s.ID > aged {
				dates = append(dates, parent.Summary["queen.dropped-before"])
			}
		}
	}

	var superseding time.Time // when the oldest needed snapshot was written
	for _, f := range r.Files {
		if f.Kind == ListFile && f.Version == listed.oldestNeeded {
			superseding = f.Modified
		}
	}

	droppedBefore = slices.Min(dates)
	return slices.DeleteFunc(compacted, func(f TableFile) bool {
		dropped := path.Base(f.Key)[:len(time.DateOnly)] < droppedBefore
		// A restored broker may use the number of an abandoned compaction again. So a new compacted file can
		// have a lower number than begun, and an abandoned one can have the number of a snapshot, or a higher one.
		switch {
		case dropped:
			return false
		case f.Modified.After(cutoff) || listed.stems[compactedStem(f.Key)]:
			return true
		case f.Version == listed.oldestNeeded && listed.complete[f.Version]:
			return false
		}
		mayBeInFlight := f.Version >= begun && !f.Modified.Before(superseding)
		versionRemains := f.Version >= max(oldest, listed.oldestNeeded) && hasMetadata[f.Version]
		return mayBeInFlight || versionRemains || listed.snapshots[f.Version]
	}), droppedBefore, nil
}

// oldestNeeded returns the first snapshot that a reader may have used at the cutoff, or 0. Only a snapshot up to
// served had reached all readers by then, and only such a snapshot can have ended an earlier one.
func (r TableReader) oldestNeeded(
	ctx context.Context, cutoff time.Time, served, atCutoff, hint int64,
) (id int64, _ error) {
	// The version at the cutoff may have left the hint's snapshots. Then only the next version shows that it was
	// published.
	next := hint
	for _, f := range r.Files {
		if f.Kind == MetadataFile && f.Version > atCutoff {
			next = min(next, f.Version)
		}
	}

	for _, version := range slices.Compact([]int64{atCutoff, next, hint}) {
		m, err := r.ReadMetadata(ctx, version)
		if err != nil {
			return 0, err
		}
		published := slices.DeleteFunc(slices.Clone(m.Snapshots), func(s Snapshot) bool {
			return s.ID > served || (s.ID == version && version != hint) // see superseded
		})
		id = max(id, r.OldestNeeded(published, cutoff))
	}
	return id, nil
}

// listedFiles holds the compacted files that the snapshots of some versions list.
//
// A version has up to 1,000 snapshots, too many to read. But each snapshot builds on the one before it,
// and a compacted file has the number of the snapshot that added it in its name. So snapshots 7 to 9
// list the files of snapshot 7, and the files with the numbers 8 and 9.
type listedFiles struct {
	oldestNeeded int64 // earlier snapshots do not count

	stems     map[string]bool // the files of each version's oldest snapshot
	snapshots map[int64]bool
	complete  map[int64]bool  // the snapshots whose files are all in stems
	read      map[string]bool // the URLs of manifest files, so that each is read once
}

// addCompactedFiles adds to listed the compacted files of a version's snapshots, and returns the
// current snapshot.
func (r TableReader) addCompactedFiles(ctx context.Context, version int64, listed listedFiles) (Snapshot, error) {
	m, err := r.ReadMetadata(ctx, version)
	if err != nil {
		return Snapshot{}, err
	}
	needed := slices.DeleteFunc(slices.Clone(m.Snapshots), func(s Snapshot) bool { return s.ID < listed.oldestNeeded })
	if len(needed) == 0 {
		return m.Current(), nil
	}
	for _, s := range needed {
		listed.snapshots[s.ID] = true
	}

	listed.complete[needed[0].ID] = true
	list, _, err := ReadAvro[ListEntry](ctx, r, m, needed[0].List)
	if err != nil {
		return Snapshot{}, err
	}
	list = slices.DeleteFunc(list, func(file ListEntry) bool { return listed.read[file.Path] })
	defer Expect(r.Store, PlanEach(list, func(file ListEntry) []Object { return r.PlanAvro(file.Path) }))()
	for _, file := range list {
		listed.read[file.Path] = true
		entries, _, err := ReadAvro[FileEntry](ctx, r, m, file.Path)
		if err != nil {
			return Snapshot{}, err
		}
		for _, e := range entries {
			key := strings.TrimPrefix(e.File.Path, m.BucketURL)
			if r.IsCompacted(key) && e.Status != StatusDeleted {
				listed.stems[compactedStem(key)] = true
			}
		}
	}
	return m.Current(), nil
}

// compactedStem returns the key of a compacted file or of its JSON file, without the suffix.
func compactedStem(key string) string { return strings.TrimSuffix(key, path.Ext(key)) }
