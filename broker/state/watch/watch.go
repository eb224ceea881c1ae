// Package watch wakes exactly the long polls that a change concerns. The package is local to a node
// and never affects the replicated state.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package watch

import (
	"container/list"
	"sync"
	"sync/atomic"

	"queen/stages/record"
)

// Key names something that a request can wait for. Empty fields are not wildcards: a key only
// matches an equal key.
type Key struct {
	Tenant                  record.TenantID
	Queue, Group, Partition string
}

// Registry holds the waiters. The zero value is ready to use.
type Registry struct {
	count atomic.Int64 // number of waiters; while it is 0, notify skips the lock

	mu    sync.Mutex
	lists map[Key]*list.List // of *Waiter, least recently woken first
}

// Waiter is one waiting request. To miss no change, create the Waiter first, then read the state,
// then wait for C.
type Waiter struct {
	C <-chan struct{}

	signal   chan struct{}
	registry *Registry
	keys     []Key
	elements []*list.Element // one per key
}

// Watch returns a Waiter that is woken by notifications for any of the keys, until Stop is called.
func (r *Registry) Watch(keys ...Key) *Waiter {
	w := &Waiter{signal: make(chan struct{}, 1), registry: r, keys: keys}
	w.C = w.signal

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lists == nil {
		r.lists = make(map[Key]*list.List)
	}
	for _, key := range keys {
		if r.lists[key] == nil {
			r.lists[key] = list.New()
		}
		w.elements = append(w.elements, r.lists[key].PushBack(w))
	}
	r.count.Add(1)
	return w
}

// Stop unregisters the waiter. It must be called exactly once.
func (w *Waiter) Stop() {
	r := w.registry
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, key := range w.keys {
		r.lists[key].Remove(w.elements[i])
		if r.lists[key].Len() == 0 {
			delete(r.lists, key)
		}
	}
	r.count.Add(-1)
}

func (w *Waiter) wake() {
	select {
	case w.signal <- struct{}{}:
	default:
	}
}

// NotifyAll wakes every waiter of a key.
func (r *Registry) NotifyAll(key Key) {
	r.notify(key, func(waiters *list.List) {
		for e := waiters.Front(); e != nil; e = e.Next() {
			e.Value.(*Waiter).wake()
		}
	})
}

// NotifyOne wakes one waiter of a key; successive calls wake the waiters in turn. If the woken
// request may have left work for others, it must wake the next waiter by calling Stop and then
// NotifyOne.
func (r *Registry) NotifyOne(key Key) {
	r.notify(key, func(waiters *list.List) {
		waiters.Front().Value.(*Waiter).wake()
		waiters.MoveToBack(waiters.Front())
	})
}

func (r *Registry) notify(key Key, wake func(*list.List)) {
	if r.count.Load() == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if waiters := r.lists[key]; waiters != nil {
		wake(waiters)
	}
}
