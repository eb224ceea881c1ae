package audit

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
	"reflect"
	"slices"
	"strings"

	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file audits the compacted files of a table (docs/reference/formats.md 7.7). A
// compacted file holds the records of several small objects, its originals, and a snapshot lists it
// in their place. An erasure changes the two at different times, so they are compared without the erased records.

// compactedManifest is the JSON file beside a compacted file.
type compactedManifest struct {
	SHA256      string             `json:"sha256"`
	Compression string             `json:"compression"`
	Columns     []typed.LakeColumn `json:"columns"`
	Replaces    []struct {
		Key     string `json:"key"`
		Records int64  `json:"records"`
	} `json:"replaces"`
}

// checkedCompacted is a compacted file that was audited.
type checkedCompacted struct {
	entry     lake.FileEntry // the entry that the compacted file was checked against
	originals []string
}

// checkCompacted audits a compacted file and its entry, and returns the keys of its originals.
func (t *tableAudit) checkCompacted(ctx context.Context, key string, e lake.FileEntry) ([]string, error) {
	known := t.compacted[key]
	if reflect.DeepEqual(known.entry.File, e.File) {
		return known.originals, nil
	}

	day := lake.DayOf(record.Micros(e.File.Partition.Day)*microsPerDay, false)
	if day < t.droppedBefore || t.isExpired { // GC may remove the compacted file at any time
		t.unreadCompacted[day] = true
		return nil, nil
	}

	manifestKey := strings.TrimSuffix(key, lake.CompactedSuffix) + ".json"
	text, err := t.Read(ctx, manifestKey)
	if err != nil {
		return nil, err
	}
	var m compactedManifest
	if err = json.Unmarshal(text, &m); err == nil {
		err = typed.CheckLakeColumns(m.Columns)
	}
	if err != nil {
		return nil, lake.Damagef(manifestKey, "does not describe a compacted file: %v", err)
	}

	checked := checkedCompacted{entry: e}
	for _, o := range m.Replaces {
		checked.originals = append(checked.originals, o.Key)
		original, named := t.objects[o.Key]
		if t.isCurrent && named && original.window.erased > 0 &&
			o.Records > original.window.LiveRecordsIn(original.DataObject) {
			t.erasures.addUnfinished(key)
		}
	}
	t.compacted[key] = checked
	t.checkCompactedColumns(manifestKey, m.Columns)

	isOld := func(f lake.TableFile) bool { return f.Key == key && t.audit.isBeforeFrom(f.Modified) }
	if t.audit.options.From > 0 && slices.ContainsFunc(t.Files, isOld) {
		return checked.originals, nil
	}

	digests, err := t.readCompacted(ctx, key, e, m)
	if err != nil {
		return nil, err
	}

	ifStored := func(original string) []lake.Object {
		o, exists := t.Data[original]
		if !exists {
			return nil
		}
		return []lake.Object{o}
	}
	defer lake.Expect(t.Store, lake.PlanEach(checked.originals, ifStored))()
	for i, original := range checked.originals {
		if err := t.checkOriginal(ctx, key, original, digests[i]); err != nil {
			return nil, err
		}
	}
	return checked.originals, nil
}

// checkCompactedColumns checks that a compacted file has each column of the last window that is not newer than the
// file. The file may also have columns that were dropped since.
func (t *tableAudit) checkCompactedColumns(where string, columns []typed.LakeColumn) {
	if len(t.windows) == 0 {
		return
	}

	last := t.windows[len(t.windows)-1]
	for _, live := range last.schema.Columns {
		isEqual := func(c typed.LakeColumn) bool { return reflect.DeepEqual(c, live) }
		if live.ID <= typed.HighestID(columns, 0) && !slices.ContainsFunc(columns, isEqual) {
			t.reportf(where, "has other typed columns than window %d", last.K)
			return
		}
	}
}

// readCompacted compares a compacted file with its entry and its JSON file. It returns a digest of
// the records that each original must have.
func (t *tableAudit) readCompacted(
	ctx context.Context, key string, e lake.FileEntry, m compactedManifest,
) ([]rowDigest, error) {
	digests := make([]rowDigest, len(m.Replaces))
	minTS, maxTS := record.Micros(math.MaxInt64), record.Micros(math.MinInt64)
	var original int
	var read int64 // the rows of that original so far
	cells := newCellChecker(m.Columns, func(row int64, format string, args ...any) {
		t.reportf(key, "row %d: %s", row, fmt.Sprintf(format, args...))
	})

	window := &lake.Manifest{Tenant: t.Tenant, Queue: t.queue, Compression: m.Compression}
	stats, err := lake.ReadParquet(ctx, t.Store, key, window, cells.rows, func(_ int64, row lake.Row) error {
		for original < len(digests) && read >= m.Replaces[original].Records {
			original++
			read = 0
		}
		if original == len(digests) {
			return errors.New("it has more records than its originals")
		}

		read++
		if w := t.objects[m.Replaces[original].Key].window; w == nil || !w.Erased.Has(row) {
			digests[original].add(row)
		}
		minTS = min(minTS, row.TS)
		maxTS = max(maxTS, row.TS)
		return nil
	})

	var columns []lake.Column
	for i, c := range m.Columns {
		columns = append(columns, lake.Column{LakeColumn: c, Stats: &cells.stats[i]})
	}

	day := record.Micros(e.File.Partition.Day)
	switch {
	case lake.IsNotFound(err):
		return nil, lake.Damagef(key, "is part of the table but does not exist")
	case errors.Is(err, lake.ErrStore) || ctx.Err() != nil:
		return nil, errors.Join(err, ctx.Err())
	case err != nil:
		return nil, lake.Damagef(key, "is not a valid compacted file: %v", err)
	case stats.SHA256 != m.SHA256:
		return nil, lake.Damagef(key, "has the sha256 %s, its JSON file says %.64q", stats.SHA256, m.SHA256)
	case stats.Bytes != e.File.Bytes || stats.Records != e.File.Records:
		t.reportf(key, "has %d bytes and %d records, but the table lists %d and %d",
			stats.Bytes, stats.Records, e.File.Bytes, e.File.Records)
	case minTS/microsPerDay != day || maxTS/microsPerDay != day:
		t.reportf(key, "is listed under the wrong day, so filters miss its records")
	case !isTSBound(e.File.Lower, func(ts record.Micros) bool { return ts <= minTS }),
		!isTSBound(e.File.Upper, func(ts record.Micros) bool { return ts >= maxTS }),
		!entryAgreesWith(e, columns, stats.Records):
		t.reportf(key, "is listed with bounds that exclude some of its records, so filters may miss them")
	}
	return digests, nil
}

// isTSBound reports whether ts is the only fixed column in bounds, with a value that satisfies holds.
func isTSBound(bounds []lake.Bound, holds func(record.Micros) bool) bool {
	bounds = fixedBounds(bounds)
	return len(bounds) == 1 && bounds[0].Column == tsColumn && len(bounds[0].Value) == 8 &&
		holds(record.Micros(binary.LittleEndian.Uint64(bounds[0].Value)))
}

// checkOriginal compares an original with its records in a compacted file. If the original has
// expired, it checks only the number of records, and only while the window's manifest exists.
func (t *tableAudit) checkOriginal(ctx context.Context, compactedKey, key string, inCompacted rowDigest) error {
	o, named := t.objects[key]
	_, exists := t.Data[key]
	switch {
	case !named && !t.mayHaveLostManifest(key):
		t.reportf(compactedKey, "replaces %s, which no manifest names", key)
	case named && o.window.LiveRecordsIn(o.DataObject) != inCompacted.rows:
		t.reportf(compactedKey, "has %s of %s, whose manifest says %d",
			human.Count(inCompacted.rows, "record"), key, o.window.LiveRecordsIn(o.DataObject))
	case named && exists:
		var stored rowDigest
		_, err := lake.ReadParquet(ctx, t.Store, key, o.window.Manifest, nil, func(_ int64, row lake.Row) error {
			if !o.window.Erased.Has(row) {
				stored.add(row)
			}
			return nil
		})
		if errors.Is(err, lake.ErrStore) {
			return err
		}
		// The audit of the queue has reported an original that cannot be parsed.
		if err != nil || stored.equal(inCompacted) {
			return nil
		}

		now := *o.window.Manifest // an erasure may have begun since the manifest was read
		now.Objects = []lake.DataObject{o.DataObject}
		if _, err := now.Refresh(ctx, t.Store); err != nil {
			return err
		}
		if now.LiveRecordsIn(o.DataObject) == inCompacted.rows {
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

func (d *rowDigest) add(row lake.Row) {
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
