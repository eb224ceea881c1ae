package iceberg

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// dropColumn drops a column, and publishes a window without records that lacks it.
func (m *fakeMerger) dropColumn(name string) {
	i := slices.IndexFunc(m.declared, func(c typed.Column) bool { return c.Name == name })
	m.dropped = append(m.dropped, m.declared[i])
	m.declared = slices.Delete(m.declared, i, i+1)

	next := typed.Schema{Columns: m.columns, LastID: m.lastID}.Next(m.publisher().Columns(), m.clock)
	m.columns, m.lastID = next.Columns, next.LastID
	m.commit("parquet", time.Second, 0)
	m.publish()
}

func (m *fakeMerger) wantCounts(unfilled int, want sinkstate.FileCounts) {
	m.t.Helper()
	if got := m.entry(); got.ReportedUnfilled(m.fixture.now) != unfilled || !maps.Equal(got.FileCounts, want) {
		m.t.Fatalf("%d columns are unfilled, with the counts %v; want %d and %v",
			got.Unfilled, got.FileCounts, unfilled, want)
	}
}

func newFillFixture(t *testing.T) *fakeMerger {
	m := &fakeMerger{fixture: newFixture(t), onlyFills: true}
	m.clusterVersion = 12
	m.addDays(2)
	m.declare("total")
	m.commitHours(1)
	return m
}

func TestEntryCountsTheColumnsThatNeedAFill(t *testing.T) {
	m := newFillFixture(t)
	m.wantCounts(1, sinkstate.FileCounts{5: 2, 6: 1})

	m.requestFill("")
	m.wantCounts(0, sinkstate.FileCounts{5: 2, 6: 1})
	if m.entry().ReportedUnfilled(m.fixture.now.Add(sinkstate.FillGrace)) != 1 {
		t.Error("a fill that makes no progress hides the column for ever")
	}
	if _, err := m.publisher().CancelFill(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.wantCounts(1, sinkstate.FileCounts{5: 2, 6: 1})

	m.requestFill("")
	m.compact(30, 3)
	m.wantCounts(0, sinkstate.FileCounts{6: 3})

	// No window has this column yet.
	m.declared = append(m.declared, typed.Column{Name: "tax", Type: typed.Long, Path: []string{"tax"}})
	m.publish()
	m.wantCounts(1, sinkstate.FileCounts{6: 3})
	if _, err := m.publisher().AcknowledgeNulls(t.Context(), []string{"tax"}); err != nil {
		t.Fatal(err)
	}
	m.wantCounts(0, sinkstate.FileCounts{6: 3})

	// An acknowledgement does not pass to the next column of that name.
	m.declared[1].Type = typed.Double
	m.publish()
	m.wantCounts(1, sinkstate.FileCounts{6: 3})
}

func TestOwnerCountsTheFilesOfAnEarlierBuild(t *testing.T) {
	m := newFillFixture(t)
	m.clusterVersion = 11 // nothing wakes an idle table when the version rises
	entry := m.entry()
	entry.FileCounts, entry.Unfilled = nil, 0
	value, _ := sinkapi.MarshalEntry(entry)
	m.kv.Put(m.table.EntryKey(), string(value), 0)

	m.commitHours(1)
	m.wantCounts(1, sinkstate.FileCounts{5: 2, 6: 2})
}

func TestDelayedFillWaitsUnlessItIsRequestedAgain(t *testing.T) {
	m := newFillFixture(t)
	if _, err := m.publisher().RequestFill(t.Context(), "", time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := m.tryCompact(); !errors.Is(err, ErrDelayed) {
		t.Fatalf("%+v, %v", m.entry().Fill, err)
	}

	m.requestFill("")
	m.compact(30, 3)
	m.wantFill(sinkstate.FillDone, 2, 2, 0)
}

func TestFillIgnoresAColumnThatIsDroppedMeanwhile(t *testing.T) {
	m := newFillFixture(t)
	m.declare("tax")
	m.requestFill("")
	if _, err := m.publisher().Compact(t.Context(), m.options()); err != nil { // only counts the files
		t.Fatal(err)
	}

	m.dropColumn("tax")
	m.commitHours(1)
	m.compact(40, 4)
	m.wantFill(sinkstate.FillDone, 2, 3, 0)
	m.wantCounts(0, sinkstate.FileCounts{6: 4})

	h := m.history()
	if got := slices.Sorted(maps.Keys(h.schemas)); h.schema.highestID() != 8 || got[len(got)-1] != 3 {
		t.Errorf("the highest id is %d, and the schemas are %v", h.schema.highestID(), got)
	}
}
