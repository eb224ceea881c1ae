package ordered

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/stages"
)

func TestTasksRunInParallelAndCompleteInOrder(t *testing.T) {
	for _, workers := range []int{1, 2, 5} {
		synctest.Test(t, func(t *testing.T) {
			q := New(workers)
			var running, peak atomic.Int32
			var got, want []int
			record := func(n int) func() error { return func() error { got = append(got, n); return nil } }

			for i := range 20 {
				work := func() error {
					n := running.Add(1)
					for old := peak.Load(); n > old && !peak.CompareAndSwap(old, n); {
						old = peak.Load()
					}
					time.Sleep(time.Duration(20-i) * time.Second) // later tasks finish first
					running.Add(-1)
					return nil
				}

				if err := q.Add(work, record(i)); err != nil {
					t.Fatal(err)
				}
				want = append(want, i)
				if pending := i + 1 - len(got); pending >= MaxPending(workers) {
					t.Errorf("%d workers: %d tasks are pending, so there is no capacity for the next", workers, pending)
				}
			}

			if err := q.Wait(); err != nil || !slices.Equal(got, want) || int(peak.Load()) != workers {
				t.Errorf("%d workers: %d ran at once and completed %v: %v", workers, peak.Load(), got, err)
			}
		})
	}
}

func TestNothingIsCompletedAfterAFailure(t *testing.T) {
	failure := errors.New("failure")
	succeed := func() error { return nil }
	for name, fail := range map[string]func(q *Queue){
		"work":     func(q *Queue) { _ = q.Add(func() error { return failure }, succeed) },
		"panic":    func(q *Queue) { _ = q.Add(func() error { panic(failure) }, succeed) },
		"complete": func(q *Queue) { _ = q.Add(succeed, func() error { return failure }) },
		"abort":    func(q *Queue) { q.Abort(failure) },
	} {
		for _, workers := range []int{1, 3} {
			q := New(workers)
			fail(q)
			late := func() error { t.Errorf("%s, %d workers: a later task was completed", name, workers); return nil }
			_ = q.Add(succeed, late)
			err := q.Wait()
			if _, panicked := errors.AsType[*stages.PanicError](err); !errors.Is(err, failure) ||
				panicked != (name == "panic") {
				t.Errorf("%s, %d workers: %v", name, workers, err)
			}
		}
	}
}
