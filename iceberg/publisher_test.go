package iceberg

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/tabletest"
)

// atEachRequest runs a scenario once for each request that publishing two windows sends. fault is
// called in place of that request, and returns how many records it has added to the table.
func atEachRequest(t *testing.T, fault func(f *fixture, request func()) (added int64, err error)) {
	for n, reached := 0, true; reached; n++ {
		f := newFixture(t)
		f.addDays(2)
		f.commit("parquet", 24*time.Hour, 1)
		f.commit("parquet", 24*time.Hour, 1)
		records, seen := int64(40), 0
		reached = false
		f.intercept = func(request func()) error {
			seen++
			if seen <= n {
				request()
				return nil
			}
			f.intercept, reached = nil, true
			added, err := fault(f, request)
			records += added
			return err
		}
		_ = f.tryPublish() // may fail
		if _, err := tabletest.Check(f); err != nil {
			t.Fatalf("request %d: %v", n, err)
		}
		f.intercept = nil
		f.publish()
		f.check(records)
		if !reached && n < 12 {
			t.Errorf("only %d requests", n)
		}
	}
}

var errCrash = errors.New("crash")

func TestCrashBeforeOrAfterAnyRequestLeavesWholeVersions(t *testing.T) {
	for _, applied := range []bool{false, true} {
		atEachRequest(t, func(f *fixture, request func()) (int64, error) {
			if applied {
				request()
			}
			f.commit("parquet", time.Hour, 1) // must not get into the open intent
			return 10, errCrash
		})
	}
}

func TestStalePublisherWritesTheSameBytes(t *testing.T) {
	atEachRequest(t, func(f *fixture, request func()) (int64, error) {
		f.addDays(1)
		f.drop("2026-01-02", false)
		f.addDays(1)
		request()
		return 20 - 10, nil
	})
}

// Files that `queen lake gc` has removed must not make a stale publisher rebuild the table.
func TestStalePublisherDoesNotMissRemovedFiles(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.commit("parquet", 24*time.Hour, 1)
	f.intercept = func(request func()) error {
		if f.entry().Intent != nil { // the base has not been read yet
			f.intercept = nil
			f.addDays(2)
			f.removeFiles("v1.")
		}
		request()
		return nil
	}
	f.publish()
	f.check(40)
	if len(f.notices) > 0 || f.entry().Published.Version != 4 {
		t.Errorf("notices %q, %+v", f.notices, f.entry())
	}
}

func TestCatchUpCountsWhatCannotBeInTheTable(t *testing.T) {
	f := newFixture(t)
	for range 600 {
		f.commit("parquet", time.Minute, 1)
	}
	f.commit("jsonl", time.Minute, 2)
	f.commit("parquet", 24*time.Hour, 3) // spans two days
	f.commit("parquet", time.Minute, 0)
	f.commit("parquet", time.Minute, 1)
	for _, k := range []uint64{1, 2, 3, 400, f.k} {
		f.removeWindow(k)
	}
	f.publish()
	f.check(5960)
	if v := f.entry().Published; v.ExcludedRecords != 50 || v.MissingWindows != 5 || v.Version != 12 {
		t.Errorf("%+v", v)
	}
	f.commit("parquet", time.Minute, 1)
	f.publish()
	f.check(5970)
}

// failAfterPut makes publishing fail after the PUT of the table's file with this name.
func (f *fixture) failAfterPut(name string) {
	f.t.Helper()
	f.intercept = func(request func()) error {
		request()
		if f.objects[f.table.key("%s", name)] != nil {
			return errCrash
		}
		return nil
	}
	if err := f.tryPublish(); !errors.Is(err, errCrash) {
		f.t.Fatal(err)
	}
	f.intercept = nil
}

func TestIntentThatCannotBeRepeatedIsAbandoned(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(f *fixture)
		records int64
	}{
		"a manifest has expired": {func(f *fixture) { f.removeWindow(2) }, 20},
		"another writer": {func(f *fixture) {
			key := f.table.EntryKey()
			f.kv.Put(key, strings.Replace(string(f.kv.Get(key).Value), `"writer":1`, `"writer":2`, 1), 0)
		}, 30},
	} {
		f := newFixture(t)
		f.addDays(1)
		f.commit("parquet", time.Hour, 1)
		f.commit("parquet", time.Hour, 1)
		f.failAfterPut("snap-2.avro")
		c.change(f)
		f.publish()
		f.check(c.records)
		if v := f.entry().Published.Version; v != 3 {
			t.Errorf("%s: version %d", name, v)
		}
	}
}

func TestDropDays(t *testing.T) {
	f := newFixture(t)
	f.addDays(7)
	files := len(f.objects)
	if n := f.drop("2026-01-06", true); n != 50 || len(f.objects) != files || f.entry().DropBefore != "" {
		t.Errorf("dry run: %d records, %+v", n, f.entry())
	}
	for i, want := range []int64{50, 0} {
		if n := f.drop("2026-01-06", false); n != want {
			t.Errorf("drop %d: %d records", i, n)
		}
		f.check(20)
	}
	if n := f.drop("2026-01-02", false); n != 0 || f.entry().Published.Version != 8 {
		t.Errorf("an earlier date: %d records, %+v", n, f.entry())
	}
	if m, _, _ := parseMetadata(f.objects[f.table.MetadataKey(8)], 8); len(m.Snapshots) != 1 {
		t.Errorf("%d snapshots, some of which name dropped objects", len(m.Snapshots))
	}

	// Windows of dropped days stay out if they are published later, and if the table is rebuilt.
	f.commit("parquet", 24*time.Hour, 1)
	f.drop("2026-01-09", false)
	f.addDays(1)
	f.check(10)
	f.removeFiles("")
	f.publish()
	f.check(10)
}

func TestTableIsRebuiltIfAFileIsMissing(t *testing.T) {
	for _, file := range []string{"", "v3.", "snap-3.", "m-3-"} {
		f := newFixture(t)
		f.addDays(3)
		f.removeFiles(file)
		f.addDays(1)
		for v := range 4 {
			f.removeFiles(fmt.Sprintf("v%d.", v)) // they are broken for good
		}
		f.check(40)
		if len(f.notices) != 1 {
			t.Errorf("%s: notices %q", file, f.notices)
		}
	}
}

func TestDropFinishesARebuild(t *testing.T) {
	f := newFixture(t)
	f.addDays(3)
	f.removeFiles("m-")
	if n := f.drop("2026-01-03", false); n != 20 || f.entry().Published.Records != 10 {
		t.Errorf("%d records, %+v", n, f.entry())
	}
}

func TestForeignVersionStopsPublishing(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.objects[f.table.MetadataKey(2)] = []byte(`{"snapshots":[{"snapshot-id":2,"summary":{"operation":"replace"}}]}`)
	f.commit("parquet", time.Hour, 1)
	if err := f.tryPublish(); err == nil || !strings.Contains(err.Error(), "Queen must be the only writer") {
		t.Fatal(err)
	}
	f.removeFiles("") // as the error says
	f.publish()
	f.check(20)
}

// backup returns a function that restores the KV entries.
func (f *fixture) backup() (restore func()) {
	entry, pointer := f.kv.Get(f.table.EntryKey()), f.kv.Get(pointerKey)
	return func() {
		f.kv.Put(pointerKey, string(pointer.Value), 0)
		f.kv.Delete(f.table.EntryKey())
		if entry.Version != 0 {
			f.kv.Put(entry.Key, string(entry.Value), 0)
		}
	}
}

func TestRestoredBrokerContinuesTheTableInTheBucket(t *testing.T) {
	for _, backup := range []string{"idle", "open intent", "no entry", "late hint"} {
		t.Run(backup, func(t *testing.T) {
			f := newFixture(t)
			f.commit("parquet", 24*time.Hour, 1)
			restore := f.backup()
			f.addDays(1)
			if backup == "open intent" {
				f.commit("parquet", 24*time.Hour, 0)
				f.failAfterPut("snap-2.avro")
			}
			if backup != "no entry" {
				restore = f.backup()
			}
			f.addDays(2)
			f.drop("2026-01-02", false)
			f.commit("parquet", 24*time.Hour, 1)
			f.failAfterPut(fmt.Sprintf("snap-%d.avro", f.entry().LastVersion+1))
			if backup == "late hint" {
				f.objects[f.table.hintKey()] = []byte("1")
			}
			restore()

			if err := f.tryPublish(); err == nil || !strings.Contains(err.Error(), "queen lake resume") {
				t.Errorf("before the resume: %v", err)
			}
			f.commit("parquet", 24*time.Hour, 1) // the resume, and one more window
			f.publish()
			f.check(50)
		})
	}
}

// An operator has removed the windows that a restored broker did not know, and it writes others.
func TestTableIsRebuiltIfItsWindowsAreReplaced(t *testing.T) {
	for _, replacements := range []int{0, 2, 3} {
		f := newFixture(t)
		f.addDays(1)
		restore, clock := f.backup(), f.clock
		f.addDays(2)
		restore()
		f.removeWindow(2)
		f.removeWindow(3)
		f.k, f.clock = 1, clock
		for range replacements {
			f.commit("parquet", time.Hour, 1)
		}
		f.publish()
		f.removeFiles("v2.")
		f.removeFiles("v3.")
		f.check(int64(10 + 10*replacements))
	}
}

// The fixture fails the test if a key gets a second body.
func TestVersionNumbersAreNotReusedAfterGC(t *testing.T) {
	for _, hint := range []string{"", "1"} {
		f := newFixture(t)
		f.commit("parquet", 24*time.Hour, 1)
		restore := f.backup()
		f.addDays(6)
		for version := range 5 {
			f.removeFiles(fmt.Sprintf("v%d.", version))
		}
		f.objects[f.table.hintKey()] = []byte(hint)
		restore()
		f.setPointer() // the resume
		f.addDays(1)
		f.check(80)
	}
}

// A tenant can replace the files of its table, which the broker reads.
func TestCraftedListIsRejectedBeforeItTakesMemory(t *testing.T) {
	for name, craft := range map[string]func(*manifestFile){
		"no length":      func(m *manifestFile) { m.Length = 0 },
		"a short length": func(m *manifestFile) { m.Length = 100 },
		"another path":   func(m *manifestFile) { m.Path = "s3://lake/private" },
		"two partitions": func(m *manifestFile) { m.Partitions = append(m.Partitions, m.Partitions...) },
	} {
		f := newFixture(t)
		f.addDays(1)
		key := f.table.listKey(1)
		_ = decodeFile(listContainer(), f.objects[key], 1, func(m manifestFile) error {
			craft(&m)
			line, _ := listContainer().schema.AppendEncode(nil, &m)
			f.objects[key] = listContainer().file(1, line)
			return nil
		})
		f.commit("parquet", time.Hour, 1)
		if err := f.tryPublish(); err == nil {
			t.Errorf("%s: it was merged", name)
		}
	}

	huge := manifestFile{Partitions: make([]partitionSummary, maxRecordBytes)}
	line, _ := listContainer().schema.AppendEncode(nil, &huge)
	if decodeFile(listContainer(), listContainer().file(1, line), 1, func(manifestFile) error { return nil }) == nil {
		t.Error("a huge record was decoded")
	}
}
