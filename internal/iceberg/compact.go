package iceberg

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// This file compacts a table. A quiet queue writes hundreds of small objects a day, and a query
// pays for each object. A compaction merges small objects of one finished day into one file, the
// compacted file, and publishes a version that lists it in their place. The objects stay in the
// bucket.
//
// The bytes of a compacted file depend on the encoder and on which objects can be read, so a
// compaction cannot be repeated like other versions. Only the publisher that stored the intent
// writes the version, and only once. The intent has no Writer, so any step that finds the intent
// open abandons it.

// These limits keep a compaction to a few seconds, during which the table takes no windows.
const (
	// MaxSmallBytes is the size of the largest object that is merged.
	MaxSmallBytes = 4 << 20
	// maxMergedObjects and maxMergedBytes limit the objects of one compacted file.
	maxMergedObjects = 1024
	maxMergedBytes   = 64 << 20
)

// settleTime is how long after midnight, and after its last commit, an idle queue's day counts as
// finished. Without the second condition, a backfill of an old day would get a compacted file for
// every two windows.
const settleTime = time.Hour

const (
	compactedSuffix = ".pq" // a glob for *.parquet would count the records of a compacted file twice
	microsPerDay    = secondsPerDay * 1e6
)

// Original is a small object that a compacted file may replace.
type Original struct {
	Key            string
	Bytes, Records int64
	MinTS, MaxTS   record.Micros // of the object's window
}

// compare orders objects as their windows are ordered.
func (o Original) compare(other Original) int {
	return cmp.Or(cmp.Compare(o.MinTS, other.MinTS), strings.Compare(o.Key, other.Key))
}

// Merger writes compacted files.
type Merger interface {
	// Memory returns how many bytes Merge takes at most with these columns.
	Memory(columns []typed.LakeColumn) int64
	// Merge writes the records of the objects to key, in order, with the given typed columns. It
	// leaves out objects that cannot be merged, and may stop after any object. If that leaves fewer
	// than two objects, Merge creates no file.
	Merge(ctx context.Context, key string, objects []Original, columns []typed.LakeColumn) (CompactedFile, error)
}

// CompactedFile is the result of a merge.
type CompactedFile struct {
	Originals   []Original // the objects that were merged
	Skipped     int        // the number of objects that were left out, before the merge stopped
	Bytes       int64
	SHA256      string // hex
	Compression string
	Stats       []typed.ColumnStats // one for each typed column
}

// compactedManifest is the JSON file beside a compacted file. Only an audit reads it.
type compactedManifest struct {
	SHA256      string             `json:"sha256"`
	Compression string             `json:"compression"`
	Columns     []typed.LakeColumn `json:"columns,omitempty"`
	Replaces    []replacedObject   `json:"replaces"` // in the order of the compacted file's records
}

type replacedObject struct {
	Key     string `json:"key"`
	Records int64  `json:"records"`
}

// Compact publishes at most one compaction, and reports whether there may be more to compact. Call
// it after a Step that has caught up. If no day has finished since the last call, Compact reads
// only the table's entry.
func (p *Publisher) Compact(ctx context.Context, merger Merger) (more bool, err error) {
	s, err := p.load(ctx)
	switch {
	case err != nil:
		return false, err
	case s.Location != p.Table.Location() || s.pointer.Rewound() || s.Compaction.TS >= s.finishedBefore(p.Now()):
		return false, nil
	case s.Intent != nil || s.dropPending():
		return true, nil // a drop goes first
	}

	memory := versionMemory(s.Published) + merger.Memory(s.pointer.Columns) // the table has caught up with these
	err = p.WithMemory(ctx, memory, func(ctx context.Context) error {
		err := p.compact(ctx, s, merger)
		if errors.Is(err, errFileMissing) {
			return p.rebuild(ctx, s, err.Error())
		}
		return err
	})
	if errors.Is(err, errChanged) {
		return true, nil
	}
	return s.Published.Version == 0 || s.Compaction.TS < s.finishedBefore(p.Now()), err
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

// compact moves the cursor past the next small objects, and replaces them if there are at least
// two.
func (p *Publisher) compact(ctx context.Context, s *state, merger Merger) error {
	w := versionWriter{table: p.Table, lake: p.Lake, hook: p.Hook, base: s.Published}
	if err := w.readBase(ctx); err != nil {
		return err
	}

	batch, err := w.findSmallObjects(ctx, s.Compaction, s.finishedBefore(p.Now()))
	if err != nil {
		return err
	}
	if len(batch.objects) < 2 {
		s.Compaction.TS = batch.next
		s.Compaction.Key = ""
		return p.store(ctx, s)
	}

	// After a restore, the bucket may have the next version already. The next step adopts it.
	if _, found, err := p.readMetadata(ctx, s.LastVersion+1); found || err != nil {
		return cmp.Or(err, errChanged)
	}

	// The bucket may also have compacted files from failed compactions that the entry does not
	// know. Their keys must not be used again, because `queen lake gc` may be about to remove them.
	day := dayOf(batch.objects[0].MinTS)
	lastCompacted, err := p.highestListed(ctx, p.Table.compactedPrefix(day), beforeHyphen)
	if err != nil {
		return err
	}
	if lastCompacted > s.LastVersion {
		s.LastVersion = lastCompacted
		return p.store(ctx, s)
	}

	in := sinkstate.TableIntent{Compact: true, At: p.Now(), SnapshotAge: record.Micros(p.SnapshotAge.Microseconds())}
	s.LastVersion++
	s.Intent = &in
	if err := p.store(ctx, s); err != nil {
		return err
	}

	name := w.compactedName(day, s.LastVersion)
	merged, err := merger.Merge(ctx, name+compactedSuffix, batch.objects, w.schema)
	if err != nil {
		return err
	}

	last := batch.objects[len(merged.Originals)+merged.Skipped-1]
	s.Compaction.TS = last.MinTS
	s.Compaction.Key = last.Key
	s.Compaction.SkippedObjects += int64(merged.Skipped)
	s.Intent = nil
	if len(merged.Originals) < 2 {
		return p.store(ctx, s)
	}

	p.Hook("after_iceberg_copy")
	if err := w.replace(ctx, s.LastVersion, name, merged, batch.manifests); err != nil {
		return err
	}
	if err := w.finish(ctx, in); err != nil {
		return err
	}

	s.Published = w.next
	s.Compaction.Files++
	return p.storeThenWriteHint(ctx, s)
}

// smallObjects are the candidates for one compacted file.
type smallObjects struct {
	objects []Original // of one day, in the order of their windows
	// manifests has the paths of the manifest files that list the objects, by key.
	manifests map[string]string
	next      record.Micros // no later day has an object before this time
}

// findSmallObjects returns the first small objects after the cursor and before end. It reads only
// the manifest files of one day.
func (w *versionWriter) findSmallObjects(
	ctx context.Context, cursor sinkstate.TableCompaction, end record.Micros,
) (smallObjects, error) {
	day := int32(math.MaxInt32)
	for _, m := range w.list {
		first, last := m.days()
		if last >= dayOf(cursor.TS) {
			day = min(day, max(first, dayOf(cursor.TS)))
		}
	}

	batch := smallObjects{manifests: map[string]string{}, next: end}
	for _, m := range w.list {
		first, last := m.days()
		if first > day {
			batch.next = min(batch.next, startOfDay(first))
		}
		if first > day || last < day {
			continue
		}

		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			o, isSmall := w.smallObject(e.File)
			switch {
			case e.File.Partition.Day > day:
				batch.next = min(batch.next, startOfDay(e.File.Partition.Day))
			case isSmall && o.MinTS < end && o.compare(Original{MinTS: cursor.TS, Key: cursor.Key}) > 0:
				batch.objects = append(batch.objects, o)
				batch.manifests[o.Key] = m.Path
			}
			return nil
		})
		if err != nil {
			return batch, err
		}
		batch.trim()
	}

	// The limit on bytes comes last. Otherwise a later manifest file could add a tiny object behind
	// an object that was already removed, and the cursor would pass the removed object.
	var bytes int64
	for i, o := range batch.objects {
		bytes += o.Bytes
		if bytes > maxMergedBytes {
			batch.objects = batch.objects[:i]
			break
		}
	}
	return batch, nil
}

// trim sorts the objects, and keeps the first maxMergedObjects.
func (b *smallObjects) trim() {
	slices.SortFunc(b.objects, Original.compare)
	n := min(len(b.objects), maxMergedObjects)
	for _, o := range b.objects[n:] {
		delete(b.manifests, o.Key)
	}
	b.objects = b.objects[:n]
}

// smallObject returns the object of an entry, and whether a compaction may merge it. A compacted
// file is never merged again.
func (w *versionWriter) smallObject(f dataFile) (Original, bool) {
	key, inBucket := strings.CutPrefix(f.Path, w.table.url(""))
	o := Original{Key: key, Bytes: f.Bytes, Records: f.Records, MinTS: tsBound(f.Lower), MaxTS: tsBound(f.Upper)}
	isSmall := 0 < o.Bytes && o.Bytes <= MaxSmallBytes
	return o, isSmall && inBucket && !strings.HasSuffix(key, compactedSuffix) && dayOf(o.MinTS) == f.Partition.Day
}

// tsBound returns the bound of the column ts, or 0 if there is none.
func tsBound(bounds []columnStat[[]byte]) record.Micros {
	for _, b := range bounds {
		if b.Column == tsColumn && len(b.Value) == 8 {
			return record.Micros(binary.LittleEndian.Uint64(b.Value))
		}
	}
	return 0
}

// days returns the first and the last day of a manifest file. readBase has checked the bounds.
func (m *manifestFile) days() (first, last int32) {
	bounds := m.Partitions[0]
	return int32(binary.LittleEndian.Uint32(bounds.Lower)), int32(binary.LittleEndian.Uint32(bounds.Upper))
}

// compactedName returns the key of a compacted file, without the suffix. It has a part of the
// table's UUID for the reason given at avroKey.
func (w *versionWriter) compactedName(day int32, version int64) string {
	return fmt.Sprintf("%s%d-%x", w.table.compactedPrefix(day), version, w.uuid[:4])
}

// compactedPrefix returns what precedes the version in the keys of a day's compacted files.
func (t Table) compactedPrefix(day int32) string {
	return t.compactedDir() + time.UnixMicro(int64(startOfDay(day))).UTC().Format(time.DateOnly) + "-"
}

func (t Table) compactedDir() string {
	return sinkstate.TableRoot(t.Prefix, t.Tenant, t.Queue) + "/data/"
}

// versionOfCompacted returns the version in the file name of a compacted file: "7" for
// 2026-01-31-7-1f0c9a3e.pq.
func versionOfCompacted(name string) string {
	return beforeHyphen(name[min(len(name), len(time.DateOnly+"-")):])
}

func beforeHyphen(text string) string {
	before, _, _ := strings.Cut(text, "-")
	return before
}

// describeReplace turns the summary of a snapshot into that of a compaction, which has added one
// compacted file.
func (w *versionWriter) describeReplace(summary map[string]string) {
	maps.Copy(summary, map[string]string{
		"operation":          "replace",
		"added-data-files":   "1",
		"added-records":      decimal(w.compacted.Records),
		"added-files-size":   decimal(w.compacted.Bytes),
		"deleted-data-files": decimal(w.base.Files + 1 - w.next.Files),
		"deleted-records":    decimal(w.compacted.Records),
		"removed-files-size": decimal(w.base.Bytes + w.compacted.Bytes - w.next.Bytes),
	})
}

// replace writes the manifest files of a version that lists a compacted file instead of its
// originals. name is the result of compactedName, and manifests says which manifest file lists each
// original.
func (w *versionWriter) replace(
	ctx context.Context, version int64, name string, c CompactedFile, manifests map[string]string,
) error {
	w.next = w.base
	w.next.Version = version

	file := dataFile{Path: w.table.url(name + compactedSuffix), Format: "PARQUET", Bytes: c.Bytes}
	minTS, maxTS := c.Originals[0].MinTS, c.Originals[0].MaxTS
	manifest := compactedManifest{SHA256: c.SHA256, Compression: c.Compression, Columns: w.schema}
	replaced, affected := map[string]bool{}, map[string]bool{}
	for _, o := range c.Originals {
		file.Records += o.Records
		maxTS = max(maxTS, o.MaxTS)
		manifest.Replaces = append(manifest.Replaces, replacedObject{Key: o.Key, Records: o.Records})
		replaced[w.table.url(o.Key)] = true
		affected[manifests[o.Key]] = true
		w.next.Files--
		w.next.Bytes -= o.Bytes
	}

	file.Partition.Day = dayOf(minTS)
	file.addBounds(tsColumn, longBound(int64(minTS)), longBound(int64(maxTS)))
	file.addStats(w.schema, c.Stats, file.Records)
	w.next.Files++
	w.next.Bytes += c.Bytes
	w.compacted = &file

	text, err := sinkapi.MarshalEntry(manifest)
	if err != nil {
		return err
	}
	if err := w.put(ctx, name+".json", "application/json", text, "after_iceberg_copy_manifest"); err != nil {
		return err
	}

	// The remaining entries of the affected manifest files go into new files, together with the
	// compacted file.
	previous := w.list
	w.list = slices.DeleteFunc(slices.Clone(previous), func(m manifestFile) bool { return affected[m.Path] })
	var rest manifestBuffer
	keep := func(e manifestEntry) error {
		if replaced[e.File.Path] {
			return w.listAsRemoved(ctx, e)
		}
		if err := rest.add(e); err != nil || len(rest.entries) < maxManifestBytes {
			return err
		}
		return w.flush(ctx, &rest)
	}

	for _, m := range previous {
		if !affected[m.Path] {
			continue
		}
		if err := w.readManifest(ctx, m, keep); err != nil {
			return err
		}
	}

	entry := manifestEntry{Status: statusAdded, Snapshot: version, Sequence: version, FileSequence: version, File: file}
	if err := rest.add(entry); err != nil {
		return err
	}
	return w.mergeAndFlush(ctx, &rest)
}
