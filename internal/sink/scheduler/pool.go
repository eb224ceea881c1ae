// Package scheduler runs the queues of a sink on a bounded number of goroutines. Each queue is a
// Task. Only a running task has a goroutine, so thousands of idle or sleeping ones cost little.
package scheduler

import (
	"context"
	"sync"
)

// Pool runs tasks in FIFO order. Workers start on demand and exit when no task is queued. It is
// safe for concurrent use.
type Pool struct {
	maxWorkers int
	protect    func(name string, fn func())
	group      sync.WaitGroup

	mu      sync.Mutex
	ctx     context.Context // nil unless the pool is open
	workers int
	queue   []*Task
}

// NewPool returns a pool that is not open yet. Jobs and timers run inside protect, which must call
// fn and handle its panics.
func NewPool(maxWorkers int, protect func(name string, fn func())) *Pool {
	return &Pool{maxWorkers: maxWorkers, protect: protect}
}

// Open lets tasks start. Their jobs run with ctx.
func (p *Pool) Open(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ctx = ctx
}

// Close stops tasks from starting, and waits for those that are running or queued.
func (p *Pool) Close() {
	p.mu.Lock()
	p.ctx = nil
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
	return len(p.queue)
}

// submit runs or queues a task. It returns false if the pool is not open.
func (p *Pool) submit(task *Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	ctx := p.ctx
	if ctx == nil {
		return false
	}
	if p.workers == p.maxWorkers {
		p.queue = append(p.queue, task)
		return true
	}
	p.workers++
	p.group.Go(func() {
		for t := task; t != nil; t = p.dequeue() {
			p.protect("queue "+t.name, func() { t.job.Run(ctx) })
		}
	})
	return true
}

// requeue puts a running task at the end of the queue, if other tasks are waiting.
func (p *Pool) requeue(task *Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 || p.ctx == nil {
		return false
	}
	p.queue = append(p.queue, task)
	return true
}

// dequeue returns the next task. If it returns nil, the calling worker must exit.
func (p *Pool) dequeue() *Task {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 {
		p.workers--
		return nil
	}
	task := p.queue[0]
	p.queue = p.queue[1:]
	return task
}
