package commit_test

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// twoAppends is a log in which every range of time has two appends of 1,000 bytes together.
type twoAppends struct{ sinkapi.Log }

func (twoAppends) Headers(
	context.Context, record.QueueID, record.Micros, record.Micros,
) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		_ = yield(record.Header{Weight: 400}, nil) && yield(record.Header{Weight: 600}, nil)
	}
}

func TestPipelinesShareABudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := stages.NewBudget(3000, nil)
		newReservation := func() *commit.BudgetReservation {
			lease := commit.NewLease(&commit.Store{Log: twoAppends{}, Now: time.Now}, commit.NewKeys("sink", "q"), "1")
			size := func(w stages.Window, _ []typed.LakeColumn, listings int64) int64 {
				return w.Weight + listings*commit.ListingBytes(w.Appends, w.Appends)
			}
			return commit.NewReservation(commit.NewLedger(lease, sinkapi.QueueInfo{}, nil), budget.NewAccount(), size)
		}
		acquire := func(r *commit.BudgetReservation, w stages.Window) {
			if err := r.Acquire(t.Context(), w, nil); err != nil {
				t.Error(err)
			}
		}
		expectUsed := func(want int64, when string) {
			t.Helper()
			synctest.Wait()
			if got := budget.Used(); got != want {
				t.Errorf("%s, %d bytes are held, want %d", when, got, want)
			}
		}

		first := newReservation()
		second := newReservation()

		acquire(first, stages.Window{K: 1, Reason: stages.Redo})
		expectUsed(1200, "for a redo, whose size is read from the log")
		if first.AcquireAhead(stages.Window{K: 2, Weight: 1500, Appends: 2}, nil) {
			t.Error("a window is encoded ahead without room for its second listing")
		}
		if !first.AcquireAhead(stages.Window{K: 2, Weight: 1000, Appends: 2}, nil) {
			t.Error("a window that fits is not encoded ahead")
		}

		go acquire(second, stages.Window{K: 1, Weight: 1000, Appends: 1})
		expectUsed(2600, "while the second pipeline waits")
		first.Release(1)
		first.Release(1)
		expectUsed(2500, "after a commit")

		first.Keep(2, 5000, 2)
		first.Keep(2, 300, 0)
		first.Release(2)
		expectUsed(1400, "after a window has passed on a part of its memory")
		if first.Held(0) != 300 || first.Held(2) != 0 {
			t.Errorf("the numbers 0 and 2 hold %d and %d bytes, want 300 and 0", first.Held(0), first.Held(2))
		}

		first.Close()
		second.Close()
		expectUsed(0, "after both pipelines have failed")
	})
}
