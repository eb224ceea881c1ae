package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file checks the history of a table. tabletest.Check compares the objects of every snapshot
// with the windows, and audit.Verify reads the compacted files of the newest version. The checks
// here cover the other compacted files, the schemas and the expiry of snapshots.

// tableMetadata has the parts of a metadata file that the checks read.
type tableMetadata struct {
	Properties map[string]string
	Schemas    []struct{ Fields []tableField }
	Snapshots  []struct {
		ID      int64  `json:"snapshot-id"`
		Parent  int64  `json:"parent-snapshot-id"`
		List    string `json:"manifest-list"`
		Summary struct {
			Operation string
			K         uint64 `json:"queen.k,string"`  // the last window
			At        int64  `json:"queen.at,string"` // the time of the intent
		}
	}
}

type tableField struct {
	ID              int
	Name, Type, Doc string
}

func (l lakeStore) readMetadata(queue string, version int64) (m tableMetadata, err error) {
	key := l.metadataKey(queue, version)
	text, _ := l.Object(key)
	if err := json.Unmarshal(text, &m); err != nil {
		return m, fmt.Errorf("%s: %w", key, err)
	}
	return m, nil
}

func (sim *simulation) readMetadata(queue string, version int64) tableMetadata {
	m, err := sim.lake().readMetadata(queue, version)
	if err != nil {
		sim.fail("%v", err)
	}
	return m
}

// versionOf returns the version of a metadata file, or 0 for any other key.
func versionOf(key string) int64 {
	number, isMetadata := strings.CutSuffix(path.Base(key), ".metadata.json")
	if !isMetadata {
		return 0
	}
	version, _ := strconv.ParseInt(number[1:], 10, 64)
	return version
}

// checkVersions checks every metadata file of a queue's table, including the files of abandoned
// versions.
func (sim *simulation) checkVersions(queue string) {
	versions := map[int64]tableMetadata{}
	published := map[int64]bool{}
	directory := sim.lake().tableRoot(queue) + "/metadata/"
	for _, key := range sim.lake().Keys() {
		if strings.HasPrefix(key, directory) && versionOf(key) > 0 {
			versions[versionOf(key)] = sim.readMetadata(queue, versionOf(key))
		}
	}

	entry := sim.newestEntry(queue)
	for v := entry.Published.Version; len(versions[v].Snapshots) > 0; {
		published[v] = true
		v = versions[v].Snapshots[len(versions[v].Snapshots)-1].Parent
	}
	if sim.history.queues[queue].dropped && entry.Published.DroppedBefore != secondDay {
		sim.fail("a drop was acknowledged, but the table of %s is %+v", queue, entry)
	}

	fields := map[int]tableField{}
	for _, version := range slices.Sorted(maps.Keys(versions)) {
		m := versions[version]
		for _, schema := range m.Schemas {
			for _, f := range schema.Fields {
				f.Doc, _, _ = strings.Cut(f.Doc, ". The ") // the rest changes with the other columns
				old, seen := fields[f.ID]
				if seen && old != f {
					sim.fail("the field id %d of %s has two definitions: %v and %v", f.ID, queue, old, f)
				}
				fields[f.ID] = f
			}
		}

		if len(m.Snapshots) == 0 {
			continue // readMetadata has reported the file
		}
		current := m.Snapshots[len(m.Snapshots)-1]
		sim.checkExpiry(queue, version, m, versions[current.Parent])
		if current.Summary.Operation != "replace" {
			continue
		}

		if m.Properties["queen.columns"] != "" {
			sim.count(compactedWithColumns)
		}
		if !published[version] {
			sim.count(compactionAbandoned)
		}
		mayListOverwritten := version < entry.Erasure.Version
		if !mayListOverwritten && (!published[version] || entry.Published.DroppedBefore != "") {
			sim.verifyVersion(queue, version)
		}
	}
}

// checkExpiry checks that a version has expired the snapshots of its parent that are older than the
// age in its intent, and no others. Snapshot 7 is as old as the intent of snapshot 9
// (docs/reference/formats.md 7.7). The history then goes back to the last append.
func (sim *simulation) checkExpiry(queue string, version int64, m, parent tableMetadata) {
	in, known := sim.intents.find(sinkstate.TableName(queue), version)
	if !known {
		return
	}

	expired := 0
	for expired+2 < len(parent.Snapshots) && parent.Snapshots[expired+2].Summary.At <= int64(in.At-in.SnapshotAge) {
		expired++
	}
	for expired > 0 && parent.Snapshots[expired].Summary.Operation != "append" {
		expired--
	}
	want := len(parent.Snapshots) - expired + 1
	if len(m.Snapshots) != want {
		sim.fail("version %d of %s has %d snapshots, want %d", version, queue, len(m.Snapshots), want)
	}

	sim.add(snapshotExpired, expired)
	if want > 3 {
		sim.count(snapshotKept)
	}
}

// verifyVersion audits a table as if it ended with the given version.
func (sim *simulation) verifyVersion(queue string, version int64) {
	store := earlierLake{lakeStore: sim.lake(), version: version}
	report := func(p lake.Problem) { sim.fail("version %d: %s", version, p) }
	options := audit.Options{Options: lake.Options{Prefix: store.prefix, Queue: queue}}
	sum, err := audit.Verify(sim.t.Context(), store, options, report)
	if err != nil || sum.Tables != 1 {
		sim.fail("audit of version %d of %s: %s, %v", version, queue, sum, err)
	}
}

// earlierLake shows the bucket without the metadata files after a version.
type earlierLake struct {
	lakeStore
	version int64
}

func (l earlierLake) List(ctx context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for object, err := range l.lakeStore.List(ctx, prefix) {
			if versionOf(object.Key) <= l.version && !yield(object, err) {
				return
			}
		}
	}
}

func (l earlierLake) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	if path.Base(key) == "version-hint.text" {
		return io.NopCloser(strings.NewReader(fmt.Sprint(l.version))), nil
	}
	return l.lakeStore.Open(ctx, key)
}

// waitForCompactions waits until every table that has passed midnight has compacted the first day,
// unless the table's queue is deleted. No object is damaged, so none may be skipped.
func (sim *simulation) waitForCompactions() {
	midnight, _ := time.Parse(time.DateOnly, secondDay)
	for _, queue := range sim.history.mirroredQueues() {
		var entry sinkstate.Table
		done := waitFor(func() bool {
			entry = sim.newestEntry(queue)
			return entry.Compaction.TS >= record.MicrosOf(midnight) ||
				entry.Published.End < record.MicrosOf(midnight) ||
				sim.isDeleted(sim.machines[0].running(), queue)
		})
		if !done || entry.Compaction.SkippedObjects > 0 {
			sim.fail("the first day of %s was not compacted:\n%s", queue, sim.describeTable(queue))
		}
	}
}
