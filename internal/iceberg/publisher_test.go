package iceberg

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
)

// atEachRequest publishes two windows again and again, and injects a fault at another request each
// time. The function fault is called in place of that request. It returns how many records it has
// added to the table.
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
			f.commit("parquet", time.Hour, 1) // this window must not be added to the open intent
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

// A publisher is stale if another publisher has overtaken it. `queen lake gc` may then remove the
// files that the stale publisher wants to read. That must not make it rebuild the table.
func TestStalePublisherDoesNotMissRemovedFiles(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.commit("parquet", 24*time.Hour, 1)
	f.intercept = func(request func()) error {
		if f.entry().Intent != nil { // the publisher has stored its intent, but not yet read version 1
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

	var missing []*Window
	for _, k := range []uint64{1, 2, 3, 400, f.k} {
		window, _ := f.publisher().Lake.Window(t.Context(), k)
		missing = append(missing, window)
		f.removeWindow(k)
	}

	f.publish()
	f.check(5960)
	table := sinkstate.Completeness{Losses: f.entry().Excluded}
	for _, window := range missing {
		if _, found := table.FindLoss(window.MinTS, window.MinTS+1); !found {
			t.Errorf("%v lacks the missing window at %d", table.Losses, window.MinTS)
		}
	}
	if loss, found := table.FindLoss(missing[2].End, missing[3].Start); found {
		t.Errorf("the table has the windows in %v", loss)
	}
	if v := f.entry().Published; v.ExcludedRecords != 50 || v.MissingWindows != 5 || v.Version != 12 {
		t.Errorf("%+v", v)
	}

	f.commit("parquet", time.Minute, 1)
	f.publish()
	f.check(5970)
}

// After a move, the first version has no window. A gap that reached into the next window would count as
// a loss.
func TestRepeatedVersionLeavesLaterWindowsOutOfItsGap(t *testing.T) {
	f := newFixture(t)
	f.commit("parquet", time.Minute, 1)
	f.removeWindow(1)
	want := []sinkstate.Span{{To: f.clock}}
	f.failAfterPut("snap-1-")

	f.commit("parquet", time.Minute, 1)
	f.publish()
	f.check(10)
	if got := f.entry().Excluded; !slices.Equal(got, want) {
		t.Errorf("the table leaves out %v, want %v", got, want)
	}
}

// failAfterPut runs the publisher, and makes it fail right after the PUT of the file whose name
// begins with name.
func (f *fixture) failAfterPut(name string) {
	f.t.Helper()
	f.intercept = func(request func()) error {
		request()
		if f.findFile(name) != "" {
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
			f.kv.Put(key, strings.Replace(string(f.kv.Get(key).Value), `"writer":9`, `"writer":5`, 1), 0)
		}, 30},
	} {
		f := newFixture(t)
		f.addDays(1)
		f.commit("parquet", time.Hour, 1)
		f.commit("parquet", time.Hour, 1)
		f.failAfterPut("snap-2-")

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
	if h := f.history(); len(h.snapshots) < 2 {
		t.Error("the drop has expired the earlier snapshots")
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

// No owner takes a step here, as in the table of a deleted queue.
func TestFailedDropNeverPutsTheHintAheadOfTheCatalog(t *testing.T) {
	for failAt, failed := 1, true; failed; failAt++ {
		f := newFixture(t)
		f.addDays(2)

		f.requests = 0
		f.intercept = func(request func()) error {
			if f.requests == failAt {
				return errCrash
			}
			request()
			return nil
		}

		_, err := f.publisher().DropDays(t.Context(), "2026-01-02", false)
		failed = err != nil
		f.intercept = nil
		hint, _ := f.publisher().readHint(t.Context())
		if served := f.entry().Published.Version; hint > served {
			t.Errorf("request %d: the hint names version %d, but the catalog serves %d", failAt, hint, served)
		}

		f.drop("2026-01-02", false)
		f.check(10)
	}
}

func TestTableIsRebuiltIfAFileIsMissing(t *testing.T) {
	for _, file := range []string{"", "v3.", "snap-3-", "m-3-"} {
		f := newFixture(t)
		f.addDays(3)
		f.removeFiles(file)
		f.addDays(1)
		for v := range 4 {
			// The old versions stay broken, so remove them before the check.
			f.removeFiles(fmt.Sprintf("v%d.", v))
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

func TestDropLeavesARebuildToTheOwnerDuringAnErasure(t *testing.T) {
	f := newFixture(t)
	f.addDays(3)
	f.removeFiles("m-")
	p := f.publisher()
	p.Erasing = func() uint64 { return 1 }
	if _, err := p.DropDays(t.Context(), "2026-01-03", false); err == nil || f.entry().Published.K > 0 {
		t.Errorf("%v, %+v", err, f.entry())
	}

	f.publish()
	if entry := f.entry(); entry.Published.Records != 10 {
		t.Errorf("the owner has not dropped the days: %+v", entry)
	}
}

func TestForeignVersionStopsPublishing(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.objects[f.table.MetadataKey(2)] = []byte(`{"snapshots":[{"snapshot-id":2,"summary":{"operation":"replace"}}]}`)
	f.commit("parquet", time.Hour, 1)
	err := f.tryPublish()
	for _, advice := range []string{"upgrade this node", "Queen must be the only writer"} {
		if err == nil || !strings.Contains(err.Error(), advice) {
			t.Fatal(err)
		}
	}
	f.removeFiles("") // follow the advice in the error
	f.publish()
	f.check(20)
}

// backup saves the table's KV entry and the commit pointer, and returns a function that restores
// them.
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
				f.failAfterPut("snap-2-")
			}
			if backup != "no entry" {
				restore = f.backup()
			}

			f.addDays(2)
			f.drop("2026-01-02", false)
			f.commit("parquet", 24*time.Hour, 1)
			f.failAfterPut(fmt.Sprintf("snap-%d-", f.entry().LastVersion+1))
			if backup == "late hint" {
				f.objects[f.table.HintKey()] = []byte("1")
			}
			restore()

			if err := f.tryPublish(); err == nil || !strings.Contains(err.Error(), "queen lake resume") {
				t.Errorf("before the resume: %v", err)
			}
			f.commit("parquet", 24*time.Hour, 1) // stands for `queen lake resume` and one more window
			f.publish()
			f.check(50)
		})
	}
}

// The broker is restored from a backup, and an operator removes the windows that are newer than the
// backup. The broker then writes different windows with the same numbers.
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

// A reused version number would send a second body to the same key, and the fixture would then fail
// the test.
func TestVersionNumbersAreNotReusedAfterGC(t *testing.T) {
	for _, hint := range []string{"", "1"} {
		f := newFixture(t)
		f.commit("parquet", 24*time.Hour, 1)
		restore := f.backup()
		f.addDays(6)
		for version := range 5 {
			f.removeFiles(fmt.Sprintf("v%d.", version))
		}
		f.objects[f.table.HintKey()] = []byte(hint)
		restore()
		f.setPointer() // stands for `queen lake resume`
		f.addDays(1)
		f.check(80)
	}
}

// A tenant can replace the files of its table with crafted files, and the broker then reads them.
func TestCraftedListIsRejectedBeforeItTakesMemory(t *testing.T) {
	for name, craft := range map[string]func(*manifestFile){
		"no length":      func(m *manifestFile) { m.Length = 0 },
		"a short length": func(m *manifestFile) { m.Length = 100 },
		"another path":   func(m *manifestFile) { m.Path = "s3://lake/private" },
		"two partitions": func(m *manifestFile) { m.Partitions = append(m.Partitions, m.Partitions...) },
	} {
		f := newFixture(t)
		f.addDays(1)

		key := f.findFile("snap-1-")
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

func TestRestoredBrokerKnowsWhereRecordsMayBeLeftOut(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	backup := f.kv.Get(f.table.EntryKey())
	want := []sinkstate.Span{{From: f.clock, To: f.clock.Add(time.Hour)}}
	f.commit("jsonl", time.Hour, 1)
	f.publish()
	f.kv.Put(backup.Key, string(backup.Value), 0)
	f.publish()
	if got := f.entry().Excluded; !slices.Equal(got, want) {
		t.Errorf("the excluded spans are %v, want %v", got, want)
	}
}

// A rebuild fails at each request in turn. The missing objects then return, which must not change the
// bytes of a version that has an intent. A failed request must not make an object count as missing.
func TestIntentPinsTheMissingObjects(t *testing.T) {
	for failAt, failed := 1, true; failed; failAt++ {
		f := newFixture(t)
		f.commit("jsonl", time.Minute, 1)
		f.commit("parquet", time.Minute, 3)
		f.commit("parquet", time.Minute, 3)
		f.publish()

		f.deleted = map[string]bool{}
		for o, err := range f.windows[3].Objects {
			if err != nil {
				t.Fatal(err)
			}
			f.deleted[o.Key] = o.Partition != "p/é 0"
		}
		f.removeFiles("v1.")
		f.commit("parquet", time.Minute, 1)

		f.requests = 0
		f.intercept = func(request func()) error {
			if f.requests == failAt {
				return errCrash
			}
			request()
			return nil
		}
		failed = f.tryPublish() != nil
		f.intercept = nil

		var missing int64
		if e := f.entry(); e.ResetAfter > 0 && (e.Intent != nil || e.Published.K > 0) {
			missing = 20
		}
		f.deleted = nil
		f.publish()

		e := f.entry()
		loss, found := sinkstate.Completeness{Losses: e.Excluded}.FindLoss(f.windows[2].Start, f.clock)
		isReported := found && loss.From == f.windows[3].MinTS && loss.To == f.windows[3].End
		if v := e.Published; v.Records != 70-missing || v.ExcludedRecords != 10+missing || isReported != (missing > 0) {
			t.Errorf("request %d: %d records are missing, and the entry is %+v", failAt, missing, e)
		}
	}
}
