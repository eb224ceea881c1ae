// Package placement decides which node of a sink claims which queue, and when one is handed off
// (contract S7).
//
// It is pure: it has no I/O, clock, goroutine or random source of its own. Package sink tells a
// Planner what it sees (presence entries, leases of queues that it does not hold, how its own
// claims went) and asks it what to do at a moment. Correctness does not depend on a Planner: a
// claim is decided by the log, and the fence (package commit) keeps a node that is wrong from
// writing.
//
//	planner.go  what is known about nodes and leases
//	decide.go   when to poll, claim and hand off
//
// The rules, where N is the number of live nodes (this one included), Q the number of queues of the
// sink, and a share is Q/N rounded up:
//
//   - A node claims a free queue after a delay: a jitter plus 50 ms for each queue that it runs,
//     1.5 s at most. A node that has its share waits a whole TTL longer. No node claims a queue
//     during a cool-down. So the node that runs the fewest queues claims first.
//   - When a lease expires without having been released, its holder no longer counts as a node
//     until it writes its presence entry again.
//   - A node that has held more than its share for a whole TTL hands off one queue, the one with
//     the least to finish, and does not claim it for two TTLs. The next one follows when another
//     node holds the last one, or when none has taken it within a TTL.
package placement

import "time"

// Instant is monotonic time since an arbitrary start.
type Instant = time.Duration

// never marks an instant that is not set.
const never = Instant(-1)

// Options of a Planner.
type Options struct {
	Instance string        // name of this node
	TTL      time.Duration // TTL of lease and presence entries
	// Jitter is drawn in [0, 1) each time a queue is seen free. The delay made from it is below the
	// 50 ms for one queue, so it never puts a node before one that runs fewer queues.
	Jitter func() float64
	// Standalone means that there can be no other node, so claims need not wait for one.
	Standalone bool
}

// Planner is what one node knows about the nodes and queues of a sink. It is not safe for
// concurrent use.
type Planner struct {
	opts        Options
	nodes       map[string]*node        // by name; without this one
	wanted      map[string]*wantedQueue // queues that this node wants and does not hold, by name
	announcedAt Instant                 // when this node's own presence entry was first written; never = it was not

	overShareSince Instant // since when this node has held more than its share; never = it holds no more
	failedHandoffs int     // consecutive queues that were handed off and not taken, with the present nodes
	handoff        handoff
}

// node is another node, as its presence entry shows it.
type node struct {
	version uint64
	expires Instant // of the entry
	suspect bool    // one of its leases expired since it wrote the entry
}

// wantedQueue is a queue that this node does not hold.
type wantedQueue struct {
	name      string
	polledAt  Instant // when its lease was last polled; never = it was not
	holder    string  // as the entry said; "" = it is free
	version   uint64
	expires   Instant // of the lease, unless it is written again
	freeSince Instant // since when it is seen free; never = it is not
	jitter    time.Duration
	notBefore Instant // it is not claimed before this moment
	reclaim   bool    // no node took it after this one handed it off: it is claimed again even above the share
	claimed   bool    // Claims has returned it, and the outcome is not known yet
	reported  bool    // the holder was reported (MarkReported)
}

// handoff is the queue that is being handed off.
type handoff struct {
	queue    string // "" = none
	started  Instant
	released Instant // never = not yet
}

// New returns an empty planner.
func New(o Options) *Planner {
	return &Planner{
		opts:           o,
		nodes:          map[string]*node{},
		wanted:         map[string]*wantedQueue{},
		announcedAt:    never,
		overShareSince: never,
	}
}

// Entry is a lease or a presence entry.
type Entry struct {
	Node    string // whose it is; "" = there is no entry
	Version uint64
	TTL     time.Duration // until it expires; negative = not known: then a TTL from when this version was first seen
}

// ObserveNodes records the presence entries of all nodes, read at one moment.
func (p *Planner) ObserveNodes(now Instant, entries []Entry) {
	present := map[string]bool{}
	for _, r := range entries {
		if r.Node == p.opts.Instance {
			continue
		}
		present[r.Node] = true
		n := p.nodes[r.Node]
		if n == nil {
			n = &node{}
			p.nodes[r.Node], p.failedHandoffs = n, 0
		}
		fresh := n.version != r.Version
		n.expires = p.expiry(now, r, fresh, n.expires)
		if fresh {
			n.version = r.Version
			n.suspect = false
		}
	}
	for name := range p.nodes {
		if !present[name] {
			delete(p.nodes, name)
			p.failedHandoffs = 0
			p.pollLeasesOf(now, name)
		}
	}
}

// MarkAnnounced records that this node's presence entry is written. Before that, nothing is claimed
// or handed off: the other nodes do not count this one yet, and it may not know those that start at
// the same time.
func (p *Planner) MarkAnnounced(now Instant) {
	if p.announcedAt == never {
		p.announcedAt = now
	}
}

// pollLeasesOf makes the leases of a node that has gone due soon: it may have released them.
func (p *Planner) pollLeasesOf(now Instant, name string) {
	for _, w := range p.wanted {
		if w.holder == name {
			w.expires = min(w.expires, now)
		}
	}
}

func (p *Planner) expiry(now Instant, r Entry, fresh bool, before Instant) Instant {
	switch {
	case r.TTL >= 0:
		return now + r.TTL
	case fresh:
		return now + p.opts.TTL
	}
	return before
}

// Want records that this node wants a queue and does not hold it.
func (p *Planner) Want(queue string) {
	if p.wanted[queue] == nil {
		p.wanted[queue] = &wantedQueue{name: queue, polledAt: never, freeSince: never}
	}
}

// Drop forgets a queue: this node holds it now, or it does not exist any more.
func (p *Planner) Drop(queue string) { delete(p.wanted, queue) }

// ClaimLost records that a claim found another holder. The applied state of this node is behind the
// log, so it may still show the queue as free.
func (p *Planner) ClaimLost(now Instant, queue, holder string) {
	p.Want(queue)
	w := p.wanted[queue]
	w.setHolder(holder)
	w.claimed = false
	w.polledAt = now
	w.expires = now + p.opts.TTL
	w.notBefore = max(w.notBefore, now+p.opts.TTL/3)
}

// setHolder records who holds the queue.
func (w *wantedQueue) setHolder(holder string) {
	if w.holder != holder || w.polledAt == never {
		w.reported = false
	}
	w.holder = holder
	if holder != "" {
		w.freeSince = never
	}
}

// ObserveLease records the lease of a queue as this node's applied state shows it.
func (p *Planner) ObserveLease(now Instant, queue string, r Entry) {
	w := p.wanted[queue]
	if w == nil {
		return
	}
	if r.Node == "" {
		if w.holder != "" && now >= w.expires {
			p.markSuspect(w.holder)
			w.notBefore = 0 // the cool-down was to leave it to that holder
		}
		w.setHolder("")
		if w.freeSince == never {
			w.freeSince, w.jitter = now, time.Duration(p.opts.Jitter()*float64(claimDelayPerQueue))
		}
	} else {
		w.setHolder(r.Node)
		w.expires = p.expiry(now, r, w.version != r.Version, w.expires)
		w.version = r.Version
	}
	w.polledAt = now
}

// markSuspect treats a node as gone because it let a lease expire. Its presence entry may exist for
// a while longer, but counts only after it is written again.
func (p *Planner) markSuspect(name string) {
	if n := p.nodes[name]; n != nil {
		n.suspect = true
	}
}

// Counts holds the counts that claims and shares depend on.
type Counts struct {
	Queues int // of the sink, held by anybody or nobody
	Held   int // by this node
	Load   int // held by this node over all sinks of the process
}

// NodeCount returns how many nodes share the queues.
func (p *Planner) NodeCount() int {
	n := 1
	for _, other := range p.nodes {
		if !other.suspect {
			n++
		}
	}
	return n
}

// Share returns how many of the given number of queues are this node's share.
func (p *Planner) Share(queues int) int {
	n := p.NodeCount()
	return (queues + n - 1) / n
}
