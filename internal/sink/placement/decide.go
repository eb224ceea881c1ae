package placement

import (
	"cmp"
	"slices"
	"time"
)

// Waits before a claim.
const (
	claimDelayPerQueue = 50 * time.Millisecond   // for each queue that this node runs
	maxClaimDelay      = 1500 * time.Millisecond // the limit for these and the jitter together
)

// Intervals between two polls of a lease. With pollIntervalPerLease, the rate of reads has a limit, however
// many leases there are.
const (
	minPollInterval      = 500 * time.Millisecond
	pollIntervalPerLease = 2 * time.Millisecond
	// for a lease that should have expired by this node's clock: that of the log may be behind
	overduePollInterval = 100 * time.Millisecond
)

// pollInterval is the interval between two polls of a lease that is not expected to change. It
// is short enough to see each entry between its last refresh and its expiry, which tells a released
// lease from an expired one.
func (p *Planner) pollInterval() time.Duration {
	return min(p.opts.TTL/3, max(minPollInterval, time.Duration(len(p.wanted))*pollIntervalPerLease))
}

// Due returns the queues whose leases have to be polled now, sorted: each one after a
// period, and before that those that may have expired and the one that was handed off. If any is
// due, entries that are due soon are included, because entries are read together.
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

// nextPoll returns when to poll the entry.
func (w *wantedQueue) nextPoll(period time.Duration) Instant {
	switch {
	case w.polledAt == never:
		return never
	case w.holder == "":
		return w.polledAt + period
	}
	return min(w.polledAt+period, max(w.expires, w.polledAt+overduePollInterval))
}

// Claims returns the queues to claim now, in this order, and marks them as claimed. The caller must
// report the outcome of each with Drop, ClaimLost or Want.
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

// candidates returns the queues that may be claimed, in the order of their turn. They include those
// whose lease names this node: an earlier process of it left them.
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

// claimTime returns when to claim a queue, given the number of claims ahead of it.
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

// NextWakeup returns when Claims or Due may have something new, at most limit from now.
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

// Change is a queue whose holder is not the one last reported.
type Change struct {
	Queue  string
	Holder string // "" = it is free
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
	if p.announcedAt == never || counts.Held <= p.Share(counts.Queues) {
		p.overShareSince = never
		return false
	}
	if p.overShareSince == never {
		p.overShareSince = now
	}
	return now-p.overShareSince >= p.rebalanceDelay() && p.handoff.queue == "" && p.allNodesAlive(now)
}

// rebalanceDelay is how long this node must hold too many queues before it hands one off: a TTL,
// and twice as long each time that no node took the queue, up to an hour. A live node may be unable
// to take a queue: it lacks a key or what an intent asks for, or it is far behind. It counts as a
// node anyway, since its entry does not say so. So the queue returns after the cool-down, and
// the next attempt comes later each time.
func (p *Planner) rebalanceDelay() Instant {
	return min(p.opts.TTL<<min(p.failedHandoffs, 16), max(p.opts.TTL, time.Hour))
}

// allNodesAlive reports whether all live nodes have sent a recent heartbeat. One that has
// missed two heartbeats is probably gone, and a queue handed off for it would have no owner.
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

// LeastBuffered returns the queue to hand off: the one with the least buffered, by name among
// equals; "" when there is none.
func LeastBuffered(held []HeldQueue) string {
	if len(held) == 0 {
		return ""
	}
	return slices.MinFunc(held, func(x, y HeldQueue) int {
		return cmp.Or(cmp.Compare(x.Buffered, y.Buffered), cmp.Compare(x.Queue, y.Queue))
	}).Queue
}

// BeginHandoff records that a queue is being handed off. MarkReleased has to follow, or
// CancelHandoff if it is not released after all.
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

// Handoff returns the queue that is being handed off, or "", and the time since that began if it
// is not released yet.
func (p *Planner) Handoff(now Instant) (queue string, elapsed time.Duration) {
	if g := p.handoff; g.queue != "" && g.released == never {
		return g.queue, now - g.started
	}
	return p.handoff.queue, 0
}

// HandoffResult returns what became of the queue that was handed off: another node holds it, or
// none took it within a TTL. Then the next one may follow.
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
