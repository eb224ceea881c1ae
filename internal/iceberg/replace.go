package iceberg

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// This file names and describes compacted files, and writes the version that lists them.

const (
	compactedSuffix = ".pq" // a glob for *.parquet would count the records of a compacted file twice
	// maxCompactedManifestBytes has room for maxMergedObjects keys of the greatest length, and the columns.
	maxCompactedManifestBytes = 2 << 20
	// These two estimate the memory of a replacement.
	bytesPerColumnStats = 256
	bytesPerMapEntry    = 48
)

// ErrRefused is wrapped by the error of Lake.Get if the store refuses to return this object, although it
// may return others. For example, the object is archived, or its KMS key is disabled.
var ErrRefused = errors.New("the store refuses to return the object")

func isCompacted(key string) bool { return strings.HasSuffix(key, compactedSuffix) }

// compactedManifest is the JSON file beside a compacted file.
type compactedManifest struct {
	SHA256      string             `json:"sha256"`
	Compression string             `json:"compression"`
	Columns     []typed.LakeColumn `json:"columns,omitempty"`
	// Replaces has the originals: the objects of windows whose records the file has, in that order.
	Replaces []Original `json:"replaces"`
}

// Original is an object whose records a compacted file has.
type Original struct {
	Key     string `json:"key"`
	Records int64  `json:"records"`
}

// readOriginals completes a source that is a compacted file from its JSON file, or sets its Problem.
func (w *versionWriter) readOriginals(ctx context.Context, s *Source) error {
	if !isCompacted(s.Key) {
		return nil
	}
	if !strings.HasPrefix(s.Key, w.table.compactedDir()) || strings.Contains(s.Key, "/../") {
		s.Problem = errors.New("it belongs to another table")
		return nil
	}

	text, found, err := w.lake.Get(ctx, strings.TrimSuffix(s.Key, compactedSuffix)+".json", maxCompactedManifestBytes)
	if err != nil && !errors.Is(err, ErrRefused) {
		return err
	}

	var m compactedManifest
	invalid := json.Unmarshal(text, &m)
	var records int64
	for _, o := range m.Replaces {
		records += o.Records
	}

	switch {
	case err != nil:
		s.Problem = fmt.Errorf("its JSON file cannot be read: %w", err)
	case !found:
		s.Problem = errors.New("its JSON file is not in the bucket")
	case invalid != nil || m.SHA256 == "" || records != s.Records:
		s.Problem = errors.New("its JSON file is damaged")
	}
	s.SHA256 = m.SHA256
	s.Compression = m.Compression
	s.Originals = m.Replaces
	return nil
}

// compactedName returns the key of a version's compacted file number n, without the suffix. It has a part
// of the table's UUID for the reason given at avroKey. n is added to that part, so that all keys have one form.
func (w *versionWriter) compactedName(day int32, version int64, n int) string {
	return fmt.Sprintf("%s%d-%08x", w.table.compactedPrefix(day), version, w.uuid.ID()+uint32(n))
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

// describeReplace turns the summary of a snapshot into that of a compaction or an erasure.
func (w *versionWriter) describeReplace(summary map[string]string) {
	files := int64(len(w.compacted))
	var records, bytes int64
	for _, f := range w.compacted {
		records += f.Records
		bytes += f.Bytes
	}

	operation := "replace"
	if w.erases {
		operation = "overwrite" // a stream skips a replace without asking, so that must not change the rows
	}
	maps.Copy(summary, map[string]string{
		"operation":          operation,
		"added-data-files":   decimal(files),
		"added-records":      decimal(records),
		"added-files-size":   decimal(bytes),
		"deleted-data-files": decimal(w.base.Files + files - w.next.Files),
		"deleted-records":    decimal(w.base.Records + records - w.next.Records),
		"removed-files-size": decimal(w.base.Bytes + bytes - w.next.Bytes),
	})
}

// replacement is what a compaction changes in the table.
type replacement struct {
	added    []dataFile
	replaced map[string]bool // the sources, by URL
	affected map[string]bool // the manifest files that list them, by URL
	memory   int             // about how many bytes all that takes
	// affects is nil, or EraseOptions.Affects.
	affects func(record.Micros) bool
}

// remove notes that some files leave the table.
func (r *replacement) remove(t Table, sources []Source) {
	for _, s := range sources {
		url := t.url(s.Key)
		r.replaced[url] = true
		r.affected[s.manifest] = true
		r.memory += len(url) + bytesPerMapEntry
	}
}

// describeCompacted writes the JSON file of a compacted file, and then adds the compacted file to r. name is
// the result of compactedName.
func (w *versionWriter) describeCompacted(ctx context.Context, name string, c CompactedFile, r *replacement) error {
	file := dataFile{Path: w.table.url(name + compactedSuffix), Format: "PARQUET", Bytes: c.Bytes}
	minTS, maxTS := c.Merged[0].MinTS, c.Merged[0].MaxTS
	manifest := compactedManifest{SHA256: c.SHA256, Compression: c.Compression, Columns: w.schema.columns}
	for _, s := range c.Merged {
		manifest.Replaces = append(manifest.Replaces, s.Originals...)
		file.Records += s.Records
		maxTS = max(maxTS, s.MaxTS)
	}

	file.Partition.Day = dayOf(minTS)
	file.addBounds(tsColumn, longBound(int64(minTS)), longBound(int64(maxTS)))
	file.addStats(w.schema.columns, c.Stats, file.Records)

	text, err := sinkapi.MarshalEntry(manifest)
	if err != nil {
		return err
	}
	if err := w.put(ctx, name+".json", "application/json", text, "after_iceberg_copy_manifest"); err != nil {
		return err
	}

	r.added = append(r.added, file)
	r.memory += len(file.Path) + (len(w.schema.columns)+2)*bytesPerColumnStats
	return nil
}

// replace writes the manifest files of a version that lists compacted files instead of their sources.
func (w *versionWriter) replace(ctx context.Context, version int64, r *replacement) error {
	w.next = w.base
	w.next.Version = version
	w.compacted = r.added
	w.erases = r.affects != nil

	// The remaining entries of the affected manifest files go into new files, together with the
	// compacted files.
	previous := w.list
	w.list = slices.DeleteFunc(slices.Clone(previous), func(m manifestFile) bool { return r.affected[m.Path] })
	var rest manifestBuffer
	keep := func(e manifestEntry) error {
		if r.replaced[e.File.Path] {
			w.next.Files--
			w.next.Bytes -= e.File.Bytes
			w.next.Records -= e.File.Records
			return w.listAsRemoved(ctx, e)
		}
		if w.erases {
			e.File.dropWindowBounds(r.affects)
		}
		return w.addEntry(ctx, &rest, e)
	}

	for _, m := range previous {
		if !r.affected[m.Path] {
			continue
		}
		if err := w.readManifest(ctx, m, keep); err != nil {
			return err
		}
	}

	for _, file := range r.added {
		if err := w.addFile(ctx, &rest, file); err != nil {
			return err
		}
	}
	return w.mergeAndFlush(ctx, &rest)
}
