package iceberg

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A writer identifies how a table version is encoded, and is recorded in intents. Add a writer
// whenever the encoded bytes change (TestVersionsMatchGoldenBytes then fails). If an open intent
// has a writer that is not listed here, the publisher abandons the intent and does not reuse its
// version number.
const (
	// writer6 leaves the files that a version removes out of the version's manifest files. Only a
	// stored intent can have it.
	writer6 = 6
	// writer7 lists those files as deleted, which Iceberg's specification requires.
	writer7 = 7
	// writer8 gives new schemas the second edition of the hints. It waits for cluster version 11, because an
	// earlier build would give the same schema another text in the table's next version.
	writer8 = 8
	// writer9 keeps the snapshots that a stream needs, dates a snapshot without windows at its intent, and
	// tells `queen lake gc` the snapshot age. It waits for cluster version 12.
	writer9 = 9
)

func isKnownWriter(writer int) bool { return writer6 <= writer && writer <= writer9 }

// These limits affect the output.
const (
	// maxSnapshots and MaxMetadataBytes limit a metadata file. The oldest snapshots expire early if
	// the file would exceed either limit. A larger file is not read.
	maxSnapshots     = 1000
	MaxMetadataBytes = 1 << 20
	// maxManifestBytes is the size at which a manifest file is full: about 3,000 entries, 1,000
	// with 20 typed columns, or 130 with 256.
	maxManifestBytes = 1 << 20
)

// These limits bound memory, whatever a bucket contains.
const (
	// maxManifests is the length of the manifest list at which a table takes no more windows. Such
	// a table has tens of millions of objects.
	maxManifests = 1 << 15
	// listBytesPerManifest is the memory for one line of the manifest list, which is held three
	// times: in the old file, decoded, and in the new file.
	listBytesPerManifest = 2 << 10
	// maxLineOverhead limits the encoded size of one line of the manifest list, not counting the
	// directory part of the line's path.
	maxLineOverhead = 256
	// maxRecordBytes limits one Avro record. Queen's own records have about 15 KB at most.
	maxRecordBytes = 64 << 10
)

// versionMemory returns how many bytes of memory it takes to write the version after base. The
// result covers the windows, two manifest files (one is read, one is written), the previous
// metadata file, and the manifest list. The new metadata file is encoded when the manifest files
// are no longer in memory. A drop or a compaction has no windows, and uses their share for a third
// manifest file, that of the removed files, and for its replacement.
func versionMemory(base sinkstate.TableVersion) int64 {
	return 3*MaxWindowMemory + 4*maxManifestBytes + MaxMetadataBytes + base.Manifests*listBytesPerManifest
}

// errFileMissing means that a file of the previous version is not in the bucket.
var errFileMissing = errors.New("the file is missing")

// versionWriter writes the files of one version. It uses no clock and no state of its own, so the
// same inputs give the same bytes under the same keys. Each file is written before any file that
// refers to it.
type versionWriter struct {
	table Table
	lake  Lake
	hook  func(point string) // called after each PUT
	// writer is that of the intent. The intent of a compaction has none, so the cluster's latest applies.
	writer int

	history    // of base; only the schema changes
	base, next sinkstate.TableVersion
	list       []manifestFile   // oldest first
	removed    manifestBuffer   // the entries with statusDeleted that are not written yet
	removals   []manifestFile   // the manifest files of such entries, which end the manifest list
	written    int              // number of manifest files written for this version
	compacted  []dataFile       // the files that a compaction adds
	erases     bool             // the compaction is part of an erasure
	excluded   []sinkstate.Span // the records that this version leaves out

	fileChanges sinkstate.FileCounts // the files that this version adds, minus those that it removes
}

// write writes the version that the intent in describes, and returns that version. windows must be
// the windows that the intent names.
func (w *versionWriter) write(
	ctx context.Context, version int64, in sinkstate.TableIntent, windows []*Window,
) (sinkstate.TableVersion, error) {
	w.next = w.base
	w.next.Version = version
	w.writer = in.Writer
	w.uuid = w.table.newUUID(version, in) // readBase replaces it, unless this is the first version

	err := w.readBase(ctx)
	switch {
	case err != nil:
	case in.DropBefore != "":
		err = w.dropDays(ctx, in.DropBefore)
	default:
		w.next.MissingWindows += int64(in.From - w.base.K - 1)
		w.next.K = in.To
		err = w.addWindows(ctx, windows, in.Missing)
	}
	if err == nil {
		err = w.finish(ctx, in)
	}
	return w.next, err
}

func (w *versionWriter) readBase(ctx context.Context) error {
	if w.base.Version == 0 {
		return nil
	}

	dir := w.table.url(w.table.key(""))
	err := w.read(ctx, w.table.MetadataKey(w.base.Version), MaxMetadataBytes, func(file []byte) error {
		h, v, err := parseMetadata(file, w.base.Version)
		if err != nil {
			return err
		}

		// A drop that removes nothing changes only the KV entry.
		v.DroppedBefore = max(v.DroppedBefore, w.base.DroppedBefore)
		if v != w.base || !strings.HasPrefix(h.listURL, dir) {
			return errors.New("it does not match the table's KV entry")
		}
		w.history = h
		return nil
	})
	if err != nil {
		return err
	}

	limit := int64(len(listContainer().file(0, nil))) + (w.base.Manifests+1)*int64(len(dir)+maxLineOverhead)
	return w.read(ctx, w.table.keyOf(w.listURL), limit, func(file []byte) error {
		return decodeFile(listContainer(), file, w.base.Manifests, func(m manifestFile) error {
			// Reject implausible lines. In particular, merging relies on m.Length to bound its
			// memory.
			if !strings.HasPrefix(m.Path, dir) || len(m.Path) > len(dir)+maxLineOverhead ||
				m.Length <= 0 || m.Length > 2*maxManifestBytes ||
				len(m.Partitions) != 1 || len(m.Partitions[0].Lower) != 4 || len(m.Partitions[0].Upper) != 4 {
				return errForeignFile
			}
			if m.DeletedFiles == 0 { // only the snapshot that removes a file lists it as deleted
				w.list = append(w.list, m)
			}
			return nil
		})
	})
}

// addWindows adds the objects of the windows to the table. It only counts the records of a window
// that is not Parquet, spans two days, or belongs to a dropped day, and those of a missing object.
func (w *versionWriter) addWindows(ctx context.Context, windows []*Window, missing []sinkstate.ObjectRange) error {
	firstDay, err := parseDay(w.base.DroppedBefore)
	if err != nil {
		return err
	}

	// Take the newest columns first, because every manifest file of the version names the schema.
	for _, window := range windows {
		next := schema{columns: window.Columns, lastID: window.LastID}
		if next.id() > w.schema.id() {
			w.schema = next
		}
	}

	var added manifestBuffer
	var n int64 // the number of the next object (see sinkstate.ObjectRange)
	isMissing := func(r sinkstate.ObjectRange) bool { return r.First <= n && n <= r.Last }
	for _, window := range windows {
		w.next.End = window.End
		switch {
		case window.Records == 0:
			continue
		case !window.fitsTable():
			w.exclude(window, window.Records)
			continue
		case dayOf(window.MinTS) < firstDay:
			w.next.DroppedRecords += window.Records
			continue
		}

		for object, err := range window.Objects {
			switch {
			case err != nil:
			case object.Records <= 0:
				continue
			case slices.ContainsFunc(missing, isMissing):
				w.exclude(window, object.Records)
			default:
				err = w.addObject(ctx, &added, window, object)
			}
			if err != nil {
				return err
			}
			n++
		}
	}
	return w.mergeAndFlush(ctx, &added)
}

func (w *Window) fitsTable() bool { return w.Format == "parquet" && dayOf(w.MinTS) == dayOf(w.MaxTS) }

// exclude counts records of a window as left out.
func (w *versionWriter) exclude(window *Window, records int64) {
	w.next.ExcludedRecords += records
	w.excluded = sinkstate.AddSpans(w.excluded, sinkstate.Span{From: window.MinTS, To: window.MaxTS + 1})
}

func (w *versionWriter) addObject(ctx context.Context, added *manifestBuffer, window *Window, o Object) error {
	file := dataFile{Path: w.table.url(o.Key), Format: "PARQUET", Records: o.Records, Bytes: o.Bytes}
	file.Partition.Day = dayOf(window.MinTS)
	if o.PerPartition {
		file.addBounds(partitionColumn, []byte(o.Partition), []byte(o.Partition))
		file.addBounds(offsetColumn, longBound(o.FirstOffset), longBound(o.LastOffset))
	}
	file.addBounds(tsColumn, longBound(int64(window.MinTS)), longBound(int64(window.MaxTS)))
	file.addStats(window.Columns, window.Stats, window.Records)
	return w.addFile(ctx, added, file)
}

// addFile lists a file as added by this version.
func (w *versionWriter) addFile(ctx context.Context, b *manifestBuffer, file dataFile) error {
	w.next.Files++
	w.next.Bytes += file.Bytes
	w.next.Records += file.Records
	w.countFile(&file, 1)

	v := w.next.Version
	return w.addEntry(ctx, b, manifestEntry{Status: statusAdded, Snapshot: v, Sequence: v, FileSequence: v, File: file})
}

// addEntry adds an entry to b, and flushes b if it is full.
func (w *versionWriter) addEntry(ctx context.Context, b *manifestBuffer, e manifestEntry) error {
	if err := b.add(e); err != nil || len(b.entries) < maxManifestBytes {
		return err
	}
	return w.flush(ctx, b)
}

// mergeAndFlush writes the last manifest file of a version.
//
// If every version added a small manifest file, the manifest list would grow quickly. So the new
// file absorbs the previous file, if the previous file has fewer than twice as many entries and the
// result fits into maxManifestBytes. This repeats with the next older file. For example, adding 1
// entry to files of 8, 2 and 1 entries leaves files of 8 and 4.
//
// An entry is thus rewritten about ten times in its life, and the list has about ten files that are
// not full. Only a compaction merges manifest files elsewhere in the list.
//
// A Spark stream numbers the new objects of a snapshot by adding up the entries of the snapshot's
// manifest files, including EXISTING entries. Those numbers are right because only the last file of
// a version has both kinds of entries.
func (w *versionWriter) mergeAndFlush(ctx context.Context, added *manifestBuffer) error {
	files, size := added.summary.files(), int64(len(added.entries))
	keep := len(w.list)
	for ; keep > 0; keep-- {
		previous := &w.list[keep-1]
		if previous.files() >= 2*files || size+previous.Length > maxManifestBytes {
			break
		}
		files += previous.files()
		size += previous.Length
	}

	for _, previous := range w.list[keep:] {
		if err := w.readManifest(ctx, previous, added.add); err != nil {
			return err
		}
	}
	w.list = w.list[:keep]
	return w.flush(ctx, added)
}

// hasDaysBefore reports whether the base version has an object of a day before a date.
func (w *versionWriter) hasDaysBefore(ctx context.Context, date string) (bool, error) {
	firstDay, err := parseDay(date)
	if err == nil {
		err = w.readBase(ctx)
	}
	return slices.ContainsFunc(w.list, func(m manifestFile) bool { return m.startsBefore(firstDay) }), err
}

// dropDays removes the objects of the days before a date. Earlier snapshots still list them.
func (w *versionWriter) dropDays(ctx context.Context, date string) error {
	firstDay, err := parseDay(date)
	if err != nil {
		return err
	}

	w.next.DroppedBefore = date
	previous := w.list
	w.list = nil
	for _, m := range previous {
		if !m.startsBefore(firstDay) {
			w.list = append(w.list, m)
			continue
		}

		var kept manifestBuffer
		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			if e.File.Partition.Day >= firstDay {
				return kept.add(e)
			}

			w.next.DroppedRecords += e.File.Records
			w.next.Records -= e.File.Records
			w.next.Files--
			w.next.Bytes -= e.File.Bytes
			return w.listAsRemoved(ctx, e)
		})
		if err != nil {
			return err
		}
		if err := w.flush(ctx, &kept); err != nil {
			return err
		}
	}
	return nil
}

// listAsRemoved records that this version removes the file of an entry. A tool that follows a table
// by its snapshots would otherwise keep the file, and count the records of a compacted day twice.
//
// These entries get manifest files of their own, so the next version can leave them out without
// rewriting anything. They have no statistics: no query reads a removed file, and the bounds of a
// dropped day are values from its records.
func (w *versionWriter) listAsRemoved(ctx context.Context, e manifestEntry) error {
	w.countFile(&e.File, -1)
	if w.writer == writer6 {
		return nil
	}

	e.Status = statusDeleted
	e.Snapshot = w.next.Version
	e.File.ValueCounts = []columnStat[int64]{} // not null, as for ColumnSizes
	e.File.NullCounts = []columnStat[int64]{}
	e.File.Lower = []columnStat[[]byte]{}
	e.File.Upper = []columnStat[[]byte]{}
	return w.addEntry(ctx, &w.removed, e)
}

// readManifest calls visit with the entries of an earlier version's manifest file.
func (w *versionWriter) readManifest(ctx context.Context, m manifestFile, visit func(manifestEntry) error) error {
	return w.read(ctx, w.table.keyOf(m.Path), m.Length, func(file []byte) error {
		c := manifestContainer()
		if bytes.HasPrefix(file, writer1Container().header) {
			c = writer1Container()
		}
		return decodeFile(c, file, m.files(), func(e manifestEntry) error {
			e.Status = statusExisting
			return visit(e)
		})
	})
}

// flush writes b as a manifest file, adds the file to the manifest list, and empties b. It does
// nothing if b has no entries.
func (w *versionWriter) flush(ctx context.Context, b *manifestBuffer) error {
	m := b.summary
	if m.files() == 0 {
		return nil
	}
	// A malicious bucket could list endless objects for one window.
	if len(w.list)+len(w.removals) >= 2*maxManifests {
		return fmt.Errorf("the table is full, with %d objects: drop old days from it", w.next.Files)
	}

	key := w.table.avroKey(fmt.Sprintf("m-%d-%d", w.next.Version, w.written), w.uuid)
	file := manifestContainer().file(m.files(), b.entries, w.schema.manifestHeader(w.hintDialect(w.writer))...)
	m.Path = w.table.url(key)
	m.Length = int64(len(file))
	m.Sequence = w.next.Version
	m.Snapshot = w.next.Version
	m.Partitions = []partitionSummary{{Lower: dayBound(b.firstDay), Upper: dayBound(b.lastDay)}}

	if m.DeletedFiles > 0 {
		m.MinSequence = m.Sequence // the minimum is over the live entries, and there are none
		w.removals = append(w.removals, m)
	} else {
		w.list = append(w.list, m)
	}
	w.written++
	*b = manifestBuffer{entries: b.entries[:0]}
	return w.put(ctx, key, avroType, file, "after_iceberg_manifest")
}

const avroType = "application/avro"

func (w *versionWriter) listKey() string {
	return w.table.avroKey("snap-"+decimal(w.next.Version), w.uuid)
}

// finish writes the last entries of removed files, the manifest list and the metadata file.
func (w *versionWriter) finish(ctx context.Context, in sinkstate.TableIntent) (err error) {
	if err := w.flush(ctx, &w.removed); err != nil {
		return err
	}

	w.list = append(w.list, w.removals...)
	w.next.Manifests = int64(len(w.list))
	var records []byte
	for i := range w.list {
		if records, err = listContainer().schema.AppendEncode(records, &w.list[i]); err != nil {
			return err
		}
	}
	file := listContainer().file(w.next.Manifests, records)
	if err := w.put(ctx, w.listKey(), avroType, file, "after_iceberg_list"); err != nil {
		return err
	}

	file, err = w.encodeMetadata(in)
	if err != nil {
		return err
	}
	return w.put(ctx, w.table.MetadataKey(w.next.Version), "application/json", file, "after_iceberg_metadata")
}

func (w *versionWriter) put(ctx context.Context, key, contentType string, file []byte, point string) error {
	if err := w.lake.Put(ctx, key, contentType, file); err != nil {
		return err
	}
	w.hook(point)
	return nil
}

// read gets a file from the bucket, and passes it to the function parse.
func (w *versionWriter) read(ctx context.Context, key string, limit int64, parse func(file []byte) error) error {
	file, found, err := w.lake.Get(ctx, key, limit)
	switch {
	case err != nil:
		return err
	case !found:
		return fmt.Errorf("read %s: %w", key, errFileMissing)
	}
	if err := parse(file); err != nil {
		return w.table.unreadable(key, err)
	}
	return nil
}

func (t Table) unreadable(key string, err error) error {
	return fmt.Errorf("read %s: %w; if a newer version of Queen has written to the table, upgrade this node; "+
		"otherwise, Queen must be the only writer of the table: "+
		"delete the files v*.metadata.json under %s/metadata/, and Queen builds the table again from the windows",
		key, err, t.Location())
}

// manifestBuffer collects the entries of one manifest file.
type manifestBuffer struct {
	entries           []byte // encoded
	summary           manifestFile
	firstDay, lastDay int32
}

func (b *manifestBuffer) add(e manifestEntry) (err error) {
	m, day := &b.summary, e.File.Partition.Day
	if m.files() == 0 {
		m.MinSequence = e.Sequence
		b.firstDay = day
		b.lastDay = day
	}
	m.MinSequence = min(m.MinSequence, e.Sequence)
	b.firstDay = min(b.firstDay, day)
	b.lastDay = max(b.lastDay, day)

	switch e.Status {
	case statusAdded:
		m.AddedFiles++
		m.AddedRecords += e.File.Records
	case statusDeleted:
		m.DeletedFiles++
		m.DeletedRecords += e.File.Records
	default:
		m.ExistingFiles++
		m.ExistingRecords += e.File.Records
	}

	e.File.ColumnSizes = []columnStat[int64]{} // PyIceberg's inspect.entries() fails on null
	b.entries, err = manifestContainer().schema.AppendEncode(b.entries, &e)
	return err
}

const secondsPerDay = 24 * 60 * 60

// dayOf returns the UTC day of a record's timestamp, in days since 1970-01-01.
func dayOf(ts record.Micros) int32 { return int32(ts / (secondsPerDay * 1e6)) }

// parseDay returns the day of a date. "" is before all days.
func parseDay(date string) (int32, error) {
	if date == "" {
		return math.MinInt32, nil
	}
	t, err := time.Parse(time.DateOnly, date)
	return int32(t.Unix() / secondsPerDay), err
}
