package lake

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"math"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"queen/internal/base/human"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file audits and collects the compacted files of a table (docs/reference/formats.md 7.7). A
// compacted file holds the records of several small objects, its originals, and a snapshot lists it
// in their place.

const compactedSuffix = ".pq"

// compactedManifest is the JSON file beside a compacted file.
type compactedManifest struct {
	SHA256      string               `json:"sha256"`
	Compression string               `json:"compression"`
	Columns     []sinkapi.LakeColumn `json:"columns"`
	Replaces    []struct {
		Key     string `json:"key"`
		Records int64  `json:"records"`
	} `json:"replaces"`
}

func (t *tableKeys) isCompacted(key string) bool {
	return path.Ext(key) == compactedSuffix && key == t.root+"/data/"+path.Base(key)
}

// compactedStem returns the key of a compacted file or of its JSON file, without the suffix.
func compactedStem(key string) string { return strings.TrimSuffix(key, path.Ext(key)) }

// checkedCompacted is a compacted file that was audited.
type checkedCompacted struct {
	entry     fileEntry // the entry that the compacted file was checked against
	originals []string
}

// checkCompacted audits a compacted file and its entry, and returns the keys of its originals.
func (t *tableAudit) checkCompacted(ctx context.Context, key string, e fileEntry) ([]string, error) {
	known := t.compacted[key]
	if reflect.DeepEqual(known.entry.File, e.File) {
		return known.originals, nil
	}

	day := dayOf(record.Micros(e.File.Partition.Day)*microsPerDay, false)
	if day < t.droppedBefore { // GC may remove the compacted file at any time
		t.droppedCompacted[day] = true
		return nil, nil
	}

	manifestKey := compactedStem(key) + ".json"
	text, err := t.read(ctx, manifestKey)
	if err != nil {
		return nil, err
	}
	var m compactedManifest
	if err = json.Unmarshal(text, &m); err == nil {
		err = sinkapi.CheckLakeColumns(m.Columns)
	}
	if err != nil {
		return nil, damagef(manifestKey, "does not describe a compacted file: %v", err)
	}

	checked := checkedCompacted{entry: e}
	for _, o := range m.Replaces {
		checked.originals = append(checked.originals, o.Key)
	}
	t.compacted[key] = checked
	t.checkCompactedColumns(manifestKey, m.Columns)

	isOld := func(f tableFile) bool { return f.Key == key && t.audit.isBeforeFrom(f.Modified) }
	if t.audit.options.From > 0 && slices.ContainsFunc(t.files, isOld) {
		return checked.originals, nil
	}

	digests, err := t.readCompacted(ctx, key, e, m)
	if err != nil {
		return nil, err
	}

	ifStored := func(original string) []string {
		_, exists := t.data[original]
		if !exists {
			return nil
		}
		return []string{original}
	}
	for i, original := range prefetch(ctx, t.store, checked.originals, ifStored) {
		if err := t.checkOriginal(ctx, key, original, digests[i]); err != nil {
			return nil, err
		}
	}
	return checked.originals, nil
}

// checkCompactedColumns checks that a compacted file's columns are those of one of the table's
// schemas.
func (t *tableAudit) checkCompactedColumns(where string, columns []sinkapi.LakeColumn) {
	i := slices.IndexFunc(t.windows, func(w *tableWindow) bool {
		return lastColumnID(w.schema) == lastColumnID(columns)
	})
	if i >= 0 && len(columns) > 0 && !reflect.DeepEqual(t.windows[i].schema, columns) {
		t.reportf(where, "has other typed columns than window %d", t.windows[i].K)
	}
}

// readCompacted compares a compacted file with its entry and its JSON file. It returns a digest of
// the records that each original must have.
func (t *tableAudit) readCompacted(
	ctx context.Context, key string, e fileEntry, m compactedManifest,
) ([]rowDigest, error) {
	digests := make([]rowDigest, len(m.Replaces))
	minTS, maxTS := record.Micros(math.MaxInt64), record.Micros(math.MinInt64)
	var original int
	cells := newCellChecker(m.Columns, func(row int64, format string, args ...any) {
		t.reportf(key, "row %d: %s", row, fmt.Sprintf(format, args...))
	})

	window := &Manifest{Tenant: t.tenant, Queue: t.queue, Compression: m.Compression}
	stats, err := readParquet(ctx, t.store, key, window, cells, func(_ int64, row Row) error {
		for original < len(digests) && digests[original].rows >= m.Replaces[original].Records {
			original++
		}
		if original == len(digests) {
			return errors.New("it has more records than its originals")
		}

		digests[original].add(row)
		minTS = min(minTS, row.TS)
		maxTS = max(maxTS, row.TS)
		return nil
	})

	var columns []Column
	for i, c := range m.Columns {
		columns = append(columns, Column{LakeColumn: c, Stats: &cells.stats[i]})
	}

	day := record.Micros(e.File.Partition.Day)
	switch {
	case isNotFound(err):
		return nil, damagef(key, "is part of the table but does not exist")
	case errors.Is(err, errStore) || ctx.Err() != nil:
		return nil, errors.Join(err, ctx.Err())
	case err != nil:
		return nil, damagef(key, "is not a valid compacted file: %v", err)
	case stats.sum != m.SHA256:
		return nil, damagef(key, "has the sha256 %s, its JSON file says %.64q", stats.sum, m.SHA256)
	case stats.bytes != e.File.Bytes || stats.records != e.File.Records:
		t.reportf(key, "has %d bytes and %d records, but the table lists %d and %d",
			stats.bytes, stats.records, e.File.Bytes, e.File.Records)
	case minTS/microsPerDay != day || maxTS/microsPerDay != day:
		t.reportf(key, "is listed under the wrong day, so filters miss its records")
	case !isTSBound(e.File.Lower, func(ts record.Micros) bool { return ts <= minTS }),
		!isTSBound(e.File.Upper, func(ts record.Micros) bool { return ts >= maxTS }),
		!e.agreesWith(columns, stats.records):
		t.reportf(key, "is listed with bounds that exclude some of its records, so filters may miss them")
	}
	return digests, nil
}

// isTSBound reports whether ts is the only fixed column in bounds, with a value that satisfies holds.
func isTSBound(bounds []bound, holds func(record.Micros) bool) bool {
	bounds = fixedBounds(bounds)
	return len(bounds) == 1 && bounds[0].Column == tsColumn && len(bounds[0].Value) == 8 &&
		holds(record.Micros(binary.LittleEndian.Uint64(bounds[0].Value)))
}

// checkOriginal compares an original with its records in a compacted file. If the original has
// expired, it checks only the number of records, and only while the window's manifest exists.
func (t *tableAudit) checkOriginal(ctx context.Context, compactedKey, key string, inCompacted rowDigest) error {
	o, named := t.objects[key]
	_, exists := t.data[key]
	switch {
	case !named && len(t.windows) > 0 && parseKey(t.audit.options.Prefix+"/", key).k >= t.windows[0].K:
		t.reportf(compactedKey, "replaces %s, which no manifest names", key)
	case named && o.Records != inCompacted.rows:
		t.reportf(compactedKey, "has %s of %s, whose manifest says %d",
			human.Count(inCompacted.rows, "record"), key, o.Records)
	case named && exists:
		var stored rowDigest
		_, err := readParquet(ctx, t.store, key, o.window.Manifest, nil, func(_ int64, row Row) error {
			stored.add(row)
			return nil
		})
		if errors.Is(err, errStore) {
			return err
		}
		// The audit of the queue has reported an original that cannot be parsed.
		if err == nil && !stored.equal(inCompacted) {
			t.reportf(compactedKey, "has other records than %s, which it replaces", key)
		}
	}
	return nil
}

// rowDigest is a hash of a sequence of records.
type rowDigest struct {
	rows int64
	sum  hash.Hash // nil while there are no rows
}

func (d *rowDigest) add(row Row) {
	if d.sum == nil {
		d.sum = sha256.New()
	}
	d.rows++
	fmt.Fprintf(d.sum, "%q %d %q %d %d ", row.Partition, row.Offset, row.TxID, row.TS, len(row.Payload))
	d.sum.Write(row.Payload)
}

func (d rowDigest) equal(other rowDigest) bool {
	return d.rows == other.rows && (d.rows == 0 || bytes.Equal(d.sum.Sum(nil), other.sum.Sum(nil)))
}

// unusedCompactedFiles returns the compacted files that may be removed, and their JSON files. There
// are two kinds:
//
//   - A compacted file of a day that was dropped before the cutoff. Older snapshots may still list
//     it. But in an idle table they never expire, and the records must not outlive their originals.
//   - A compacted file that the table has not listed since the cutoff, because its compaction was
//     abandoned or the table was built again.
//
// A compacted file leaves a table only in these ways. So it is enough to read the current snapshots
// of a few versions: the newest at the cutoff, the newest now, their parents (see superseded), and
// the hint's. The sink writes the hint of a drop last, so the catalog has served a drop that the
// hint names.
func (r tableReader) unusedCompactedFiles(ctx context.Context, cutoff time.Time, atCutoff int64) ([]tableFile, error) {
	compacted := slices.DeleteFunc(slices.Clone(r.files), func(f tableFile) bool { return f.kind != compactedFile })
	if len(compacted) == 0 {
		return nil, nil
	}
	hint, err := r.readHint(ctx)
	if err != nil {
		return nil, err
	}

	hasMetadata := map[int64]bool{}
	var begun int64 // the last version that was begun before the cutoff; no earlier one is being written
	var hintIsNew bool
	for _, f := range r.files {
		hasMetadata[f.version] = hasMetadata[f.version] || f.kind == metadataFile
		switch {
		case !f.Modified.After(cutoff):
			begun = max(begun, f.version)
		case f.kind == hintFile:
			hintIsNew = true
		}
	}

	listed := map[string]bool{}
	var dates []string
	for _, version := range []int64{atCutoff, hint, r.newestVersion(anyFile)} {
		current, err := r.addCompactedFiles(ctx, version, listed)
		parent := current
		if err == nil && hasMetadata[current.Parent] && current.Parent > 0 {
			parent, err = r.addCompactedFiles(ctx, current.Parent, listed)
		}
		if err != nil {
			return nil, err
		}

		if version == hint && hintIsNew { // at the cutoff, the hint may still have named the parent
			current = parent
		}
		dates = append(dates, current.Summary["queen.dropped-before"])
	}

	droppedBefore := slices.Min(dates)
	return slices.DeleteFunc(compacted, func(f tableFile) bool {
		dropped := path.Base(f.Key)[:len(time.DateOnly)] < droppedBefore
		// A restored broker may use the number of another day's abandoned compaction again, so a
		// new compacted file can have a lower number than begun.
		mayBeInFlight := f.version >= begun || f.Modified.After(cutoff)
		mayHaveBeenCurrent := f.version >= atCutoff && hasMetadata[f.version]
		return !dropped && (mayBeInFlight || mayHaveBeenCurrent || listed[compactedStem(f.Key)])
	}), nil
}

// addCompactedFiles adds to listed the stem of each compacted file in the current snapshot of a
// version, and returns that snapshot. listed also notes the URLs of the manifest files, so that
// each file is read once.
func (r tableReader) addCompactedFiles(ctx context.Context, version int64, listed map[string]bool) (snapshot, error) {
	m, err := r.readMetadata(ctx, version)
	if err != nil {
		return snapshot{}, err
	}
	list, _, err := readAvro[listEntry](ctx, r, m, m.current().List)
	if err != nil {
		return snapshot{}, err
	}

	list = slices.DeleteFunc(list, func(file listEntry) bool { return listed[file.Path] })
	fileKey := func(file listEntry) []string { return []string{r.key(path.Base(file.Path))} }
	for _, file := range prefetch(ctx, r.store, list, fileKey) {
		listed[file.Path] = true
		entries, _, err := readAvro[fileEntry](ctx, r, m, file.Path)
		if err != nil {
			return snapshot{}, err
		}
		for _, e := range entries {
			key := strings.TrimPrefix(e.File.Path, m.bucketURL)
			if r.isCompacted(key) {
				listed[compactedStem(key)] = true
			}
		}
	}
	return m.current(), nil
}
