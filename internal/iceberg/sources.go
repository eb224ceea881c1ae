package iceberg

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file chooses the sources of the next compacted file.

// These limits keep the work on one compacted file to a few seconds.
const (
	// maxMergedObjects and maxMergedBytes limit the sources of one compacted file. A larger file is the
	// only source.
	maxMergedObjects = 1024
	maxMergedBytes   = 64 << 20
	// maxFruitlessReads is the number of manifest files after which a search that has found nothing ends.
	maxFruitlessReads = 64
)

// Source is a file of the table that a compacted file may replace: an object, or another compacted file.
type Source struct {
	Key            string
	Bytes, Records int64
	MinTS, MaxTS   record.Micros // of the file's windows
	// Partition is set if the file is the object of one partition.
	Partition *string
	// SHA256 (hex) and Compression are set for a compacted file. Those of an object are in its window's manifest.
	SHA256, Compression string
	// Originals has the objects whose records the file has, in that order. An object is its own original.
	Originals []Original
	// Problem, unless it is nil, says why the file cannot be merged.
	Problem error

	manifest string // the path of the manifest file that lists the file
}

// IsCompacted reports whether the source is a compacted file.
func (s Source) IsCompacted() bool { return isCompacted(s.Key) }

func (s Source) position() sinkstate.TableCursor {
	return sinkstate.TableCursor{TS: s.MinTS, Key: s.Key}
}

// comparePositions orders objects as their windows are ordered.
func comparePositions(a, b sinkstate.TableCursor) int {
	return cmp.Or(cmp.Compare(a.TS, b.TS), strings.Compare(a.Key, b.Key))
}

// filter selects the files that begin before end, and for which wants holds.
type filter struct {
	wants func(*dataFile) bool
	end   record.Micros
}

// batch is the sources of one compacted file.
type batch struct {
	sources []Source              // of one day, in order
	next    sinkstate.TableCursor // where the search continues if the sources are passed over
	isLast  bool                  // no file is left: there are no sources, and next is not set
}

// findSources returns the first files after the cursor that a filter selects.
func (w *versionWriter) findSources(ctx context.Context, cursor sinkstate.TableCursor, f filter) (batch, error) {
	var sources []Source
	lastDay := dayOf(f.end) // the day of the sources, once there are any
	for i, m := range w.manifestsFrom(dayOf(cursor.TS)) {
		first, _ := m.days()
		if first > lastDay {
			break
		}
		if len(sources) == 0 && i >= maxFruitlessReads && first > dayOf(cursor.TS) {
			return batch{next: sinkstate.TableCursor{TS: startOfDay(first)}}, nil
		}

		err := w.readManifest(ctx, m, func(e manifestEntry) error {
			if !f.wants(&e.File) {
				return nil
			}
			source, usable := w.sourceOf(&e.File)
			if usable && source.MinTS < f.end && comparePositions(source.position(), cursor) > 0 {
				source.manifest = m.Path
				sources = append(sources, source)
				lastDay = min(lastDay, e.File.Partition.Day)
			}
			return nil
		})
		if err != nil {
			return batch{}, err
		}

		sources = slices.DeleteFunc(sources, func(s Source) bool { return dayOf(s.MinTS) > lastDay })
		slices.SortFunc(sources, func(a, b Source) int { return comparePositions(a.position(), b.position()) })
		sources = sources[:min(len(sources), maxMergedObjects)]
	}
	if len(sources) == 0 {
		return batch{isLast: true}, nil
	}

	// The other limits come last. Otherwise a later manifest file could add a tiny object behind an
	// object that was already removed, and the cursor would pass the removed object.
	sources = sources[:fitting(sources)]
	return batch{sources: sources, next: sources[len(sources)-1].position()}, nil
}

// fitting returns how many of the sources go into one file, and at least 1. A compacted file stays
// alone, so that no list of originals grows from one fill to the next.
func fitting(sources []Source) int {
	var bytes int64
	for i, s := range sources {
		bytes += s.Bytes
		if bytes > maxMergedBytes || isCompacted(s.Key) {
			return max(1, i)
		}
	}
	return len(sources)
}

// manifestsFrom returns the manifest files that may list a file of a day or of a later day, ordered by
// their first day.
func (w *versionWriter) manifestsFrom(day int32) []manifestFile {
	list := slices.DeleteFunc(slices.Clone(w.list), func(m manifestFile) bool {
		_, last := m.days()
		return last < day
	})
	slices.SortStableFunc(list, func(a, b manifestFile) int {
		firstA, _ := a.days()
		firstB, _ := b.days()
		return cmp.Compare(firstA, firstB)
	})
	return list
}

// sourceOf describes the file of an entry. usable is false for an entry that Queen cannot have written.
func (w *versionWriter) sourceOf(f *dataFile) (s Source, usable bool) {
	key, inBucket := strings.CutPrefix(f.Path, w.table.url(""))
	s = Source{Key: key, Bytes: f.Bytes, Records: f.Records, MinTS: tsBound(f.Lower), MaxTS: tsBound(f.Upper)}
	s.Originals = []Original{{Key: key, Records: f.Records}} // readOriginals replaces it
	for _, b := range f.Lower {
		if b.Column == partitionColumn {
			s.Partition = new(string(b.Value))
		}
	}
	return s, inBucket && s.Bytes > 0 && dayOf(s.MinTS) == f.Partition.Day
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
