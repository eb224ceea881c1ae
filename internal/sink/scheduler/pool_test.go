package scheduler

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

// recorder starts tasks that each block on proceed. It notes the order in which the tasks begin: E
// for an established task, and n for a new task.
type recorder struct {
	pool    *Pool
	proceed chan struct{}

	mu    sync.Mutex
	order string
}

type recordedJob struct {
	*recorder
	kind string
}

func (j recordedJob) Runnable() bool    { return true }
func (j recordedJob) Established() bool { return j.kind == "E" }

func (j recordedJob) Run(context.Context) {
	j.mu.Lock()
	j.order += j.kind
	j.mu.Unlock()
	<-j.proceed
}

func newRecorder(t *testing.T, limits Limits) *recorder {
	r := &recorder{pool: NewPool(limits, func(_ string, fn func()) { fn() }), proceed: make(chan struct{})}
	r.pool.Open(t.Context())
	return r
}

func (r *recorder) start(kind string, tasks int) {
	r.mu.Lock()
	for range tasks {
		r.pool.NewTask(kind, recordedJob{recorder: r, kind: kind}, &r.mu).Start()
	}
	r.mu.Unlock()
	synctest.Wait()
}

// finish runs all tasks, and returns their order.
func (r *recorder) finish() string {
	close(r.proceed)
	r.pool.Close()
	return r.order
}

func TestEstablishedTaskDoesNotWaitForNewOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(t, Limits{Workers: 4, NewWorkers: 3})
		r.start("n", 10_000)
		r.start("E", 1)
		order := r.finish()
		if ahead := strings.Index(order, "E"); ahead != 3 || len(order) != 10_001 {
			t.Errorf("%d tasks ran, %d of them before the established one; want 10001 and 3", len(order), ahead)
		}
	})
}

func TestNewTasksGetEveryFourthStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(t, Limits{Workers: 1, NewWorkers: 1})
		r.start("n", 5)
		r.start("E", 7)
		if got, want := r.finish(), "nEEEnEEEnEnn"; got != want {
			t.Errorf("the order is %s, want %s", got, want)
		}
	})
}
