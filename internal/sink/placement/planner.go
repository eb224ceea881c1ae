// Package placement spreads the queues of a sink evenly over the nodes, without a coordinator. Each
// node has a Planner, which decides when that node claims a free queue and when it hands a queue
// off.
//
// A Planner has no I/O, clock, goroutine or random source of its own. Package sink tells the
// Planner what the node sees: the sink leases of the queues, the outcome of each claim, and the
// presence entries, which the nodes renew in the KV store to show that they are alive. A wrong
// decision costs only time. The raft log decides which claim wins, and the fence (package commit)
// keeps a node without the lease from committing.
//
//	planner.go  what is known about nodes and leases
//	decide.go   when to poll, claim and hand off
//	access.go   nodes that cannot write to the bucket
//
// A node's share is the number of queues divided by the number of live nodes, rounded up: 4 for 10
// queues on 3 nodes. The rules are:
//
//   - The node that runs the fewest queues claims first. A node waits 50 ms for each queue that it
//     runs, plus a jitter, and 1.5 s at most. A node that has its share waits one TTL longer.
//   - A node that lets a lease expire is probably dead. That node does not count as live until it
//     writes its presence entry again.
//   - A node that has held more than its share for a whole TTL hands off the queue with the
//     smallest open window. The node does not claim that queue for two TTLs (the cool-down).
//   - A node hands off one queue at a time. The next handoff begins when another node has taken the
//     queue, or when no node has taken the queue within a TTL.
//   - A node that cannot write to the bucket has no share, unless no node can write. It gives up
//     all its queues once another node has shown for a whole TTL that it can write.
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
	// Jitter returns a random number in [0, 1), and is called each time a queue becomes free. The
	// jitter delays a claim by less than 50 ms, so a node that runs fewer queues still claims
	// first.
	Jitter func() float64
	// Standalone means that there can be no other node, so claims need no delay.
	Standalone bool
}

// Planner is what one node knows about the nodes and queues of a sink. It is not safe for
// concurrent use.
type Planner struct {
	opts        Options
	nodes       map[string]*node        // the other nodes, by name
	wanted      map[string]*wantedQueue // queues that this node wants and does not hold, by name
	announcedAt Instant                 // when this node first wrote its presence entry, or never

	overShareSince Instant // since when this node has held more than its share, or never
	failedHandoffs int     // handoffs in a row that no node took; reset when a node joins or leaves
	handoff        handoff

	access            Access  // of this node
	failingAloneSince Instant // since when this node has been failing while another node works, or never
}

// node is another node, as its presence entry shows it.
type node struct {
	version uint64
	expires Instant // of the entry
	suspect bool    // a lease of the node has expired since the entry was written
	access  Access
}

// wantedQueue is a queue that this node does not hold.
type wantedQueue struct {
	name      string
	polledAt  Instant // when the lease was last polled, or never
	holder    string  // the node that the lease names; "" if the queue is free
	version   uint64
	expires   Instant // when the lease expires, unless the holder renews it
	freeSince Instant // since when the queue has been seen free, or never
	jitter    time.Duration
	notBefore Instant // the earliest time for a claim
	reclaim   bool    // no node took the queue in a handoff, so this node claims it even above its share
	claimed   bool    // Claims has returned the queue, and the outcome is not known yet
	reported  bool    // the holder was reported (MarkReported)
}

// handoff is the queue that is being handed off.
type handoff struct {
	queue    string // "" if there is no handoff
	started  Instant
	released Instant // is never until the lease is released
}

// New returns an empty planner.
func New(o Options) *Planner {
	return &Planner{
		opts:           o,
		nodes:          map[string]*node{},
		wanted:         map[string]*wantedQueue{},
		announcedAt:    never,
		overShareSince: never,

		failingAloneSince: never,
	}
}

// Entry is a lease or a presence entry.
type Entry struct {
	Node    string // the node that wrote the entry; "" if there is no entry
	Version uint64
	Access  Access // only in a presence entry
	// TTL is the time until the entry expires, or negative if that time is unknown. With a negative
	// TTL, the planner assumes that the entry expires Options.TTL after it first saw this version.
	TTL time.Duration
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
		if (n.access == AccessFailing) != (r.Access == AccessFailing) {
			p.failedHandoffs = 0
		}
		n.access = r.Access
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
// or handed off: the other nodes do not count this node yet, and this node may not have seen the
// nodes that start at the same time.
func (p *Planner) MarkAnnounced(now Instant) {
	if p.announcedAt == never {
		p.announcedAt = now
	}
}

// pollLeasesOf makes the leases of a departed node due for a poll, because the node may have
// released them.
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

// Drop forgets a queue that this node now holds, or that no longer exists.
func (p *Planner) Drop(queue string) { delete(p.wanted, queue) }

// ClaimLost records that a claim found another holder. This node's applied state may be behind the
// log and still show the queue as free, so the next claim waits a third of a TTL.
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
			w.notBefore = 0 // end the cool-down: the node that took the queue is gone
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

// markSuspect treats a node that let a lease expire as gone. The node's presence entry may exist
// for a while longer, but counts only after the node has written the entry again.
func (p *Planner) markSuspect(name string) {
	if n := p.nodes[name]; n != nil {
		n.suspect = true
	}
}

// Counts holds the counts that claims and shares depend on.
type Counts struct {
	Queues int // all queues of the sink, with or without an owner
	Held   int // the queues of the sink that this node holds
	Load   int // the queues that this node holds, over all its sinks
}

// NodeCount returns how many nodes share the queues.
func (p *Planner) NodeCount() int {
	if n := p.usableNodes(); n > 0 {
		return n
	}
	return 1 + p.countOthers(AccessFailing) // each queue still needs an owner, which reports the fault
}

// Share returns how many of the given number of queues are this node's share.
func (p *Planner) Share(queues int) int {
	if p.access == AccessFailing && p.usableNodes() > 0 {
		return 0
	}
	n := p.NodeCount()
	return (queues + n - 1) / n
}
