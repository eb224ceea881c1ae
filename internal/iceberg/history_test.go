package iceberg

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// fill adds a column and fills it. Each merge takes the given time.
func (m *fakeMerger) fill(column string, perMerge time.Duration) {
	m.t.Helper()
	m.declare(column)
	m.requestFill("")
	m.during = func() { m.now += perMerge }
	if err := m.tryCompact(); err != nil {
		m.t.Fatal(err)
	}
	m.during = nil
	m.check(m.entry().Published.Records)
}

func (f *fixture) operations() (operations []string) {
	for _, s := range f.history().snapshots {
		operations = append(operations, s.Summary.Operation)
	}
	return operations
}

func TestLastAppendStaysUntilTheNextAppendHasAged(t *testing.T) {
	for name, change := range map[string]func(*fakeMerger){
		"a fill": func(m *fakeMerger) { m.fill("total", rewriteTime) },
		"daily drops": func(m *fakeMerger) {
			m.declare("total")
			for day := 2; day <= 4; day++ {
				m.fixture.now = m.fixture.now.Add(24 * time.Hour)
				m.drop(fmt.Sprint("2026-01-0", day), false)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
			m.addDays(3)
			change(m) // the last append is 4
			m.fixture.now = m.fixture.now.Add(48 * time.Hour)
			m.commitHours(1, 1, 1)
			m.wantSnapshots(4, 5, 6, 7, 8, 9, 10)

			m.fixture.now = m.fixture.now.Add(m.age)
			m.commitHours(1)
			m.wantSnapshots(9, 10, 11)
		})
	}
}

func TestHistoryKeepsItsOldRulesBelowVersion12(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.clusterVersion = 11
	m.addDays(3)
	m.fill("total", rewriteTime)
	m.drop("2026-01-02", false)
	m.fixture.now = m.fixture.now.Add(48 * time.Hour)
	m.commitHours(1)
	m.wantSnapshots(7, 8, 9)

	entry := string(m.kv.Get(m.table.EntryKey()).Value)
	if m.findFile(fillMarkerPrefix) != "" || strings.Contains(entry, "marked") || strings.Contains(entry, "drops") {
		t.Errorf("the last release would not know all of %s and %q", entry, m.Keys())
	}
}

func TestFillSharesASnapshotAmongTheFilesOfAMinute(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.age = 1000 * time.Hour
	m.addDays(3)
	for range 9 {
		m.commitLarge(maxMergedBytes)
	}
	before := len(m.operations())

	m.fill("total", rewriteTime/5)
	if got := m.operations()[before:]; !slices.Equal(got, []string{"append", "replace", "replace", "replace"}) {
		t.Errorf("12 files have taken the snapshots %q", got)
	}
	m.wantUnfilled(map[string]int64{"total": 0})

	metadata := string(m.objects[m.table.MetadataKey(m.entry().Published.Version)])
	const want = `"added-data-files":"5","added-files-size":"45","added-records":"50"`
	if !strings.Contains(metadata, want) {
		t.Errorf("no %s in %s", want, metadata)
	}
}

func TestFillThatGivesWayPublishesItsFinishedFiles(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.addDays(5)
	m.declare("total")
	m.requestFill("")

	errGiveWay := errors.New("other work needs the memory")
	m.during = func() {
		if got := m.entry().FillProgress().Files; got != int64(len(m.batches)-1) {
			t.Errorf("during file %d, the progress is %d files", len(m.batches), got)
		}
		if len(m.batches) == 3 {
			m.intercept = func(request func()) error {
				request() // the third file reaches the bucket
				m.intercept = nil
				return errGiveWay
			}
		}
	}
	if err := m.tryCompact(); !errors.Is(err, errGiveWay) {
		t.Fatal(err)
	}
	m.check(50)
	m.wantUnfilled(map[string]int64{"total": 3})

	m.during = nil
	m.compact(50, 5)
	m.wantUnfilled(map[string]int64{"total": 0})
	var versions []string
	for _, key := range m.Keys() {
		if isCompacted(key) {
			versions = append(versions, versionOfCompacted(strings.TrimPrefix(key, m.table.compactedDir())))
		}
	}
	if !slices.Equal(versions, []string{"7", "7", "7", "8", "8", "8"}) {
		t.Errorf("the compacted files have the versions %q", versions)
	}
}

func TestCountSaysIfAFillMayReachTheLimitOfSnapshots(t *testing.T) {
	for bytes, want := range map[int64]int64{1 << 20: 0, 1 << 30: 2} {
		m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
		m.commit("parquet", time.Hour, 600)
		objects := m.windows[1].Objects
		m.windows[1].Objects = func(yield func(Object, error) bool) {
			for o, err := range objects {
				o.Bytes = bytes
				yield(o, err)
			}
		}
		m.publish()
		m.declare("total")

		if u, err := m.publisher().CountUnfilled(t.Context(), ""); err != nil || u.EarlyExpiries != want {
			t.Errorf("600 files of %d bytes: %+v, %v", bytes, u, err)
		}
	}
}

func TestSnapshotWithoutAWindowIsDatedAtItsIntent(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true, now: 9 * time.Hour}
	m.addDays(2)
	m.fill("total", 0)
	filledAt := m.clock.Add(m.now)
	m.fixture.now = filledAt.Add(time.Hour)
	m.drop("2026-01-02", false)
	m.commitHours(1) // ends before both

	snapshots := m.history().snapshots
	var got []time.Duration
	for _, s := range snapshots[len(snapshots)-3:] {
		got = append(got, time.UnixMilli(s.TimestampMs).Sub(filledAt.Time()))
	}
	want := []time.Duration{0, time.Hour + time.Millisecond, time.Hour + 2*time.Millisecond}
	if !slices.Equal(got, want) {
		t.Errorf("the fill, the drop and the append are %v after the fill's intent, want %v", got, want)
	}
}
