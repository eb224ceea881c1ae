package audit

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// The ids of the fixed columns whose minimum and maximum (bounds) may be in manifest files.
const (
	partitionColumn = 1
	offsetColumn    = 2
	tsColumn        = 4
)

// tableAudit compares a table with the manifests of its queue.
//
// A snapshot's summary has a window number, queen.k. The snapshot must list each non-empty object
// of the windows up to that number exactly once. The exceptions are windows that are not Parquet,
// that span days, or whose day was dropped, and objects that were missing when the table was built
// again. A compacted file counts as the objects that it replaces. An object whose records are all erased
// need not be listed, and an older snapshot may list an object as it was before an erasure.
//
// Snapshots are audited from newest to oldest. They share most of their files, so the audit stops
// at the first snapshot with a problem instead of repeating that problem. For the same reason, only
// the differences from the previously audited snapshot are examined. A table has up to 1,000
// snapshots, and each may list millions of objects.
type tableAudit struct {
	lake.TableReader
	audit *audit

	windows []*tableWindow          // the valid manifests, in order
	objects map[string]windowObject // the objects that have records, by key
	// lacksObjects is set if one of objects is not in the lake.
	lacksObjects bool
	// checked holds the manifest files that were already audited, by URL. Snapshots share manifest
	// files, and this avoids reading a file again.
	checked map[string]*checkedFile
	// listedFiles counts how often the snapshot under audit lists each manifest file, and listed
	// counts how often it lists each object.
	listedFiles map[*checkedFile]int
	listed      map[string]int
	// droppedBefore is the latest queen.dropped-before of the snapshots that were audited already.
	// A lifecycle rule may have removed the objects of earlier days, which older snapshots list.
	droppedBefore string
	queue         string                      // the queue's name, according to the table
	compacted     map[string]checkedCompacted // by key
	// isCurrent is set while the snapshot under audit is the current one of the newest version.
	isCurrent bool
	erasures  erasureFindings
	// isExpired is set while the snapshot under audit is older than the table's snapshot age.
	isExpired bool
	// unreadCompacted has the days with a compacted file that gc may remove: the day was dropped, or only
	// expired snapshots list the file. Such a file is not read, so the audit does not know which objects
	// it replaces.
	unreadCompacted map[string]bool
	problems        int
}

// tableWindow is a window, and what the audit of the table knows about it.
type tableWindow struct {
	*lake.Manifest
	erased int64        // of its records
	day    string       // of its records; "" if the window is not Parquet or spans days
	schema typed.Schema // of a snapshot that ends with this window
	// checked is set while the window's objects need no new check. They were checked for a snapshot
	// that had to leave them out for reason, or had to list them if reason is "".
	checked bool
	reason  string
}

type windowObject struct {
	lake.DataObject
	window *tableWindow
}

// checkedFile is the content of a manifest file.
type checkedFile struct {
	entry   lake.ListEntry // the manifest list entry that the file was checked against
	entries int64
	keys    []string // of the data objects, and of the originals of the compacted files
	bytes   int64    // total size of the data objects
	lastK   uint64   // the last window of the data objects
}

// checkTable audits the newest version of a table, and the version that version-hint.text names.
func (a *audit) checkTable(ctx context.Context, keys *lake.TableKeys) error {
	t := &tableAudit{
		TableReader: lake.NewTableReader(keys, a.Store),
		audit:       a,
		objects:     map[string]windowObject{},
		checked:     map[string]*checkedFile{},
		listed:      map[string]int{},

		compacted:       map[string]checkedCompacted{},
		unreadCompacted: map[string]bool{},
	}
	a.Summary.Tables++
	err := t.check(ctx)
	a.warnOfErasures(t.Root, &t.erasures)
	if d, ok := errors.AsType[lake.Damage](err); ok {
		t.reportf(d.Where, "%s", d.What)
		err = nil
	}
	if t.problems > maxLineProblems {
		a.reportf(t.Root, "has %s more (not shown)", human.Count(t.problems-maxLineProblems, "problem"))
	}
	return err
}

func (t *tableAudit) reportf(where, format string, args ...any) {
	t.problems++
	if t.problems <= maxLineProblems {
		t.audit.reportf(where, format, args...)
	}
}

func (t *tableAudit) check(ctx context.Context) error {
	newest := t.NewestVersion()
	if newest == 0 && !slices.ContainsFunc(t.Files, func(f lake.TableFile) bool { return f.Kind == lake.HintFile }) {
		t.audit.options.Warnf(t.Root, "has no version yet")
		return nil
	}

	var parent int64
	if newest > 0 {
		if err := t.readWindows(ctx); err != nil {
			return err
		}
		m, err := t.checkVersion(ctx, newest)
		if err != nil || t.problems > 0 {
			return err
		}
		t.warnIfIncomplete(m.Current())
		parent = m.Current().Parent
	}

	hint, err := t.ReadHint(ctx)
	switch {
	case lake.IsMissing(err) && parent == 0: // the first version is being published
		return nil
	case err != nil:
		return err
	case hint > newest: // published after the lake was listed, so the listing may lack its windows
		_, err = t.ReadMetadata(ctx, hint)
	case hint < newest:
		_, err = t.checkVersion(ctx, hint)
	}

	if err == nil && hint < parent {
		t.audit.options.Warnf(t.Key(lake.HintName), "names version %d of %d, so readers without the catalog "+
			"see an older table until the sink corrects it", hint, newest)
	}
	return err
}

func (t *tableAudit) readWindows(ctx context.Context) error {
	var schema typed.Schema
	for _, k := range slices.Sorted(maps.Keys(t.Manifests)) {
		text, err := lake.ReadText(ctx, t.Store, t.Manifests[k].Key)
		if err != nil {
			return err
		}
		m, err := lake.ParseManifest(text)
		if err != nil || m.K != k || (m.Records > 0 && (m.MinTS == nil || m.MaxTS == nil)) {
			continue // the audit of the queue has reported this manifest
		}

		if m.HighestID() > schema.LastID {
			schema = typed.Schema{Columns: m.LakeColumns(), LastID: m.HighestID()}
		}
		w := &tableWindow{Manifest: &m, erased: m.Erased.Records(), schema: schema}
		if m.Records > 0 && m.Format == "parquet" && lake.DayOf(*m.MinTS, false) == lake.DayOf(*m.MaxTS, false) {
			w.day = lake.DayOf(*m.MinTS, false)
		}

		t.windows = append(t.windows, w)
		for _, o := range m.Objects {
			if o.Committed().Records > 0 && m.Records > 0 {
				t.objects[o.Key] = windowObject{DataObject: o, window: w}
				_, exists := t.Data[o.Key]
				t.lacksObjects = t.lacksObjects || !exists
			}
		}
	}
	return nil
}

// warnIfIncomplete warns of records that are in the lake but not in the table.
func (t *tableAudit) warnIfIncomplete(s lake.Snapshot) {
	var last uint64
	if n := len(t.windows); n > 0 {
		last = t.windows[n-1].K
	}
	for _, text := range s.Omissions(last) {
		t.audit.options.Warnf(t.Root, "%s", text)
	}
}

func (t *tableAudit) checkVersion(ctx context.Context, version int64) (*lake.TableMetadata, error) {
	m, err := t.ReadMetadata(ctx, version)
	if err != nil {
		return nil, err
	}

	t.queue = m.Properties["queen.queue"]
	for _, c := range []struct{ what, got, want string }{
		{"format version", strconv.Itoa(m.FormatVersion), "2"},
		{"partition specs", fmt.Sprint(m.Specs), "[{0 [{4 day}]}]"},
		{"default spec", strconv.Itoa(m.DefaultSpec), "0"},
		{"property gc.enabled", m.Properties["gc.enabled"], "false"},
		{"property queen.tenant", m.Properties["queen.tenant"], t.Tenant},
		{"queue of table", sinkstate.TableName(t.queue), t.Name},
	} {
		if c.got != c.want {
			t.reportf(t.MetadataKey(version), "has the %s %q, not %q", c.what, c.got, c.want)
		}
	}
	if uuid.Validate(m.UUID) != nil {
		t.reportf(t.MetadataKey(version), "has the UUID %.40q, which is not valid", m.UUID)
	}
	t.checkCurrentSchema(m)

	written := map[int64][]lake.Object{} // the manifest files, by version
	for _, f := range t.Files {
		if f.Kind == lake.ManifestFile {
			written[f.Version] = append(written[f.Version], f.Object)
		}
	}

	newestFirst := slices.Clone(m.Snapshots)
	slices.Reverse(newestFirst)
	filesOf := func(s lake.Snapshot) []lake.Object { return append(t.PlanAvro(s.List), written[s.ID]...) }
	defer lake.Expect(t.Store, lake.PlanEach(newestFirst, filesOf))()
	oldestNeeded := t.OldestNeeded(m.Snapshots, t.audit.options.Now)
	newest := t.NewestVersion()
	for _, s := range newestFirst {
		if t.problems > 0 {
			break
		}
		t.isCurrent = s.ID == newest
		t.isExpired = s.ID < oldestNeeded
		t.checkSchema(m, s)
		if err := t.checkSnapshot(ctx, m, s); err != nil {
			return nil, err
		}
		t.droppedBefore = max(t.droppedBefore, s.Summary["queen.dropped-before"])
	}
	return m, nil
}

func (t *tableAudit) checkSnapshot(ctx context.Context, m *lake.TableMetadata, s lake.Snapshot) error {
	list, _, err := lake.ReadAvro[lake.ListEntry](ctx, t.TableReader, m, s.List)
	if err != nil {
		return err
	}

	defer lake.Expect(t.Store, lake.PlanEach(list, func(entry lake.ListEntry) []lake.Object {
		if t.checked[entry.Path] != nil {
			return nil
		}
		return t.PlanAvro(entry.Path)
	}))()

	where := strings.TrimPrefix(s.List, m.BucketURL)
	totals := map[string]int64{"total-records": 0, "total-data-files": 0, "total-files-size": 0}
	files := map[*checkedFile]int{}
	for _, entry := range list {
		file, err := t.checkManifestFile(ctx, m, entry)
		if err != nil {
			return err
		}

		totals["total-records"] += entry.AddedRecords + entry.ExistingRecords
		totals["total-data-files"] += file.entries
		totals["total-files-size"] += file.bytes
		files[file]++
		if int64(file.lastK) > s.Number("queen.k") {
			t.reportf(where, "lists an object of window %d, which is after its last window, %d",
				file.lastK, s.Number("queen.k"))
		}
	}

	for _, key := range t.setListed(files) {
		t.reportf(where, "lists %s twice, so readers see its records twice", key)
	}

	t.checkWindows(s, where, totals)
	for _, name := range slices.Sorted(maps.Keys(totals)) {
		if s.Number(name) != totals[name] {
			t.reportf(t.MetadataKey(m.Version), "says that snapshot %d has %s %q, not %d",
				s.ID, name, s.Summary[name], totals[name])
		}
	}
	return nil
}

// setListed makes t.listed describe a snapshot with the given manifest files. It returns the sorted
// keys that this snapshot lists more than once.
func (t *tableAudit) setListed(files map[*checkedFile]int) (duplicates []string) {
	changes := maps.Clone(files)
	for file, n := range t.listedFiles {
		changes[file] -= n
	}
	maps.DeleteFunc(changes, func(_ *checkedFile, change int) bool { return change == 0 })
	t.listedFiles = files

	for file, change := range changes {
		for _, key := range file.keys {
			t.listed[key] += change
			w := t.objects[key].window
			if w != nil {
				w.checked = false
			}
		}
	}

	for file := range changes {
		for _, key := range file.keys {
			if t.listed[key] > 1 {
				duplicates = append(duplicates, key)
			}
		}
	}
	slices.Sort(duplicates)
	return slices.Compact(duplicates)
}

// checkWindows checks that a snapshot lists every object that belongs in the table, and no object
// of an excluded or dropped window. It also counts the excluded and the dropped records, and stores
// both counts in totals. It omits the counts if the manifest of any window of the snapshot is gone,
// or if the snapshot leaves out missing objects: once their day is dropped, nothing says which they were.
// A count may or may not include the erased records of a window, depending on when the window was left out.
func (t *tableAudit) checkWindows(s lake.Snapshot, where string, totals map[string]int64) {
	last, droppedBefore := s.Number("queen.k"), s.Summary["queen.dropped-before"]
	var windows int64
	var excluded, dropped countRange
	for _, w := range t.windows {
		if int64(w.K) <= last && w.day == "" {
			excluded.add(w)
		}
	}
	omitsMissing := t.lacksObjects && s.Number("queen.excluded-records") > excluded.least

	for _, w := range t.windows {
		if int64(w.K) > last {
			break
		}
		windows++

		var reason string
		switch {
		case w.Records == 0:
			continue
		case w.day == "":
			reason = "is not Parquet or spans days"
		case w.day < droppedBefore:
			dropped.add(w)
			reason = "is of a day that was dropped"
		}

		if w.checked && w.reason == reason {
			continue
		}
		w.checked = true
		w.reason = reason

		for _, o := range w.Objects {
			listed := t.listed[o.Key] > 0
			if _, exists := t.Data[o.Key]; omitsMissing && !exists && !listed {
				continue // the audit of the queue reports the object
			}
			if listed && reason != "" {
				t.reportf(where, "lists %s, which %s", o.Key, reason)
			} else if live := w.LiveRecordsIn(o); !listed && reason == "" && live > 0 && !t.unreadCompacted[w.day] {
				t.reportf(where, "does not list %s, so readers miss %s", o.Key, human.Count(live, "record"))
			}
		}
	}

	if windows == last && !omitsMissing {
		totals["queen.excluded-records"] = excluded.nearest(s.Number("queen.excluded-records"))
		totals["queen.dropped-records"] = dropped.nearest(s.Number("queen.dropped-records"))
	}
}

// countRange is the number of records in some windows, without and with the erased records.
type countRange struct{ least, most int64 }

func (c *countRange) add(w *tableWindow) {
	c.least += w.Records - w.erased
	c.most += w.Records
}

func (c countRange) nearest(n int64) int64 { return min(max(n, c.least), c.most) }

// checkManifestFile audits a manifest file, and the entry of the manifest list that describes the
// file.
func (t *tableAudit) checkManifestFile(
	ctx context.Context, m *lake.TableMetadata, in lake.ListEntry,
) (*checkedFile, error) {
	if file := t.checked[in.Path]; file != nil && reflect.DeepEqual(file.entry, in) {
		return file, nil
	}

	entries, size, err := lake.ReadAvro[lake.FileEntry](ctx, t.TableReader, m, in.Path)
	if err != nil {
		return nil, err
	}
	where := strings.TrimPrefix(in.Path, m.BucketURL)
	file := &checkedFile{entry: in}
	t.checked[in.Path] = file

	var records, deletedFiles, deletedRecords int64
	for _, e := range entries {
		if e.Status == lake.StatusDeleted { // readers skip the entry, and its file may be gone
			deletedFiles++
			deletedRecords += e.File.Records
			continue
		}

		key, inBucket := strings.CutPrefix(e.File.Path, m.BucketURL)
		if !inBucket || in.Content != 0 || e.File.Content != 0 || e.Status > 1 || e.File.Format != "PARQUET" {
			t.reportf(where, "lists %s, but not as a Parquet data file in this bucket", e.File.Path)
			continue
		}

		file.entries++
		file.bytes += e.File.Bytes
		records += e.File.Records
		if !hasDay(in, e.File.Partition.Day) {
			t.reportf(where, "lists %s, whose day is outside the bounds in the manifest list", key)
		}

		if t.IsCompacted(key) {
			originals, err := t.checkCompacted(ctx, key, e)
			if err != nil {
				return nil, err
			}
			file.keys = append(file.keys, originals...)
			continue
		}

		file.keys = append(file.keys, key)
		if problem := t.checkEntry(ctx, key, e); problem != "" {
			t.reportf(where, "lists %s, %s", key, problem)
		}
	}

	for _, key := range file.keys {
		file.lastK = max(file.lastK, t.audit.options.ParseKey(key).K)
	}

	got := [...]int64{size, int64(len(entries)) - deletedFiles, records}
	want := [...]int64{in.Length, in.AddedFiles + in.ExistingFiles, in.AddedRecords + in.ExistingRecords}
	if got != want {
		t.reportf(where, "has [bytes objects records] = %d, but its manifest list says %d", got, want)
	}
	if deletedFiles != in.DeletedFiles || deletedRecords != in.DeletedRecords {
		t.reportf(where, "has deleted [objects records] = [%d %d], but its manifest list says [%d %d]",
			deletedFiles, deletedRecords, in.DeletedFiles, in.DeletedRecords)
	}
	return file, nil
}

// hasDay reports whether day is within the entry's bounds. A query for a day skips every manifest
// file whose bounds exclude that day.
func hasDay(l lake.ListEntry, day int32) bool {
	if len(l.Days) != 1 || len(l.Days[0].Lower) != 4 || len(l.Days[0].Upper) != 4 {
		return false
	}
	return int32(binary.LittleEndian.Uint32(l.Days[0].Lower)) <= day &&
		day <= int32(binary.LittleEndian.Uint32(l.Days[0].Upper))
}

const microsPerDay = 24 * 60 * 60 * 1e6

// checkEntry returns what is wrong with the entry of a data object, or "".
func (t *tableAudit) checkEntry(ctx context.Context, key string, e lake.FileEntry) string {
	object, exists := t.Data[key]
	o := t.objects[key]
	w := o.window
	switch {
	case !exists && lake.DayOf(record.Micros(e.File.Partition.Day)*microsPerDay, false) < t.droppedBefore:
		return ""
	case !exists:
		return "which is not an object of its queue, so queries fail " +
			"(if it has expired, drop its day with queen lake drop; otherwise see queen docs lake repair-a-table)"
	case w == nil && !t.mayHaveLostManifest(key):
		return "which no manifest names"
	case object.Size != e.File.Bytes && !t.wasOverwritten(ctx, o, e):
		return fmt.Sprintf("with %d bytes, but it has %d", e.File.Bytes, object.Size)
	case w == nil: // the window's manifest has expired
		return ""
	}

	lower := map[int32][]byte{tsColumn: longBound(int64(*w.MinTS))}
	upper := map[int32][]byte{tsColumn: longBound(int64(*w.MaxTS))}
	if o.Partition != nil {
		lower[partitionColumn] = []byte(*o.Partition)
		upper[partitionColumn] = []byte(*o.Partition)
		lower[offsetColumn] = longBound(*o.First)
		upper[offsetColumn] = longBound(*o.Last)
	}

	if w.erased > 0 {
		e = t.checkErasedEntry(o, e)
	}

	switch {
	case o.Records != e.File.Records && !o.describes(e):
		return fmt.Sprintf("with %s, its manifest says %d", human.Count(e.File.Records, "record"), o.Records)
	case record.Micros(e.File.Partition.Day) != *w.MinTS/microsPerDay:
		return "under the wrong day, so filters miss its records"
	case !equalBounds(e.File.Lower, lower) || !equalBounds(e.File.Upper, upper),
		!entryAgreesWith(e, w.Columns, w.Records):
		return "with other bounds than its manifest, so filters may miss its records"
	}
	return ""
}

// mayHaveLostManifest reports whether the manifest of an object's window may have expired. A manifest that an
// erasure has rewritten can outlive those of later windows.
func (t *tableAudit) mayHaveLostManifest(key string) bool {
	k := t.audit.options.ParseKey(key).K
	_, hasManifest := t.Manifests[k]
	return len(t.windows) == 0 || k < t.windows[0].K || (!hasManifest && k <= t.Expired)
}

// describes reports whether an entry has the size and the records of one of the object's contents.
func (o windowObject) describes(e lake.FileEntry) bool {
	return slices.ContainsFunc(o.Contents(), func(c lake.Content) bool {
		return c.Bytes == e.File.Bytes && c.Records == e.File.Records
	})
}

// wasOverwritten reports whether an erasure has replaced an object after the entry's snapshot had ceased to be
// current. That may have happened while the lake was being listed.
func (t *tableAudit) wasOverwritten(ctx context.Context, o windowObject, e lake.FileEntry) bool {
	if !o.IsRewritten() || !o.describes(e) {
		return false
	}
	if t.isCurrent {
		hint, err := t.RereadHint(ctx)
		t.isCurrent = err != nil || hint <= t.NewestVersion()
	}
	return !t.isCurrent
}

// checkErasedEntry notes if the current snapshot has erased records or their bounds in an entry. It returns the
// entry without the counts and bounds of typed columns, because the manifest no longer has the stats to check them.
func (t *tableAudit) checkErasedEntry(o windowObject, e lake.FileEntry) lake.FileEntry {
	lower, upper := fixedBounds(e.File.Lower), fixedBounds(e.File.Upper)
	hasTypedBounds := len(lower) < len(e.File.Lower) || len(upper) < len(e.File.Upper)
	if t.isCurrent && (hasTypedBounds || e.File.Records > o.window.LiveRecordsIn(o.DataObject)) {
		t.erasures.addUnfinished(o.Key)
	}

	e.File.Lower = lower
	e.File.Upper = upper
	e.File.Nulls = slices.DeleteFunc(slices.Clone(e.File.Nulls), func(n lake.ValueCount) bool {
		return n.Column >= typed.FirstColumnID
	})
	return e
}

func longBound(v int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(v)) }

// fixedBounds returns the bounds without those of typed columns.
func fixedBounds(bounds []lake.Bound) []lake.Bound {
	return slices.DeleteFunc(slices.Clone(bounds), func(b lake.Bound) bool { return b.Column >= typed.FirstColumnID })
}

func equalBounds(got []lake.Bound, want map[int32][]byte) bool {
	byColumn := map[int32][]byte{}
	for _, b := range fixedBounds(got) {
		byColumn[b.Column] = b.Value
	}
	return maps.EqualFunc(byColumn, want, bytes.Equal)
}
