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
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// This file names and describes a compacted file, and writes the version that lists it.

const (
	compactedSuffix = ".pq" // a glob for *.parquet would count the records of a compacted file twice
	// maxCompactedManifestBytes has room for maxMergedObjects keys of the greatest length, and the columns.
	maxCompactedManifestBytes = 2 << 20
)

// ErrArchived is wrapped by the error of Lake.Get for an object that must be restored before it can be read.
var ErrArchived = errors.New("it is in an archive storage class")

func isCompacted(key string) bool { return strings.HasSuffix(key, compactedSuffix) }

// compactedManifest is the JSON file beside a compacted file.
type compactedManifest struct {
	SHA256      string             `json:"sha256"`
	Compression string             `json:"compression"`
	Columns     []typed.LakeColumn `json:"columns,omitempty"`
	// Replaces has the originals: the objects of windows whose records the file has, in that order.
	Replaces []replacedObject `json:"replaces"`
}

type replacedObject struct {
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
	if err != nil && !errors.Is(err, ErrArchived) {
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
		s.Problem = errors.New("its JSON file is in an archive storage class")
	case !found:
		s.Problem = errors.New("its JSON file is not in the bucket")
	case invalid != nil || m.SHA256 == "" || records != s.Records:
		s.Problem = errors.New("its JSON file is damaged")
	}
	s.SHA256 = m.SHA256
	s.originals = m.Replaces
	return nil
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

// replace writes the manifest files of a version that lists a compacted file instead of its sources.
// name is the result of compactedName.
func (w *versionWriter) replace(ctx context.Context, version int64, name string, c CompactedFile) error {
	w.next = w.base
	w.next.Version = version

	file := dataFile{Path: w.table.url(name + compactedSuffix), Format: "PARQUET", Bytes: c.Bytes}
	minTS, maxTS := c.Merged[0].MinTS, c.Merged[0].MaxTS
	manifest := compactedManifest{SHA256: c.SHA256, Compression: c.Compression, Columns: w.schema}
	replaced, affected := map[string]bool{}, map[string]bool{}
	for _, s := range c.Merged {
		originals := []replacedObject{{Key: s.Key, Records: s.Records}}
		if isCompacted(s.Key) {
			originals = s.originals
		}
		manifest.Replaces = append(manifest.Replaces, originals...)

		file.Records += s.Records
		maxTS = max(maxTS, s.MaxTS)
		replaced[w.table.url(s.Key)] = true
		affected[s.manifest] = true
		w.next.Files--
		w.next.Bytes -= s.Bytes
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
