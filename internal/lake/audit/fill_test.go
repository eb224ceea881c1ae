package audit

import (
	"context"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// newFilledLake returns a lake in which version 4 has added a compacted file, and version 6 has replaced that
// file and a single object.
func newFilledLake(t *testing.T, clusterVersion int) (l *tableLake, replaced string) {
	l = newTableLake(t)
	l.publisher.ClusterVersion = func() int { return clusterVersion }
	l.payload = `{"n":7}`
	l.publish(3)
	compactor{tableLake: l}.compact()
	replaced = l.compactedFiles()[0]

	l.columns = typed.NextColumns(nil, parseColumns(t, `{"name":"n","type":"long"}`), firstDay+36*hour)
	l.publish(1)
	if _, err := l.publisher.RequestFill(t.Context(), "", 0); err != nil {
		t.Fatal(err)
	}
	compactor{tableLake: l}.compact()
	if files := l.compactedFiles(); len(files) != 3 {
		t.Fatalf("the fill has left %q", files)
	}
	return l, replaced
}

func TestGCRemovesAReplacedFileWithItsLastSnapshot(t *testing.T) {
	l, replaced := newFilledLake(t, 11)
	for version := int64(7); version < 30; version++ {
		l.publish(1)
		g := l.gc(0)
		l.mustBeClean()

		keys := &lake.TableKeys{Root: strings.TrimSuffix(tableDir, "/metadata/")}
		parent, err := lake.NewTableReader(keys, l).ReadMetadata(t.Context(), version-1)
		if err != nil || g.Error != "" {
			t.Fatal(err, g)
		}
		listed := parent.Snapshots[0].ID < 6
		if kept := l.memStore[replaced] != nil; kept != listed {
			t.Fatalf("version %d: the replaced file is listed: %t, and kept: %t", version, listed, kept)
		}
	}
	if files := l.compactedFiles(); len(files) != 2 {
		t.Errorf("gc has left %q", files)
	}
}

func TestGCKeepsAReplacedFileForOlderVersions(t *testing.T) {
	for name, hold := range map[string]func(*tableLake) (minAge time.Duration){
		"the cutoff": func(*tableLake) time.Duration { return 25 * time.Minute },
		"Glue":       func(l *tableLake) time.Duration { l.pin(12); return 0 },
		"the hint":   func(l *tableLake) time.Duration { l.replace(lake.HintName, "36", "12"); return 0 },
		"a version after the hint": func(l *tableLake) time.Duration {
			l.replace(lake.HintName, "36", "3")
			return 0
		},
	} {
		l, replaced := newFilledLake(t, 11)
		l.publish(30)
		if g := l.gc(hold(l)); g.Error != "" || l.memStore[replaced] == nil {
			t.Errorf("gc has removed a file that %s needs: %+v", name, g)
		}
	}
}

func TestGCRemovesTheFilledFilesOfADroppedDay(t *testing.T) {
	l, _ := newFilledLake(t, 11)
	l.drop("2026-10-04")
	if l.gc(0); len(l.compactedFiles()) != 1 || !strings.Contains(l.compactedFiles()[0], "/2026-10-04-") {
		t.Errorf("gc has left %q", l.compactedFiles())
	}
	l.mustBeClean()
}

// manifestFileCounter counts how many manifest files of a table are read.
type manifestFileCounter struct {
	lake.Store
	reads atomic.Int64
}

func (c *manifestFileCounter) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	if strings.HasPrefix(key, tableDir+"m-") {
		c.reads.Add(1)
	}
	return c.Store.Open(ctx, key)
}

func TestGCDoesNotReadTheManifestFilesOfEverySnapshot(t *testing.T) {
	l, _ := newFilledLake(t, 11)
	l.publisher.SnapshotAge = 24 * time.Hour
	l.publish(60)
	store := &manifestFileCounter{Store: l}
	results, err := lake.GC(t.Context(), store, allQueues, lake.GCOptions{Cutoff: l.now})
	if err != nil || results[0].Files == 0 || store.reads.Load() > 10 {
		t.Errorf("gc has read %d manifest files: %+v, %v", store.reads.Load(), results, err)
	}
}

// A fill writes new files for old windows, so the time of the file decides whether it is audited.
func TestVerifyFromReadsTheFilesOfALaterFill(t *testing.T) {
	l, _ := newFilledLake(t, 11)
	from := l.now.Add(24 * time.Hour)
	filled := l.compactedFiles()[2]
	l.modified[filled] = from.Add(time.Hour)
	o := Options{From: record.MicrosOf(from)}
	if _, problems := verify(t, l, o); len(problems) > 0 {
		t.Fatal(problems)
	}

	l.memStore[filled] = l.memStore[l.compactedFiles()[1]]
	if _, problems := verify(t, l, o); len(problems) == 0 || !strings.Contains(problems[0], filled) {
		t.Errorf("with the records of another day in %s: %q", filled, problems)
	}
}

// The snapshots of an idle table stay, and so does the last append before a fill. Neither may keep a file.
func TestGCRemovesAReplacedFileOnceItsSnapshotsHaveAged(t *testing.T) {
	for name, c := range map[string]struct {
		then   func(*tableLake)
		minAge time.Duration
		kept   bool
	}{
		"within the age": {then: func(l *tableLake) { l.now = l.now.Add(-10 * time.Minute) }, kept: true},
		"within min-age": {then: func(*tableLake) {}, minAge: 10 * time.Minute, kept: true},
		"for Glue":       {then: func(l *tableLake) { l.pin(5); l.now = l.now.Add(time.Hour) }, kept: true},
		"for the hint": {
			then: func(l *tableLake) { l.replace(lake.HintName, "6", "5") }, kept: true,
		},
		"raised later": {then: func(l *tableLake) {
			l.gc(0)
			l.publisher.SnapshotAge = 100 * time.Hour
			l.publish(1)
		}},
		"idle":       {then: func(*tableLake) {}},
		"one append": {then: func(l *tableLake) { l.publish(1) }, minAge: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			l, replaced := newFilledLake(t, 12)
			l.now = l.now.Add(20 * time.Minute)
			c.then(l)
			if g := l.gc(c.minAge); g.Error != "" || (l.memStore[replaced] != nil) != c.kept {
				t.Errorf("gc has left %q: %+v", l.compactedFiles(), g)
			}
			if l.memStore[l.file("snap-5.avro")] == nil || l.memStore[l.file("fill-.text")] == nil {
				t.Error("gc has removed the last append, or the marker of the fill")
			}
			if _, problems := verify(t, l, Options{Now: l.now}); len(problems) > 0 {
				t.Error(problems)
			}
		})
	}
}

func TestGCKeepsTheFilesOfADroppedDayForTimeTravel(t *testing.T) {
	l, _ := newFilledLake(t, 12)
	l.now = l.now.Add(time.Hour)
	l.gc(0)
	l.drop("2026-10-04")

	for _, c := range []struct {
		after time.Duration
		want  bool
	}{{after: 13 * time.Minute, want: false}, {after: 2 * time.Minute, want: true}} {
		l.now = l.now.Add(c.after)
		var mu sync.Mutex
		var removes bool
		note := func(_ context.Context, key string) error {
			mu.Lock()
			defer mu.Unlock()
			removes = removes || strings.HasSuffix(key, lake.CompactedSuffix)
			return nil
		}
		_, err := lake.GC(t.Context(), l, allQueues, lake.GCOptions{Cutoff: l.now, Now: l.now, Delete: note})
		if err != nil || removes != c.want {
			t.Errorf("after another %v, gc removes a compacted file: %t, %v", c.after, removes, err)
		}
	}
}

func TestVerifyMissesAReplacedFileThatHasNotAged(t *testing.T) {
	l, replaced := newFilledLake(t, 12)
	delete(l.memStore, replaced)
	_, problems := verify(t, l, Options{Now: l.now})
	if len(problems) == 0 || !strings.Contains(problems[0], replaced) {
		t.Errorf("got %q", problems)
	}
}
