package audit

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
)

func (l *tableLake) pin(version int64) {
	l.t.Helper()
	if err := l.publisher.Table.Pin(l.t.Context(), l, version); err != nil {
		l.t.Fatal(err)
	}
}

func TestGCKeepsTheVersionsThatGlueMayName(t *testing.T) {
	l := newTableLake(t)
	l.publish(22)
	l.pin(19)
	if g := l.gc(0); g.GlueVersion != 19 || g.GlueKey != tableDir+"glue-version.text" {
		t.Errorf("%+v", g)
	}
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{22, 21, 20, 19, 18}) {
		t.Errorf("versions %v are left", versions)
	}

	l.pin(3) // a late PUT names a version that is gone
	if g := l.gc(0); g.Files != 0 || g.Error != "" {
		t.Errorf("%+v", g)
	}
	l.replace("glue-version.text", "3", "three")
	if g := l.gc(0); g.Files != 0 || !strings.Contains(g.Error, "not a version number") {
		t.Errorf("%+v", g)
	}
	l.pin(22)
	if g := l.gc(0); g.GlueVersion != 0 || l.memStore[tableDir+"glue-version.text"] == nil {
		t.Errorf("%+v", g)
	}
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{22, 21}) {
		t.Errorf("versions %v are left", versions)
	}
}

func TestGCKeepsTheCompactedFilesOfADropUntilGlueHasIt(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	compactor{tableLake: l}.compact()
	l.pin(4)
	l.now = l.now.Add(time.Minute)
	l.drop("2026-10-04")
	l.publish(3)
	if g := l.gc(0); g.Error != "" || len(l.compactedFiles()) != 1 {
		t.Errorf("gc has removed a compacted file that Glue's version lists: %+v", g)
	}
	l.pin(8)
	if l.gc(0); len(l.compactedFiles()) != 0 {
		t.Errorf("gc has left %q", l.compactedFiles())
	}
}

// gc removes the files that were superseded at least age ago.
func (l *tableLake) gc(age time.Duration) lake.Garbage {
	l.t.Helper()
	var mu sync.Mutex
	results, err := lake.GC(l.t.Context(), l, allQueues, lake.GCOptions{
		Cutoff: l.now.Add(-age),
		Delete: func(_ context.Context, key string) error {
			mu.Lock()
			defer mu.Unlock()
			if !strings.HasPrefix(key, strings.TrimSuffix(tableDir, "metadata/")) {
				l.t.Errorf("gc removed %s", key)
			}
			delete(l.memStore, key)
			return nil
		},
	})
	if err != nil || len(results) != 1 {
		l.t.Fatalf("gc: %+v, %v", results, err)
	}
	return results[0]
}

// checkVersionsAreComplete audits each remaining version as if it were the newest, and returns the
// numbers of these versions.
func (l *tableLake) checkVersionsAreComplete() (versions []int) {
	l.t.Helper()
	store := maps.Clone(l.memStore)
	for v := len(l.windows); v > 0; v-- {
		if key := fmt.Sprintf("%sv%d.metadata.json", tableDir, v); store[key] != nil {
			store[tableDir+lake.HintName] = fmt.Append(nil, v)
			if _, problems := verify(l.t, store, Options{}); len(problems) > 0 {
				l.t.Errorf("version %d: %q", v, problems)
			}
			delete(store, key)
			versions = append(versions, v)
		}
	}
	return versions
}

func TestGCKeepsWhatReadersNeed(t *testing.T) {
	l := newTableLake(t)
	l.publish(24)
	before := len(l.memStore)
	dry, err := lake.GC(t.Context(), l, allQueues, lake.GCOptions{Cutoff: l.now.Add(-2 * time.Minute)})
	if err != nil || len(l.memStore) != before {
		t.Fatalf("the dry run removed %d files: %v", before-len(l.memStore), err)
	}
	if g := l.gc(time.Hour); g.Files != 0 {
		t.Errorf("removed files of the last hour: %+v", g)
	}

	// Version 22 was written two minutes ago. At that time the catalog may still have served
	// version 21, so GC must keep version 21 too.
	if g := l.gc(2 * time.Minute); g != dry[0] || g.Files != before-len(l.memStore) {
		t.Errorf("removed %d files; reported %+v, and in the dry run %+v", before-len(l.memStore), g, dry)
	}
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{24, 23, 22, 21}) {
		t.Errorf("versions %v are left", versions)
	}
	for name, want := range map[string]bool{"snap-5.avro": false, "snap-6.avro": true, "m-1-0.avro": false} {
		if _, kept := l.memStore[l.file(name)]; kept != want {
			t.Errorf("%s is kept: %v", name, kept)
		}
	}

	for _, age := range []time.Duration{2 * time.Minute, 3 * time.Minute} {
		if g := l.gc(age); g.Files != 0 || g.Error != "" {
			t.Errorf("second run: %+v", g)
		}
	}
}

func TestGCKeepsTheVersionsFromAStaleHintOn(t *testing.T) {
	l := newTableLake(t)
	l.publish(20)
	l.replace(lake.HintName, "20", "16")
	l.gc(0)
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{20, 19, 18, 17, 16}) {
		t.Errorf("versions %v are left", versions)
	}
}

// If GC removed a file that the publisher needs, the publisher would rebuild the table and call
// Notice, which fails the test.
func TestGCAfterEveryPutOfThePublisher(t *testing.T) {
	rounds.Slow(t)
	l := newTableLake(t)
	removed := 0
	l.publisher.Hook = func(point string) {
		g := l.gc(0)
		removed += g.Files
		entry, _ := sinkstate.ParseTable(l.kv.Get(l.publisher.Table.EntryKey()).Value)
		served := strings.TrimPrefix(entry.MetadataLocation(), "s3://lake/")
		if g.Error != "" || (entry.Published.Version > 0 && l.memStore[served] == nil) {
			t.Fatalf("%s: the catalog serves %s; %+v", point, served, g)
		}
	}

	for i := range 24 {
		l.publish(1)
		if i == 19 {
			l.drop("2026-10-05")
		}
		l.mustBeClean()
	}
	if removed < 30 {
		t.Errorf("removed only %d files", removed)
	}
}

func TestGCLeavesADamagedTableAlone(t *testing.T) {
	for name, damage := range map[string]func(*tableLake){
		"missing list": func(l *tableLake) { delete(l.memStore, l.file("snap-3.avro")) },
		"another writer": func(l *tableLake) {
			l.replace("v6.metadata.json", `"current-snapshot-id":6`, `"current-snapshot-id":4242424242`)
		},
	} {
		l := newTableLake(t)
		l.publish(6)
		damage(l)
		before := len(l.memStore)
		if g := l.gc(time.Minute); g.Error == "" || len(l.memStore) != before {
			t.Errorf("%s: %+v", name, g)
		}
	}
}
