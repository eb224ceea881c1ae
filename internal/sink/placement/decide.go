package placement

import (
	"cmp"
	"slices"
	"time"
)

// A node waits before it claims a free queue, so that a node with fewer queues can claim first.
const (
	claimDelayPerQueue = 50 * time.Millisecond   // for each queue that this node runs
	maxClaimDelay      = 1500 * time.Millisecond // the limit for that delay plus the jitter
)

// Intervals between two polls of a sink lease. The interval grows by pollIntervalPerLease with each
// lease, which limits the rate of reads when there are many leases.
const (
	minPollInterval      = 500 * time.Millisecond
	pollIntervalPerLease = 2 * time.Millisecond
	// overduePollInterval applies to a lease that should have expired by this node's clock. Such a
	// lease can still exist, because the log's clock may be behind.
	overduePollInterval = 100 * time.Millisecond
)

// pollInterval is the interval between two polls of a lease that is not expected to change. The
// interval is at most a third of the TTL, so a poll sees each lease after its last renewal. The
// planner then knows when the lease expires, and can tell a release from an expiry.
func (p *Planner) pollInterval() time.Duration {
	return min(p.opts.TTL/3, max(minPollInterval, time.Duration(len(p.wanted))*pollIntervalPerLease))
}

// Due returns the queues whose leases have to be polled now, sorted by name. A lease is due after
// pollInterval, or earlier if the lease may have expired or its queue is being handed off. If any
// lease is due, the result also has the leases that are at least halfway to being due, so that one
// read covers them all.
func (p *Planner) Due(now Instant) []string {
	var due, soon []string
	period := p.pollInterval()
	for name, w := range p.wanted {
		switch {
		case now >= w.nextPoll(period) || p.handoff.queue == name:
			due = append(due, name)
		case now >= w.polledAt+period/2:
			soon = append(soon, name)
		}
	}

	if len(due) > 0 {
		due = append(due, soon...)
	}
	slices.Sort(due)
	return due
}

// nextPoll returns when to poll the queue's lease.
func (w *wantedQueue) nextPoll(period time.Duration) Instant {
	switch {
	case w.polledAt == never:
		return never
	case w.holder == "":
		return w.polledAt + period
	}
	return min(w.polledAt+period, max(w.expires, w.polledAt+overduePollInterval))
}

// Claims returns the queues to claim now, in the order to claim them, and marks them as claimed.
// The caller must report the outcome of each claim with Drop, ClaimLost or Want.
func (p *Planner) Claims(now Instant, counts Counts) []string {
	if p.announcedAt == never {
		return nil
	}
	var out []string
	ahead := p.pendingClaims()
	for _, w := range p.candidates() {
		if p.claimTime(w, counts, ahead) <= now {
			w.claimed = true
			ahead++
			out = append(out, w.name)
		}
	}
	return out
}

// pendingClaims returns how many claims are in progress.
func (p *Planner) pendingClaims() (n int) {
	for _, w := range p.wanted {
		if w.claimed {
			n++
		}
	}
	return n
}

// candidates returns the queues that may be claimed, in the order of their turn. A queue whose
// lease names this node is a candidate too, because an earlier process left that lease behind.
func (p *Planner) candidates() []*wantedQueue {
	var all []*wantedQueue
	for _, w := range p.wanted {
		if !w.claimed && (w.freeSince != never || w.heldBySelf(p)) {
			all = append(all, w)
		}
	}
	slices.SortFunc(all, func(x, y *wantedQueue) int {
		return cmp.Or(cmp.Compare(x.freeSince+x.jitter, y.freeSince+y.jitter), cmp.Compare(x.name, y.name))
	})
	return all
}

func (w *wantedQueue) heldBySelf(p *Planner) bool { return w.holder == p.opts.Instance }

// claimTime returns when to claim a queue, given the number of claims that go first.
func (p *Planner) claimTime(w *wantedQueue, counts Counts, ahead int) Instant {
	if w.heldBySelf(p) {
		return max(p.announcedAt, w.notBefore)
	}
	wait := min(w.jitter+time.Duration(counts.Load+ahead)*claimDelayPerQueue, maxClaimDelay)
	if p.opts.Standalone {
		wait = 0
	}
	if counts.Held+ahead >= p.Share(counts.Queues) && !w.reclaim {
		wait += p.opts.TTL
	}
	return max(max(w.freeSince, p.announcedAt)+wait, w.notBefore)
}

// NextWakeup returns how long to wait until Claims or Due may have something new. The result is at
// most limit.
func (p *Planner) NextWakeup(now Instant, counts Counts, limit time.Duration) time.Duration {
	next := now + limit
	ahead := p.pendingClaims()
	period := p.pollInterval()
	for _, w := range p.wanted {
		next = min(next, w.nextPoll(period))
		if p.announcedAt != never && !w.claimed && (w.freeSince != never || w.heldBySelf(p)) {
			next = min(next, p.claimTime(w, counts, ahead))
		}
	}
	return max(next-now, 0)
}

// Change is a queue whose holder has changed since the last report.
type Change struct {
	Queue  string
	Holder string // "" if the queue is free
}

// Changes returns the changes that have not been reported yet; see MarkReported.
func (p *Planner) Changes() []Change {
	var all []Change
	for name, w := range p.wanted {
		if w.polledAt != never && !w.reported {
			all = append(all, Change{Queue: name, Holder: w.holder})
		}
	}
	slices.SortFunc(all, func(x, y Change) int { return cmp.Compare(x.Queue, y.Queue) })
	return all
}

// MarkReported records that a change was reported.
func (p *Planner) MarkReported(c Change) {
	if w := p.wanted[c.Queue]; w != nil && w.holder == c.Holder {
		w.reported = true
	}
}

// ShouldHandOff reports whether one of the queues that this node holds is to be handed off now.
func (p *Planner) ShouldHandOff(now Instant, counts Counts) bool {
	if p.announcedAt == never || p.access == AccessFailing || counts.Held <= p.Share(counts.Queues) {
		p.overShareSince = never
		return false
	}
	if p.overShareSince == never {
		p.overShareSince = now
	}
	return now-p.overShareSince >= p.rebalanceDelay() && p.handoff.queue == "" && p.allNodesAlive(now)
}

// rebalanceDelay is how long this node must hold too many queues before a handoff. The delay is
// one TTL, and doubles after each handoff that no node took, up to an hour.
//
// A live node may be unable to take a queue, for example without the encryption key. Presence
// entries do not show that, so the handoff fails. The queue then has no owner for two TTLs, until
// this node may claim it again. The growing delay makes those gaps rare.
func (p *Planner) rebalanceDelay() Instant {
	return min(p.opts.TTL<<min(p.failedHandoffs, 16), max(p.opts.TTL, time.Hour))
}

// allNodesAlive reports whether every node that counts as live has sent a recent heartbeat. A node
// that has missed two heartbeats is probably gone, and could not take a queue that is handed off.
func (p *Planner) allNodesAlive(now Instant) bool {
	for _, n := range p.nodes {
		if !n.suspect && n.expires-now < p.opts.TTL/3 {
			return false
		}
	}
	return true
}

// HeldQueue is a queue that this node holds.
type HeldQueue struct {
	Queue    string
	Buffered int64 // bytes of its open window
}

// LeastBuffered returns the queue with the smallest open window, which is the quickest to hand off.
// Names break ties. The result is "" if held is empty.
func LeastBuffered(held []HeldQueue) string {
	if len(held) == 0 {
		return ""
	}
	return slices.MinFunc(held, func(x, y HeldQueue) int {
		return cmp.Or(cmp.Compare(x.Buffered, y.Buffered), cmp.Compare(x.Queue, y.Queue))
	}).Queue
}

// BeginHandoff records that a queue is being handed off. The caller must later call MarkReleased,
// or CancelHandoff if the queue is not released after all.
func (p *Planner) BeginHandoff(now Instant, queue string) {
	p.handoff = handoff{queue: queue, started: now, released: never}
}

// MarkReleased records that the queue is released. This node does not claim it for two TTLs.
func (p *Planner) MarkReleased(now Instant, queue string) {
	p.Want(queue)
	w := p.wanted[queue]
	w.notBefore = now + 2*p.opts.TTL
	w.claimed = false
	if p.handoff.queue == queue {
		p.handoff.released = now
	}
}

// CancelHandoff records that a queue is not being handed off any more.
func (p *Planner) CancelHandoff(queue string) {
	if p.handoff.queue == queue {
		p.handoff = handoff{}
	}
}

// Handoff returns the queue that is being handed off, or "". Until the queue is released, elapsed
// is the time since the handoff began.
func (p *Planner) Handoff(now Instant) (queue string, elapsed time.Duration) {
	if g := p.handoff; g.queue != "" && g.released == never {
		return g.queue, now - g.started
	}
	return p.handoff.queue, 0
}

// HandoffResult returns the outcome of a handoff. ok is false until another node holds the queue,
// or a TTL has passed since the release. holder is "" if no node took the queue. Once the outcome
// has been returned, the next handoff may begin.
func (p *Planner) HandoffResult(now Instant) (queue, holder string, ok bool) {
	g := p.handoff
	if g.queue == "" || g.released == never {
		return "", "", false
	}

	w := p.wanted[g.queue]
	if w != nil && w.holder != "" && w.holder != p.opts.Instance && w.polledAt > g.released {
		holder = w.holder
	} else if now-g.released < p.opts.TTL {
		return "", "", false
	}

	p.handoff = handoff{}
	if holder != "" || w == nil {
		p.failedHandoffs = 0
	} else {
		p.failedHandoffs++
		p.overShareSince = never
		w.reclaim = true
	}
	return g.queue, holder, true
}
