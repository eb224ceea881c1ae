package placement

import (
	"cmp"
	"slices"
	"time"
)

// Waits before a claim.
const (
	perQueue = 50 * time.Millisecond   // for each queue that this node runs
	longest  = 1500 * time.Millisecond // the limit for these and the jitter together
)

// Intervals between two looks at a lease row. With perRow, ten thousand rows cost no more than a
// few.
const (
	shortestLook = 500 * time.Millisecond
	perRow       = 2 * time.Millisecond
	// at a row that should have expired by this node's clock: that of the log may be behind
	overdueLook = 100 * time.Millisecond
)

// period is the interval between two looks at a lease row that is not expected to change. It is
// short enough to see each row between its last refresh and its expiry, which tells a released
// lease from an expired one.
func (b *Planner) period() time.Duration {
	return min(b.o.TTL/3, max(shortestLook, time.Duration(len(b.rows))*perRow))
}

// Due returns the queues whose lease rows have to be looked at now, sorted: each one after a
// period, and before that those that may have expired and the one that was given back. If any is
// due, rows that are due soon come along, because rows are read together.
func (b *Planner) Due(now Moment) []string {
	var due, soon []string
	period := b.period()
	for name, w := range b.rows {
		switch {
		case now >= w.due(period) || b.giving.queue == name:
			due = append(due, name)
		case now >= w.looked+period/2:
			soon = append(soon, name)
		}
	}
	if len(due) > 0 {
		due = append(due, soon...)
	}
	slices.Sort(due)
	return due
}

// due returns when to look at the row.
func (w *waiter) due(period time.Duration) Moment {
	switch {
	case w.looked == never:
		return never
	case w.holder == "":
		return w.looked + period
	}
	return min(w.looked+period, max(w.expires, w.looked+overdueLook))
}

// Claims returns the queues to claim now, in this order, and marks them as claimed. Drop, Lost or
// Want has to follow for each.
func (b *Planner) Claims(now Moment, size Size) []string {
	if b.here == never {
		return nil
	}
	var out []string
	ahead := b.ahead()
	for _, w := range b.candidates() {
		if b.moment(w, size, ahead) <= now {
			w.claimed = true
			ahead++
			out = append(out, w.name)
		}
	}
	return out
}

// ahead returns how many claims are in progress.
func (b *Planner) ahead() (n int) {
	for _, w := range b.rows {
		if w.claimed {
			n++
		}
	}
	return n
}

// candidates returns the queues that may be claimed, in the order of their turn. They include those
// whose lease row names this node: an earlier life of it left them.
func (b *Planner) candidates() []*waiter {
	var all []*waiter
	for _, w := range b.rows {
		if !w.claimed && (w.free != never || w.own(b)) {
			all = append(all, w)
		}
	}
	slices.SortFunc(all, func(x, y *waiter) int {
		return cmp.Or(cmp.Compare(x.free+x.jitter, y.free+y.jitter), cmp.Compare(x.name, y.name))
	})
	return all
}

func (w *waiter) own(b *Planner) bool { return w.holder == b.o.Instance }

// moment returns when to claim a queue, given the number of claims ahead of it.
func (b *Planner) moment(w *waiter, size Size, ahead int) Moment {
	if w.own(b) {
		return max(b.here, w.rest)
	}
	wait := min(w.jitter+time.Duration(size.Load+ahead)*perQueue, longest)
	if size.Held+ahead >= b.Share(size.Queues) && !w.back {
		wait += b.o.TTL
	}
	return max(max(w.free, b.here)+wait, w.rest)
}

// Next returns when Claims or Due may have something new, at most limit from now.
func (b *Planner) Next(now Moment, size Size, limit time.Duration) time.Duration {
	next := now + limit
	ahead := b.ahead()
	period := b.period()
	for _, w := range b.rows {
		next = min(next, w.due(period))
		if b.here != never && !w.claimed && (w.free != never || w.own(b)) {
			next = min(next, b.moment(w, size, ahead))
		}
	}
	return max(next-now, 0)
}

// Change is a queue whose holder is not the one last reported.
type Change struct {
	Queue  string
	Holder string // "" = it is free
}

// Changes returns the changes that have not been reported yet; see Told.
func (b *Planner) Changes() []Change {
	var all []Change
	for name, w := range b.rows {
		if w.looked != never && !w.shown {
			all = append(all, Change{Queue: name, Holder: w.holder})
		}
	}
	slices.SortFunc(all, func(x, y Change) int { return cmp.Compare(x.Queue, y.Queue) })
	return all
}

// Told notes that a change was reported.
func (b *Planner) Told(c Change) {
	if w := b.rows[c.Queue]; w != nil && w.holder == c.Holder {
		w.shown = true
	}
}

// Excess reports whether one of the queues that this node holds is to be given back now.
func (b *Planner) Excess(now Moment, size Size) bool {
	if b.here == never || size.Held <= b.Share(size.Queues) {
		b.over = never
		return false
	}
	if b.over == never {
		b.over = now
	}
	return now-b.over >= b.rebalanceDelay() && b.giving.queue == "" && b.alive(now)
}

// rebalanceDelay is how long this node must hold too many queues before it gives one back: a TTL,
// and twice as long each time that no node took the queue, up to an hour. A live node may be unable
// to take a queue: it lacks a key or what an intent asks for, or it is far behind. It counts as a
// node all the same, since its row does not say so. So the queue returns after the cool-down, and
// the next attempt comes later each time.
func (b *Planner) rebalanceDelay() Moment {
	return min(b.o.TTL<<min(b.refused, 16), max(b.o.TTL, time.Hour))
}

// alive reports whether all nodes that count have been heard from lately. One that has missed two
// beats is probably gone, and a queue given back for it would have no owner.
func (b *Planner) alive(now Moment) bool {
	for _, n := range b.nodes {
		if !n.out && n.expires-now < b.o.TTL/3 {
			return false
		}
	}
	return true
}

// Held is a queue that this node holds.
type Held struct {
	Queue    string
	Buffered int64 // bytes of its open window
}

// Least returns the queue to give back: the one with the least buffered, by name among equals; ""
// when there is none.
func Least(held []Held) string {
	if len(held) == 0 {
		return ""
	}
	return slices.MinFunc(held, func(x, y Held) int {
		return cmp.Or(cmp.Compare(x.Buffered, y.Buffered), cmp.Compare(x.Queue, y.Queue))
	}).Queue
}

// Give notes that a queue is being given back. Given has to follow, or Kept if it is not released
// after all.
func (b *Planner) Give(now Moment, queue string) {
	b.giving = giving{queue: queue, begun: now, released: never}
}

// Given notes that the queue is released. This node does not claim it for two TTLs.
func (b *Planner) Given(now Moment, queue string) {
	b.Want(queue)
	w := b.rows[queue]
	w.rest = now + 2*b.o.TTL
	w.claimed = false
	if b.giving.queue == queue {
		b.giving.released = now
	}
}

// Kept notes that a queue is not being given back any more.
func (b *Planner) Kept(queue string) {
	if b.giving.queue == queue {
		b.giving = giving{}
	}
}

// Giving is the queue that is being given back, "" when there is none, and how long it has not been
// released.
func (b *Planner) Giving(now Moment) (queue string, unreleased time.Duration) {
	if g := b.giving; g.queue != "" && g.released == never {
		return g.queue, now - g.begun
	}
	return b.giving.queue, 0
}

// Settled returns what became of the queue that was given back: another node holds it, or none took
// it within a TTL. Then the next one may follow.
func (b *Planner) Settled(now Moment) (queue, holder string, ok bool) {
	g := b.giving
	if g.queue == "" || g.released == never {
		return "", "", false
	}
	w := b.rows[g.queue]
	if w != nil && w.holder != "" && w.holder != b.o.Instance && w.looked > g.released {
		holder = w.holder
	} else if now-g.released < b.o.TTL {
		return "", "", false
	}
	b.giving = giving{}
	if holder != "" || w == nil {
		b.refused = 0
	} else {
		b.refused++
		b.over = never
		w.back = true
	}
	return g.queue, holder, true
}
