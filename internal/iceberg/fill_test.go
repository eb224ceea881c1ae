package iceberg

import (
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
	"queen/stages/typed"
)

// declare adds a column to the queue, and commits and publishes a window without records that has it.
func (m *fakeMerger) declare(name string) {
	m.declared = append(m.declared, typed.Column{Name: name, Type: typed.Long, Path: []string{name}})
	m.addColumn(name, typed.Long, name)
	m.commit("parquet", time.Second, 0)
	m.publish()
}

func (m *fakeMerger) requestFill(from string) {
	m.t.Helper()
	if _, err := m.publisher().RequestFill(m.t.Context(), from, 0); err != nil {
		m.t.Fatal(err)
	}
}

// wantUnfilled checks how many files lack each column.
func (m *fakeMerger) wantUnfilled(want map[string]int64) {
	m.t.Helper()
	got, err := m.publisher().CountUnfilled(m.t.Context(), "")
	if err != nil || !reflect.DeepEqual(got.Columns, want) {
		m.t.Fatalf("the files without each column are %+v, want %v; %v", got, want, err)
	}
}

func (m *fakeMerger) wantFill(state sinkstate.FillState, files, total, skipped int64) {
	m.t.Helper()
	got := m.entry().Fill
	if got.State != state || got.Files != files || got.TotalFiles != total || got.SkippedFiles != skipped {
		m.t.Fatalf("the fill is %+v", got)
	}
}

// commitLarge commits and publishes a window of one hour, with one object of the given size.
func (f *fixture) commitLarge(bytes int64) {
	f.commit("parquet", time.Hour, 1)
	w := f.windows[f.k]
	for o, err := range w.Objects {
		if err != nil {
			f.t.Fatal(err)
		}
		o.Bytes = bytes
		w.Objects = func(yield func(Object, error) bool) { yield(o, nil) }
		f.objects[f.manifestKey(f.k)], _ = json.Marshal(map[string]any{
			"format": "parquet", "records": w.Records, "minTs": w.MinTS, "maxTs": w.MaxTS, "objects": []Object{o},
		})
	}
	f.publish()
}

func TestFillReplacesObjectsOfAnySizeAndCompactedFiles(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	m.commitLarge(maxMergedBytes + 1)
	m.commitLarge(MaxSmallBytes + 1)
	m.commitHours(1)
	m.compact(60, 5)

	m.declare("total")
	m.wantUnfilled(map[string]int64{"total": 5})
	m.requestFill("")
	m.compact(60, 4) // only today's last two objects share a file
	m.wantFill(sinkstate.FillDone, 5, 5, 0)

	m.declare("tax")
	m.wantUnfilled(map[string]int64{"total": 0, "tax": 4})
	m.requestFill("")
	m.compact(60, 4) // the check of the table also finds a list of originals that names a compacted file
	m.wantUnfilled(map[string]int64{"total": 0, "tax": 0})

	version := m.entry().Published.Version
	m.requestFill("")
	m.compact(60, 4)
	m.wantFill(sinkstate.FillDone, 0, 0, 0)
	if got := m.entry().Published.Version; got != version {
		t.Errorf("a second fill has published version %d", got)
	}
}

func TestFillWaitsForAWindowWithTheColumn(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.commitHours(1)
	m.declared = []typed.Column{{Name: "total", Type: typed.Long, Path: []string{"total"}}}
	m.wantUnfilled(map[string]int64{"total": 1})
	m.requestFill("")
	if err := m.tryCompact(); !errors.Is(err, ErrNeedsWindow) {
		t.Fatal(err)
	}

	m.commitHours(1) // had its intent before the column was added
	m.declared = nil
	m.declare("total")
	m.compact(20, 1)
	m.wantFill(sinkstate.FillDone, 2, 2, 0)
}

func TestRebuildRepeatsTheFillsThatWereDone(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.addDays(4)
	m.declare("total")
	for _, from := range []string{"2026-01-03", "2026-01-04"} {
		m.requestFill(from)
		m.compact(40, 4)
	}
	m.requestFill("")
	if _, err := m.publisher().CancelFill(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.compact(40, 4)
	m.wantUnfilled(map[string]int64{"total": 2})

	m.removeFiles("v")
	m.declare("tax")
	m.compact(40, 4)
	m.wantFill(sinkstate.FillDone, 2, 2, 0)
	m.wantUnfilled(map[string]int64{"total": 2, "tax": 2})
}

func TestRequestsDuringAFill(t *testing.T) {
	for name, c := range map[string]struct {
		request  func(m *fakeMerger)
		merges   int
		unfilled map[string]int64
	}{
		"the same":    {func(m *fakeMerger) { m.requestFill("2026-01-02") }, 2, map[string]int64{"total": 1}},
		"a later day": {func(m *fakeMerger) { m.requestFill("2026-01-03") }, 2, map[string]int64{"total": 1}},
		"all days":    {func(m *fakeMerger) { m.requestFill("") }, 4, map[string]int64{"total": 0}},
		"a drop":      {func(m *fakeMerger) { m.drop("2026-01-03", false) }, 2, map[string]int64{"total": 0}},
		"a cancel": {
			func(m *fakeMerger) { _, _ = m.publisher().CancelFill(t.Context()) }, 1, map[string]int64{"total": 3},
		},
		"another column": {
			func(m *fakeMerger) { m.declare("tax"); m.requestFill("2026-01-03") },
			3, map[string]int64{"total": 1, "tax": 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
			m.addDays(3)
			m.declare("total")
			m.requestFill("2026-01-02")
			m.during = func() {
				m.during = nil
				c.request(m)
			}
			if err := m.tryCompact(); err != nil || len(m.batches) != c.merges || m.entry().Fill.Running() {
				t.Errorf("%d merges, %+v, %v", len(m.batches), m.entry().Fill, err)
			}
			m.wantUnfilled(c.unfilled)
			m.check(m.entry().Published.Records)
		})
	}
}

func TestFillListsTheFirstFilesThatItSkips(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), damaged: "/w-3-"}
	m.commitHours(12, 12)
	m.commit("parquet", time.Hour, 40)
	m.commitHours(1)
	m.compact(430, 42)
	for key := range m.objects {
		if strings.HasPrefix(key, m.table.compactedDir()) && strings.HasSuffix(key, ".json") {
			defer func(text []byte) { m.objects[key] = text; m.check(430) }(m.objects[key])
			delete(m.objects, key)
		}
	}

	m.declare("total")
	m.requestFill("")
	if err := m.tryCompact(); err != nil {
		t.Fatal(err)
	}
	m.wantFill(sinkstate.FillDone, 1, 42, 41)
	skipped := m.entry().Fill.Skipped
	if len(skipped) != sinkstate.MaxSkippedFiles || skipped[0].Reason != "its JSON file is not in the bucket" {
		t.Errorf("skipped %+v", skipped)
	}
}

func TestFillSurvivesACrashAtAnyRequest(t *testing.T) {
	for crashAt, crashed := 1, true; crashed; crashAt++ {
		m := &fakeMerger{fixture: newFixture(t)}
		m.commitHours(12, 12, 1)
		m.compact(30, 2)
		m.declare("total")
		m.requestFill("")

		m.requests = 0
		m.intercept = func(request func()) error {
			request()
			if m.requests == crashAt {
				return errCrash
			}
			return nil
		}
		crashed = errors.Is(m.tryCompact(), errCrash)
		m.intercept = nil
		if _, err := tabletest.Check(m); err != nil {
			t.Fatalf("after a crash at request %d: %v", crashAt, err)
		}

		m.compact(30, 2)
		m.wantFill(sinkstate.FillDone, 2, 2, 0)
		m.wantUnfilled(map[string]int64{"total": 0})
	}
}

func TestRebuildRepeatsAFillThatOnlyTheBucketKnows(t *testing.T) {
	for name, c := range map[string]struct {
		filledAt  int // the cluster version
		continues bool
	}{
		"the new cluster has seen the table":   {filledAt: 12, continues: true},
		"the repair comes first":               {filledAt: 12},
		"the fill was done before the upgrade": {filledAt: 11, continues: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
			loseEntry := m.backup()
			m.clusterVersion = c.filledAt
			m.addDays(3)
			m.declare("total")
			m.requestFill("2026-01-02")
			m.compact(30, 3)
			m.clusterVersion = 12
			m.publish()

			loseEntry()
			m.setPointer()
			if c.continues {
				m.compact(30, 3)
			}
			maps.DeleteFunc(m.objects, func(key string, _ []byte) bool {
				return strings.HasSuffix(key, ".metadata.json")
			})
			m.declare("tax")
			m.compact(30, 3)
			m.wantUnfilled(map[string]int64{"total": 1, "tax": 1})
		})
	}
}

func TestRequestMakesAFillThatIsCountingCountAgain(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.addDays(2)
	m.declare("total")
	m.requestFill("")

	p := m.publisher()
	before := p.Columns()
	p.Columns = func() typed.Options {
		tax := typed.Column{Name: "tax", Type: typed.Long, Path: []string{"tax"}}
		m.declared = append(slices.Clip(before.Columns), tax)
		m.requestFill("")
		return before
	}
	if _, err := p.Compact(t.Context(), m.options()); err != nil {
		t.Fatal(err)
	}
	if err := m.tryCompact(); !errors.Is(err, ErrNeedsWindow) {
		t.Errorf("the fill has not waited for the new column: %+v, %v", m.entry().Fill, err)
	}
}
