package audit

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/iceberg"
	"queen/internal/lake"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
)

const day = 24 * time.Hour

// windowEraser is the Merger of an erasure of the only record of window k.
type windowEraser struct {
	compactor
	k int
}

func (e windowEraser) Merge(ctx context.Context, job iceberg.MergeJob) (iceberg.CompactedFile, error) {
	source := job.Sources[0]
	source.Records--
	source.Originals = slices.DeleteFunc(slices.Clone(source.Originals), func(o iceberg.Original) bool {
		return o.Key == e.dataKey(e.k)
	})
	if source.Records == 0 {
		return iceberg.CompactedFile{Merged: []iceberg.Source{source}}, nil
	}

	kept := *e.tableLake
	kept.windows = slices.Delete(slices.Clone(e.windows), e.k-1, e.k)
	job.Sources = []iceberg.Source{source}
	return compactor{tableLake: &kept}.Merge(ctx, job)
}

// mark is the first step of erase.
func (l *tableLake) mark(k int) {
	m := &l.windows[k-1]
	m.Erased = lake.Holes{{Partition: "p", TS: *m.MinTS, From: int64(k - 1), To: int64(k - 1)}}
	for i := range m.Columns {
		m.Columns[i].Stats = nil
	}
	_ = l.Put(l.t.Context(), l.manifestKey(k), "", encodeManifest(*m))
}

// overwrite is the last step of erase.
func (l *tableLake) overwrite(k int) {
	m := &l.windows[k-1]
	o := &m.Objects[0]
	data := packParquet(l.t, "snappy", "orders", nil, m.LakeColumns()...)
	o.Earlier = []lake.Content{o.Current()}
	o.Bytes, o.Records, o.SHA256 = int64(len(data)), 0, fmt.Sprintf("%x", sha256.Sum256(data))
	_ = l.Put(l.t.Context(), o.Key, "", data)
	_ = l.Put(l.t.Context(), l.manifestKey(k), "", encodeManifest(*m))
}

// erase erases the record of window k.
func (l *tableLake) erase(k int) {
	l.t.Helper()
	l.now = l.now.Add(time.Minute)
	l.mark(k)
	ts := *l.windows[k-1].MinTS
	o := iceberg.EraseOptions{
		ID: record.MicrosOf(l.now), Through: uint64(k), From: ts, Before: ts + 1,
		MayHave:    func(s iceberg.Source) bool { return s.MinTS <= ts && ts <= s.MaxTS },
		Affects:    func(at record.Micros) bool { return at == ts },
		Merger:     windowEraser{compactor: compactor{tableLake: l}, k: k},
		WithMemory: l.publisher.WithMemory,
	}
	for version := int64(0); version == 0; {
		_, err := l.publisher.Step(l.t.Context())
		if err == nil {
			version, err = l.publisher.Erase(l.t.Context(), o)
		}
		if err != nil {
			l.t.Fatal(err)
		}
	}
	l.overwrite(k)
}

func (m memStore) Keys() []string { return slices.Sorted(maps.Keys(m)) }

func (m memStore) Object(key string) ([]byte, bool) {
	data, found := m[key]
	return data, found
}

func newErasableTable(t *testing.T) *tableLake {
	l := newTableLake(t)
	l.now = firstDay.Time()
	l.publisher.ClusterVersion = func() int { return 12 }
	return l
}

func TestTableIsValidAfterEveryPutOfAnErasure(t *testing.T) {
	filled, _ := newFilledLake(t, 12)
	plain := newErasableTable(t)
	plain.payload, plain.columns = filled.payload, slices.Clone(filled.columns)
	plain.columns[0].Since = firstDay
	plain.publish(4)

	for _, l := range []*tableLake{filled, plain} {
		l.publisher.Hook = func(string) { l.mustBeClean() }
		for _, k := range []int{1, 4, 2} {
			l.mark(k)
			if _, warnings := l.audit(); strings.Count(warnings, "an erasure is unfinished") != 2 {
				t.Errorf("window %d is marked, but the queue and the table have the warnings %q", k, warnings)
			}
			l.erase(k)
			if problems, warnings := l.audit(); problems+warnings != "" {
				t.Fatal(problems, warnings)
			}
		}

		l.drop("2026-10-05")
		l.mustBeClean()
		if _, err := tabletest.Check(l); err != nil {
			t.Error(err)
		}
	}
}

func TestCurrentSnapshotMustNotListAnOverwrittenObject(t *testing.T) {
	l := newErasableTable(t)
	l.publish(3)
	l.mark(2)
	l.overwrite(2)
	if problems, _ := l.audit(); !strings.Contains(problems, "bytes, but it has") {
		t.Errorf("got %q", problems)
	}
}

func TestErasedManifestMustNotHaveStats(t *testing.T) {
	l, _ := newFilledLake(t, 12)
	stats := l.windows[3].Columns[0].Stats
	l.erase(4)
	l.windows[3].Columns[0].Stats = stats
	l.memStore[l.manifestKey(4)] = encodeManifest(l.windows[3])
	if problems, _ := l.audit(); !strings.Contains(problems, "has stats") {
		t.Errorf("got %q", problems)
	}
}

// gcWithDefaults runs gc as `queen lake gc --delete` does, and returns the data objects that it has removed.
func (l *tableLake) gcWithDefaults(store lake.Store) (objects []string) {
	l.t.Helper()
	var mu sync.Mutex
	remove := func(_ context.Context, key string) error {
		mu.Lock()
		defer mu.Unlock()
		if strings.HasPrefix(key, "queen/tenant=") {
			objects = append(objects, key)
		}
		delete(l.memStore, key)
		return nil
	}
	o := lake.GCOptions{Cutoff: l.now.Add(-day), Now: l.now, Delete: remove}
	if results, err := lake.GC(l.t.Context(), store, allQueues, o); err != nil || results[0].Error != "" {
		l.t.Fatal(results, err)
	}
	return objects
}

func TestGCLeavesOnlyTheListedCompactedFilesADayAfterAnErasure(t *testing.T) {
	abandon := func(l *tableLake) {
		l.publish(3)
		compactor{tableLake: l, err: errors.New("crash")}.compact()
	}
	for name, c := range map[string]struct{ before, after func(*tableLake) }{
		"idle":        {},
		"abandoned":   {before: abandon},
		"dropped day": {before: func(l *tableLake) { l.publish(2); l.drop("2026-10-04") }},
		"rebuilt": {before: func(l *tableLake) {
			l.publisher.Notice = func(string) {}
			maps.DeleteFunc(l.memStore, func(key string, _ []byte) bool {
				return strings.HasSuffix(key, ".metadata.json")
			})
			l.drop("2026-10-03") // finds the damage, and drops nothing
		}},
		"restored broker": {before: func(l *tableLake) {
			l.publish(3)
			backup := l.kv.Get(l.publisher.Table.EntryKey()).Value
			for range 3 {
				compactor{tableLake: l, err: errors.New("crash")}.compact()
			}
			l.kv.Put(l.publisher.Table.EntryKey(), string(backup), 0)
		}},
		"busy": {after: func(l *tableLake) { l.publish(5) }},
		"the erasure's snapshot has expired": {after: func(l *tableLake) {
			l.publisher.SnapshotAge = 0
			l.publish(10)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			l, _ := newFilledLake(t, 12)
			l.publisher.SnapshotAge = 30 * day
			if c.before != nil {
				c.before(l)
			}
			l.erase(3)
			erased := l.now
			if c.after != nil {
				c.after(l)
			}

			l.now = erased.Add(day)
			l.gcWithDefaults(l)
			listed, err := tabletest.CurrentFiles(l, "orders")
			listed = slices.DeleteFunc(listed, func(key string) bool { return !strings.HasSuffix(key, ".pq") })
			if slices.Sort(listed); err != nil || !slices.Equal(l.compactedFiles(), listed) {
				t.Errorf("gc has left %q, and the table lists %q: %v", l.compactedFiles(), listed, err)
			}
			if _, problems := verify(t, l, Options{Now: l.now}); len(problems) > 0 {
				t.Error(problems)
			}
		})
	}
}

// manifestCounter counts how many manifests of windows are read.
type manifestCounter struct {
	lake.Store
	reads int
}

func (c *manifestCounter) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	if strings.HasPrefix(key, manifestDir) {
		c.reads++
	}
	return c.Store.Open(ctx, key)
}

func TestGCRemovesTheRewrittenObjectsOfDroppedDays(t *testing.T) {
	for name, appends := range map[string]int{"idle": 0, "the erasure's snapshot has expired": 20} {
		t.Run(name, func(t *testing.T) {
			l := newErasableTable(t)
			l.publish(24)
			l.now = l.now.Add(20 * day)
			l.erase(18)
			l.erase(23)
			l.publish(appends)
			l.drop("2026-10-13") // windows 1 to 20

			if removed := l.gcWithDefaults(l); len(removed) > 0 {
				t.Fatalf("gc has removed %q, which a running query may need", removed)
			}
			l.now = l.now.Add(day)
			if removed := l.gcWithDefaults(l); !slices.Equal(removed, []string{l.dataKey(18)}) {
				t.Fatalf("gc has removed %q", removed)
			}

			if _, problems := verify(t, l, Options{Now: l.now}); len(problems) > 0 {
				t.Error(problems)
			}
			left := 22 + appends
			expectCounts(t, l, int64(left), 1, 0)
			if cat, replay := catOf(t, l), replayOf(t, l); len(strings.Fields(cat+" "+replay)) != 2*left {
				t.Errorf("cat prints %s, and a replay reads %s", cat, replay)
			}
		})
	}
}

func TestGCWithoutErasuresReadsFewManifests(t *testing.T) {
	l := newErasableTable(t)
	l.publish(24)
	l.drop("2026-10-13")
	l.now = l.now.Add(2 * day)
	store := &manifestCounter{Store: l}
	if removed := l.gcWithDefaults(store); len(removed) > 0 || store.reads > 8 {
		t.Errorf("gc has read %d manifests, and removed %q", store.reads, removed)
	}
}

func TestGCNamesThePermissionThatAnErasureNeeds(t *testing.T) {
	run := func(l *tableLake, op, key string) (removed int, _ error) {
		store := bucket(t, l.memStore, fakes3.Rule{Op: op, Key: key, Status: 403, Code: "AccessDenied"})
		remove := func(ctx context.Context, key string) error {
			if err := store.Delete(ctx, key); lake.IsAccessDenied(err) { // the fake bucket deletes nothing
				return err
			}
			return nil
		}
		o := lake.GCOptions{Cutoff: lake.Never.Time(), Delete: remove}
		results, err := lake.GC(t.Context(), store, allQueues, o)
		if len(results) != 1 {
			t.Fatal(results, err)
		}
		return results[0].Files, err
	}

	l := newErasableTable(t)
	l.publish(5)
	l.drop("2026-10-04")
	if removed, err := run(l, "get", "00000*.json"); removed == 0 || err != nil {
		t.Errorf("without an erasure, gc has removed %d files: %v", removed, err)
	}

	l.erase(1)
	for want, denied := range map[string][2]string{
		"s3:GetObject on queen/_queen/tenant=*": {"get", "00000*.json"},
		"s3:DeleteObject on queen/tenant=*":     {"delete", "w-*"},
	} {
		if removed, err := run(l, denied[0], denied[1]); removed == 0 || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("gc has removed %d files: %v", removed, err)
		}
	}
}
