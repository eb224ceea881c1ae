// Package scheduler runs the queues of a sink on a bounded number of goroutines. Each queue is a
// Task. Only a running task has a goroutine, so thousands of idle tasks cost little.
package scheduler

import (
	"context"
	"sync"
)

// maxOvertakes is how many established tasks may start ahead of a waiting new task (see Pool).
const maxOvertakes = 3

// Limits are the sizes of a Pool.
type Limits struct {
	Workers    int // tasks that run at once
	NewWorkers int // how many of the Workers may run new tasks; at least 1
}

// Pool runs tasks on workers that start on demand. It is safe for concurrent use.
//
// Thousands of queues can appear at once. In a single line, a queue that is already being mirrored
// would wait for all the new queues. So there are two FIFO lines: one for established tasks, whose
// queues are already being mirrored, and one for new tasks.
//
//   - New tasks leave some workers free, so an established task usually starts at once.
//   - Established tasks go first, but every fourth start goes to a new task, if NewWorkers allows.
type Pool struct {
	limits  Limits
	protect func(name string, fn func())
	group   sync.WaitGroup

	mu               sync.Mutex
	ctx              context.Context
	open             bool
	workers          int
	newWorkers       int
	establishedTasks []*Task
	newTasks         []*Task
	overtakes        int // established tasks that have started ahead of a new task that could have started
}

// NewPool returns a pool that is not open yet. The pool runs every job and timer through protect,
// which must call fn and handle its panics.
func NewPool(limits Limits, protect func(name string, fn func())) *Pool {
	return &Pool{limits: limits, protect: protect}
}

// Open lets tasks start. Their jobs run with ctx.
func (p *Pool) Open(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ctx = ctx
	p.open = true
}

// Close stops tasks from starting, and waits for the running and the queued tasks.
func (p *Pool) Close() {
	p.mu.Lock()
	p.open = false
	p.mu.Unlock()
	p.group.Wait()
}

// Workers returns the number of running tasks.
func (p *Pool) Workers() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.workers
}

// Queued returns the number of tasks that are waiting for a worker.
func (p *Pool) Queued() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queuedLocked()
}

func (p *Pool) queuedLocked() int { return len(p.establishedTasks) + len(p.newTasks) }

// submit runs or queues a task. It returns false if the pool is not open.
func (p *Pool) submit(task *Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.open {
		return false
	}
	p.enqueueLocked(task)
	p.dispatchLocked()
	return true
}

// requeue puts a running task at the end of its line, if other tasks are waiting.
func (p *Pool) requeue(task *Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queuedLocked() == 0 || !p.open {
		return false
	}
	p.enqueueLocked(task) // the task's worker starts the next task when the job returns
	return true
}

func (p *Pool) enqueueLocked(task *Task) {
	if task.job.Established() {
		p.establishedTasks = append(p.establishedTasks, task)
	} else {
		p.newTasks = append(p.newTasks, task)
	}
}

// dispatchLocked starts queued tasks for as long as the limits allow.
func (p *Pool) dispatchLocked() {
	for p.workers < p.limits.Workers {
		task, isNew := p.dequeueLocked()
		if task == nil {
			return
		}

		p.countLocked(isNew, 1)
		ctx := p.ctx
		p.group.Go(func() {
			p.protect("queue "+task.name, func() { task.job.Run(ctx) })
			p.mu.Lock()
			defer p.mu.Unlock()
			p.countLocked(isNew, -1)
			p.dispatchLocked()
		})
	}
}

// dequeueLocked returns the task that gets a free worker, or nil.
func (p *Pool) dequeueLocked() (task *Task, isNew bool) {
	newMayStart := len(p.newTasks) > 0 && p.newWorkers < p.limits.NewWorkers
	switch {
	case newMayStart && (len(p.establishedTasks) == 0 || p.overtakes == maxOvertakes):
		p.overtakes = 0
		return shift(&p.newTasks), true
	case len(p.establishedTasks) == 0:
		return nil, false
	case newMayStart:
		p.overtakes++
	}
	return shift(&p.establishedTasks), false
}

func (p *Pool) countLocked(isNew bool, workers int) {
	p.workers += workers
	if isNew {
		p.newWorkers += workers
	}
}

// shift removes and returns the first task of a line.
func shift(line *[]*Task) *Task {
	task := (*line)[0]
	*line = (*line)[1:]
	return task
}
