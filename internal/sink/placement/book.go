// Package placement decides which node of a sink claims which queue, and when one is given back
// (contract S7).
//
// It is pure: it has no I/O, clock, goroutine or random source of its own. Package sink tells a
// Book what it sees (presence rows, lease rows of queues that it does not hold, how its own claims
// went) and asks it what to do at a moment. Correctness does not depend on a Book: a claim is
// decided by the log, and the fence (package commit) keeps a node that is wrong from writing.
//
//	book.go     what is known: nodes, lease rows, who was counted out
//	decide.go   what follows: look, claim, give back
//
// The rules, where N is the number of live nodes (this one included), Q the number of queues of the
// sink, and a share is Q/N rounded up:
//
//   - A node claims a free queue after a delay: a jitter plus 50 ms for each queue that it runs,
//     1.5 s at most. A node that has its share waits a whole TTL longer. No node claims a queue
//     during a cool-down. So the node that runs the fewest queues claims first.
//   - When a lease expires without having been released, its holder no longer counts as a node
//     until it writes its presence row again.
//   - A node that has held more than its share for a whole TTL gives one queue back, the one with
//     the least to finish, and does not claim it for two TTLs. The next one follows when another
//     node holds the last one, or when none has taken it within a TTL.
package placement

import "time"

// Moment is a moment of this process: the monotonic time since some start.
type Moment = time.Duration

// never is a moment that has not come.
const never = Moment(-1)

// Options of a Book.
type Options struct {
	Instance string        // name of this node
	TTL      time.Duration // time to live of lease and presence rows
	// Jitter is drawn in [0, 1) each time a queue is seen free. The delay made from it is below the
	// 50 ms for one queue, so it never puts a node before one that runs fewer queues.
	Jitter func() float64
}

// Planner is what one node knows about the nodes and queues of a sink. It is not safe for
// concurrent use.
type Planner struct {
	o     Options
	nodes map[string]*node   // by name; without this one
	rows  map[string]*waiter // queues that this node wants and does not hold, by name
	here  Moment             // when this node's own presence row was first written; never = it was not

	over    Moment // since when this node has held more than its share; never = it holds no more
	refused int    // consecutive queues that were given back and not taken, with the present nodes
	giving  giving
}

// node is another node, as its presence row shows it.
type node struct {
	version uint64
	expires Moment // of the row
	out     bool   // one of its leases expired since it wrote the row
}

// waiter is a queue that this node does not hold.
type waiter struct {
	name    string
	looked  Moment // when its lease row was last looked at; never = it was not
	holder  string // as the row said; "" = it is free
	version uint64
	expires Moment // of the lease row, unless it is written again
	free    Moment // since when it is seen free; never = it is not
	jitter  time.Duration
	rest    Moment // it is not claimed before this moment
	back    bool   // no node took it after this one gave it back: it is claimed again even above the share
	claimed bool   // Claims has returned it, and the outcome is not known yet
	shown   bool   // the holder was reported (Told)
}

// giving is the queue that is being given back.
type giving struct {
	queue    string // "" = none
	begun    Moment
	released Moment // never = not yet
}

// New returns an empty book.
func New(o Options) *Planner {
	return &Planner{o: o, nodes: map[string]*node{}, rows: map[string]*waiter{}, here: never, over: never}
}

// Row is a lease row or a presence row.
type Row struct {
	Node    string // whose it is; "" = there is no row
	Version uint64
	Left    time.Duration // until it expires; negative = not known: then a TTL from when this version was first seen
}

// Nodes takes the presence rows of all nodes, read at one moment.
func (b *Planner) Nodes(now Moment, rows []Row) {
	there := map[string]bool{}
	for _, r := range rows {
		if r.Node == b.o.Instance {
			continue
		}
		there[r.Node] = true
		n := b.nodes[r.Node]
		if n == nil {
			n = &node{}
			b.nodes[r.Node], b.refused = n, 0
		}
		fresh := n.version != r.Version
		n.expires = b.expiry(now, r, fresh, n.expires)
		if fresh {
			n.version = r.Version
			n.out = false
		}
	}
	for name := range b.nodes {
		if !there[name] {
			delete(b.nodes, name)
			b.refused = 0
			b.hurry(now, name)
		}
	}
}

// Here notes that this node's presence row is written. Before that, nothing is claimed or given
// back: the other nodes do not count this one yet, and it may not know those that start at the same
// time.
func (b *Planner) Here(now Moment) {
	if b.here == never {
		b.here = now
	}
}

// hurry makes the lease rows of a node that has gone due soon: it may have released them.
func (b *Planner) hurry(now Moment, name string) {
	for _, w := range b.rows {
		if w.holder == name {
			w.expires = min(w.expires, now)
		}
	}
}

func (b *Planner) expiry(now Moment, r Row, fresh bool, before Moment) Moment {
	switch {
	case r.Left >= 0:
		return now + r.Left
	case fresh:
		return now + b.o.TTL
	}
	return before
}

// Want notes that this node wants a queue and does not hold it.
func (b *Planner) Want(queue string) {
	if b.rows[queue] == nil {
		b.rows[queue] = &waiter{name: queue, looked: never, free: never}
	}
}

// Drop forgets a queue: this node holds it now, or it does not exist any more.
func (b *Planner) Drop(queue string) { delete(b.rows, queue) }

// Lost notes that a claim found another holder. The applied state of this node is behind the log,
// so it may still show the queue as free.
func (b *Planner) Lost(now Moment, queue, holder string) {
	b.Want(queue)
	w := b.rows[queue]
	w.take(holder)
	w.claimed = false
	w.looked = now
	w.expires = now + b.o.TTL
	w.rest = max(w.rest, now+b.o.TTL/3)
}

// take notes who holds the queue.
func (w *waiter) take(holder string) {
	if w.holder != holder || w.looked == never {
		w.shown = false
	}
	w.holder = holder
	if holder != "" {
		w.free = never
	}
}

// ObserveLease takes the lease row of a queue as this node's applied state shows it.
func (b *Planner) ObserveLease(now Moment, queue string, r Row) {
	w := b.rows[queue]
	if w == nil {
		return
	}
	if r.Node == "" {
		if w.holder != "" && now >= w.expires {
			b.countOut(w.holder)
			w.rest = 0 // the cool-down was to leave it to that holder
		}
		w.take("")
		if w.free == never {
			w.free, w.jitter = now, time.Duration(b.o.Jitter()*float64(perQueue))
		}
	} else {
		w.take(r.Node)
		w.expires = b.expiry(now, r, w.version != r.Version, w.expires)
		w.version = r.Version
	}
	w.looked = now
}

// countOut treats a node as gone because it let a lease expire. Its presence row may exist for a
// while longer, but counts only after it is written again.
func (b *Planner) countOut(name string) {
	if n := b.nodes[name]; n != nil {
		n.out = true
	}
}

// Size holds the counts that claims and shares depend on.
type Size struct {
	Queues int // of the sink, held by anybody or nobody
	Held   int // by this node
	Load   int // held by this node over all sinks of the process
}

// NodeCount returns how many nodes share the queues.
func (b *Planner) NodeCount() int {
	n := 1
	for _, other := range b.nodes {
		if !other.out {
			n++
		}
	}
	return n
}

// Share returns how many of the given number of queues are this node's share.
func (b *Planner) Share(queues int) int {
	n := b.NodeCount()
	return (queues + n - 1) / n
}
