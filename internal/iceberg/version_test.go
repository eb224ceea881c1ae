package iceberg

import (
	"bytes"
	"flag"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
	"queen/internal/testutil/tabletest"
	"queen/stages/typed"
)

var update = flag.Bool("update", false, "write the golden files again")

// If this test fails, the encoding has changed: increment the constant writer. In the golden files,
// version 2 adds a column and merges two manifest files, and version 3 drops a day.
func TestVersionsMatchGoldenBytes(t *testing.T) {
	f := newFixture(t)
	f.commit("jsonl", 24*time.Hour, 1)
	f.commit("parquet", 24*time.Hour, 1)
	f.publish()
	f.addColumn("total", typed.Double, "order", "total")
	f.columns[0].Version = 0 // as an earlier build has added it
	f.commit("parquet", time.Hour, 2)
	f.windows[f.k].Stats = []typed.ColumnStats{{Min: doubleBound(0), Max: doubleBound(2.5)}}
	f.publish()
	f.drop("2026-01-03", false)
	f.check(20)

	files := 0
	for key := range f.sent {
		name := filepath.Join("testdata", "golden", path.Base(key))
		got := f.objects[key]
		if *update {
			if err := os.WriteFile(name, got, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if want, err := os.ReadFile(name); !bytes.Equal(got, want) {
			t.Errorf("%s differs (%v):\n%q", name, err, got)
		}
		files++
	}
	if all, _ := os.ReadDir(filepath.Join("testdata", "golden")); len(all) != files {
		t.Errorf("%d files were written, want %d", files, len(all))
	}
}

func TestManifestsAreMergedAndSnapshotsExpire(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t)
	for range 255 {
		f.commit("parquet", time.Hour, 1)
		f.publish()
	}
	if n := f.entry().Published.Manifests; n != 8 {
		t.Errorf("255 windows are in %d manifests", n)
	}
	f.commit("parquet", time.Hour, 1)
	f.publish()
	if v, h := f.entry().Published, f.history(); v.Manifests != 1 || len(h.snapshots) != 14 {
		t.Errorf("%+v with %d snapshots", v, len(h.snapshots))
	}
	f.check(2560)
}

func TestLargeWindowsAreSplitIntoBoundedFiles(t *testing.T) {
	f := newFixture(t)
	for _, objects := range []int{1, 15_000, 0, 3} {
		f.commit("parquet", time.Hour, objects)
	}
	f.publish()
	f.check(150_040)
	for key, data := range f.sent {
		if len(data) > maxManifestBytes+8<<10 {
			t.Errorf("%s has %d bytes", key, len(data))
		}
	}
	if v := f.entry().Published; v.Version != 2 || v.Manifests < 3 {
		t.Errorf("a large window must end its version, and fill several manifests: %+v", v)
	}
}

func TestCostPerWindowHardlyGrowsWithTheTable(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t)
	costAfter := func(windows uint64) (requests, put int) {
		for f.k < windows {
			f.commit("parquet", 5*time.Minute, 1)
		}
		f.age = 0 // expires the snapshots of catching up
		f.publish()
		f.age = time.Hour

		f.requests, f.put = 0, 0
		for range 64 {
			f.commit("parquet", 5*time.Minute, 1)
			f.publish()
		}
		return f.requests / 64, f.put / 64
	}

	requests, put := costAfter(1000)
	laterRequests, laterPut := costAfter(20_000)
	if requests > 13 || laterRequests > 13 || laterPut > put*5/4 {
		t.Errorf("per window: %d requests and %d bytes, later %d and %d", requests, put, laterRequests, laterPut)
	}
}

// The other tests, the simulation and the chaos test rely on tabletest.Check. This test shows that
// Check can fail.
func TestCheckFindsWrongTables(t *testing.T) {
	for want, damage := range map[string]func(f *fixture){
		"is not listed":  func(f *fixture) { f.objects[f.findFile("snap-3-")] = f.objects[f.findFile("snap-2-")] },
		"no such window": func(f *fixture) { f.objects[f.findFile("snap-2-")] = f.objects[f.findFile("snap-3-")] },
		"has 0 bytes":    func(f *fixture) { f.removeFiles("m-1-") },
		"snap-1-":        func(f *fixture) { f.removeFiles("snap-1-") },
		"v4.metadata":    func(f *fixture) { f.objects[f.table.hintKey()] = []byte("4") },
		"is listed twice": func(f *fixture) {
			f.windows[3] = f.windows[2]
			f.removeFiles("")
			f.publish()
		},
	} {
		f := newFixture(t)
		f.addDays(3)
		damage(f)
		if _, err := tabletest.Check(f); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// No file makes a decoder panic. If a manifest file decodes, it has exactly the expected number of
// entries.
func FuzzDecodeFile(f *testing.F) {
	names, _ := filepath.Glob(filepath.Join("testdata", "golden", "*"))
	for _, name := range names {
		file, err := os.ReadFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(file, int64(3))
		f.Add(file, int64(1))
	}
	f.Fuzz(func(t *testing.T, file []byte, n int64) {
		_, _, _ = parseMetadata(file, n)
		_ = decodeFile(listContainer(), file, n, func(m manifestFile) error { m.startsBefore(0); return nil })
		var b manifestBuffer
		if decodeFile(manifestContainer(), file, n, b.add) == nil && b.summary.files() != n {
			t.Errorf("%d entries, want %d", b.summary.files(), n)
		}
	})
}
