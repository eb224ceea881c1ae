package sim

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/internal/lake"
	"queen/internal/testutil/tabletest"
)

// This file runs `queen lake gc` while the sinks work. The other checks read every version that was ever
// written, so a file that gc removes stays in the bucket. It is only hidden from gc and from the final audit.

// The situations that the fixed seeds must reach.
const (
	replacedFileKept    = "gc: replaced file kept for an older snapshot"
	replacedFileRemoved = "gc: replaced file removed"
)

// collectedLake is a lake without the files that gc has removed.
type collectedLake struct {
	partialLake
	removed  *sync.Map            // has the keys with their bucket
	modified map[string]time.Time // by the same keys
}

func (sim *simulation) collectedLake() collectedLake {
	l := collectedLake{partialLake: sim.lake().snapshot(), removed: &sim.collected, modified: map[string]time.Time{}}
	l.keys = slices.DeleteFunc(l.keys, l.isRemoved)
	for _, r := range sim.s3.Requests() {
		writes := r.Op == "put" || r.Op == "multipart_complete"
		if writes && r.Executed.After(l.modified[r.Key]) {
			l.modified[r.Key] = r.Executed
		}
	}
	return l
}

func (l collectedLake) isRemoved(key string) bool {
	_, removed := l.removed.Load(l.bucket + "/" + key)
	return removed
}

func (l collectedLake) remove(_ context.Context, key string) error {
	l.removed.Store(l.bucket+"/"+key, true)
	return nil
}

func (l collectedLake) List(ctx context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for object, err := range l.partialLake.List(ctx, prefix) {
			object.Modified = l.modified[l.bucket+"/"+object.Key]
			if !yield(object, err) {
				return
			}
		}
	}
}

func (l collectedLake) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	if l.isRemoved(key) {
		return nil, fmt.Errorf("%s: %w", key, fs.ErrNotExist)
	}
	return l.partialLake.Open(ctx, key)
}

// runGC runs gc at random times until ctx ends.
func (sim *simulation) runGC(ctx context.Context) {
	g := sim.newGenerator(gcStream, 0)
	for ; sim.hasTables() && ctx.Err() == nil; sleep(ctx, g.duration(0, 20*time.Second)) {
		sim.gc(pick(g, 0, 0, 10*time.Second, time.Minute))
	}
}

// gc runs gc once, and returns the tables that it has left alone as damaged. During the faults, that can
// be right: a late PUT may set a hint back to a version that is gone.
func (sim *simulation) gc(minAge time.Duration) (damaged []lake.Garbage) {
	l := sim.collectedLake()
	newest := map[string]int64{} // by the table's root
	for _, key := range l.keys {
		if root := path.Dir(path.Dir(key)); versionOf(key) > newest[root] {
			newest[root] = versionOf(key)
		}
	}
	if len(newest) == 0 {
		return nil
	}

	options := lake.GCOptions{Cutoff: time.Now().Add(-minAge), Delete: l.remove}
	tables, err := lake.GC(sim.t.Context(), l, lake.Options{Prefix: l.prefix}, options)
	if err != nil {
		sim.fail("gc: %v", err)
	}

	for _, queue := range sim.history.mirroredQueues() {
		if version := newest[l.tableRoot(queue)]; version > 0 {
			sim.checkCompactedFilesAfterGC(l, queue, version)
		}
	}
	return slices.DeleteFunc(tables, func(t lake.Garbage) bool { return t.Error == "" })
}

// checkCompactedFilesAfterGC checks that gc has removed no compacted file that a snapshot of a table's
// newest version lists, unless its day was dropped, or that snapshot is older than the snapshot age.
func (sim *simulation) checkCompactedFilesAfterGC(l collectedLake, queue string, version int64) {
	files := slices.DeleteFunc(slices.Clone(l.keys), func(key string) bool {
		return path.Ext(key) != lake.CompactedSuffix || !strings.HasPrefix(key, l.tableRoot(queue)+"/")
	})
	if len(files) == 0 {
		return
	}
	m, err := l.readMetadata(queue, version)
	snapshots, listErr := tabletest.Snapshots(l.lakeStore, l.metadataKey(queue, version))
	if err != nil || listErr != nil {
		return // the operator is emptying the lake; checkTables reports any other reason
	}

	snapshots = snapshots[sim.expiredSnapshots(l, queue, m):]
	for _, key := range files {
		lists := func(files []tabletest.File) bool {
			return slices.ContainsFunc(files, func(f tabletest.File) bool { return f.Key == key })
		}
		name := path.Base(key)
		in, _ := sim.intents.find(path.Base(l.tableRoot(queue)), int64(leadingNumber(name[len(secondDay)+1:])))
		listed := slices.ContainsFunc(snapshots, lists)
		switch {
		case name < m.Properties["queen.dropped-before"]:
		case listed && l.isRemoved(key):
			sim.fail("gc has removed %s, which a snapshot of version %d lists", key, version)
		case listed && !lists(snapshots[len(snapshots)-1]):
			sim.count(replacedFileKept)
		case in.published && l.isRemoved(key):
			sim.count(replacedFileRemoved)
		}
	}
}

// expiredSnapshots counts the snapshots that precede an erasure, or a drop or a compaction which is older than its
// snapshot age.
func (sim *simulation) expiredSnapshots(l collectedLake, queue string, m tableMetadata) (expired int) {
	for i, s := range m.Snapshots {
		in, _ := sim.intents.find(path.Base(l.tableRoot(queue)), s.ID) // an unknown intent has the age 0
		if s.Summary.Operation == "overwrite" {
			in.SnapshotAge = 0
		}
		written := l.modified[strings.TrimPrefix(s.List, "s3://")]
		if s.Summary.Operation != "append" && time.Since(written) >= time.Duration(in.SnapshotAge)*time.Microsecond {
			expired = i
		}
	}
	return expired
}
