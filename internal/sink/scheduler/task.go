package scheduler

import (
	"context"
	"math"
	"sync"
	"time"
)

// Forever is a sleep that only Start ends.
const Forever = time.Duration(math.MaxInt64)

// Job is the work of a task.
type Job interface {
	// Run is called on a worker. Its last action must be Idle, Sleep or a successful Yield.
	Run(ctx context.Context)
	// Runnable reports whether the task may start. It is called with the task's lock held.
	Runnable() bool
	// Established reports whether the task goes before new tasks (see Pool). It is called with the
	// locks of the task and the pool held.
	Established() bool
}

type state uint8

const (
	idle   state = iota
	active       // running, or queued for a worker
	sleeping
	removed
)

// Task is the scheduling state of one job:
//
//	idle           -> active    Wake or Start
//	sleeping       -> active    Start or the timer
//	active         -> idle      Idle
//	active         -> sleeping  Sleep
//	idle, sleeping -> removed   Remove
//
// Every method requires the lock that was given to NewTask. That is the job's own lock, so the job
// can check its state and go idle atomically, and no wakeup is lost.
type Task struct {
	pool *Pool
	name string
	job  Job
	lock sync.Locker

	state    state
	notified bool
	timer    *time.Timer
}

// NewTask returns an idle task for the named queue.
func (p *Pool) NewTask(name string, job Job, lock sync.Locker) *Task {
	return &Task{pool: p, name: name, job: job, lock: lock}
}

// Start activates an idle or sleeping task, if its job is runnable and the pool is open.
func (t *Task) Start() {
	if (t.state == idle || t.state == sleeping) && t.job.Runnable() && t.pool.submit(t) {
		t.StopTimer()
		t.state = active
	}
}

// Wake calls Notify, and starts the task if it is idle. A sleeping task keeps sleeping.
func (t *Task) Wake() {
	t.Notify()
	if t.state == idle {
		t.Start()
	}
}

// Notify records that there is new work.
func (t *Task) Notify() { t.notified = true }

// Begin is called by the job before it checks for work.
func (t *Task) Begin() {
	t.state = active
	t.notified = false
}

// Notified reports whether there is new work since Begin.
func (t *Task) Notified() bool { return t.notified }

// Idle is called by the job when it has no work.
func (t *Task) Idle() { t.state = idle }

// Sleep schedules the next run of the job after d, which may be Forever. The job itself calls
// Sleep.
func (t *Task) Sleep(d time.Duration) {
	t.state = sleeping
	if d == Forever {
		return
	}

	var timer *time.Timer
	timer = time.AfterFunc(d, func() {
		t.pool.protect("queue "+t.name, func() {
			t.lock.Lock()
			defer t.lock.Unlock()
			if t.timer == timer { // otherwise the timer was stopped after firing
				t.Start()
			}
		})
	})
	t.timer = timer
}

// StopTimer turns a sleep into Sleep(Forever).
func (t *Task) StopTimer() {
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}

// ShouldYield reports whether other tasks are waiting for a worker.
func (t *Task) ShouldYield() bool { return t.pool.Queued() > 0 }

// Yield queues the task behind the waiting tasks. If no task is waiting, Yield returns false and
// the job keeps its worker.
func (t *Task) Yield() bool { return t.pool.requeue(t) }

// Remove ends a task that is not active. The task never runs again.
func (t *Task) Remove() {
	t.StopTimer()
	t.state = removed
}

// Active reports whether the task is running or queued.
func (t *Task) Active() bool { return t.state == active }

// Parked reports whether the task sleeps without a timer.
func (t *Task) Parked() bool { return t.state == sleeping && t.timer == nil }
