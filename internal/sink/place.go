package sink

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"queen/commit"
	"queen/internal/record"
	"queen/internal/sink/placement"
	"queen/internal/sinkapi"
)

// watchPeriod is how often placement looks at what this node has applied.
const watchPeriod = 250 * time.Millisecond

// place is what the sink knows about the other nodes. Do not wait while holding its lock, and take
// no other lock under it but the sink's (for jitter).
type place struct {
	presence *commit.Presence // used only by the goroutine of beat
	nudged   chan struct{}
	// the number of queues, or of those held, has changed: size has to be counted again. Set it
	// after the change
	moved   atomic.Bool
	size    placement.Counts // the last count; like counted, used only by the goroutine of watch
	counted int              // queues held, as counted into the process's load

	mu   sync.Mutex
	book *placement.Planner
}

func (s *Sink) newPlace() error {
	incarnation := make([]byte, 8)
	if _, err := io.ReadFull(s.o.Rand, incarnation); err != nil {
		return fmt.Errorf("sink: incarnation of the presence row: %w", err)
	}
	s.place.presence = commit.NewPresence(s.store, hex.EncodeToString(incarnation))
	s.place.nudged = make(chan struct{}, 1)
	s.place.book = placement.New(placement.Options{
		Instance: s.cfg.Instance,
		TTL:      commit.WholeTTL(s.cfg.LeaseTTL),
		Jitter:   s.random,
	})
	return nil
}

// moment returns the present time as placement measures it.
func (s *Sink) moment() placement.Instant { return s.age() }

// want notes that a queue has to be claimed here when its turn comes.
func (s *Sink) want(queue string) {
	s.place.mu.Lock()
	s.place.book.Want(queue)
	s.place.mu.Unlock()
	s.place.nudge()
}

// unwant forgets a queue that is held here, or is not to be claimed any more.
func (s *Sink) unwant(queue string) {
	s.place.moved.Store(true)
	s.place.mu.Lock()
	defer s.place.mu.Unlock()
	s.place.book.Drop(queue)
}

// claimLost notes that another node was faster to claim the queue.
func (s *Sink) claimLost(queue, holder string) {
	now := s.moment()
	s.place.mu.Lock()
	s.place.book.ClaimLost(now, queue, holder)
	s.place.mu.Unlock()
	s.place.nudge()
}

func (p *place) nudge() {
	select {
	case p.nudged <- struct{}{}:
	default:
	}
}

// beat writes this node's presence row every third of its TTL and reads those of the others, until
// ctx ends. After a failure it retries after 1 s, doubling up to that period. Until then, the nodes
// that were read last count.
func (s *Sink) beat(ctx context.Context) {
	period := max(100*time.Millisecond, s.cfg.LeaseTTL/3)
	for n := 0; ; {
		wait := period
		if err := s.beatOnce(ctx); err == nil {
			n = 0
		} else if ctx.Err() == nil {
			s.emit(nil, waiting{step: "presence", err: err})
			wait = min(period, time.Second<<min(n, 12))
			n++
		}
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
		}
	}
}

func (s *Sink) beatOnce(ctx context.Context) error {
	try, cancel := context.WithTimeout(ctx, max(time.Second, s.cfg.LeaseTTL/3))
	defer cancel()
	rows, err := s.place.presence.Heartbeat(try)
	if err != nil {
		return err
	}
	nodes := make([]placement.Entry, 0, len(rows))
	for _, r := range rows {
		nodes = append(nodes, placementRow(sinkapi.LiveEntry{Entry: r, TTL: -1}))
	}
	now := s.moment()
	s.place.mu.Lock()
	s.place.book.ObserveNodes(now, nodes)
	s.place.book.MarkAnnounced(now)
	s.place.mu.Unlock()
	s.place.moved.Store(true) // in case somebody forgot
	s.place.nudge()
	return nil
}

func placementRow(r sinkapi.LiveEntry) placement.Entry {
	return placement.Entry{Node: commit.HolderOf(r.Entry), Version: r.Version, TTL: r.TTL}
}

// tryLeave deletes the presence row once all queues are given back; if it cannot, the row expires.
func (s *Sink) tryLeave(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	if err := s.place.presence.Leave(ctx); err != nil {
		s.emit(nil, waiting{step: "presence", err: err})
	}
}

// watch looks at what other nodes hold and acts on it, until ctx ends.
func (s *Sink) watch(ctx context.Context) {
	defer func() { s.load(0) }()
	for {
		now := s.moment()
		soonest := time.Millisecond
		if err := s.look(ctx, now); err != nil {
			soonest = watchPeriod // the rows stay due, so the book would ask for them again at once
			if ctx.Err() == nil {
				s.emit(nil, waiting{step: "placement", err: err})
			}
		}
		timer := time.NewTimer(max(soonest, s.decide(now)))
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-s.place.nudged:
			timer.Stop()
		case <-timer.C:
		}
	}
}

// look reads the presence rows, and the lease rows that are due.
func (s *Sink) look(ctx context.Context, now placement.Instant) error {
	p := &s.place
	rows, err := s.o.Applied.Prefix(ctx, commit.PresencePrefix(s.cfg.Name))
	if err != nil {
		return fmt.Errorf("presence rows: %w", err)
	}
	nodes := make([]placement.Entry, 0, len(rows))
	for _, r := range rows {
		nodes = append(nodes, placementRow(r))
	}
	p.mu.Lock()
	p.book.ObserveNodes(now, nodes)
	due := p.book.Due(now)
	p.mu.Unlock()
	if len(due) == 0 {
		return nil
	}
	keys := make([]string, len(due))
	for i, queue := range due {
		keys[i] = commit.NewKeys(s.cfg.Name, record.EscapeName(queue)).Lease()
	}
	if rows, err = s.o.Applied.Entries(ctx, keys); err != nil {
		return fmt.Errorf("lease rows: %w", err)
	}
	found := make(map[string]placement.Entry, len(rows))
	for _, r := range rows {
		found[r.Key] = placementRow(r)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, queue := range due {
		p.book.ObserveLease(now, queue, found[keys[i]])
	}
	return nil
}

// decide acts on what the book says, and returns how long to wait before the next call.
func (s *Sink) decide(now placement.Instant) time.Duration {
	p := &s.place
	size := s.size()
	p.mu.Lock()
	calls := p.book.Claims(now, size)
	give := p.book.ShouldHandOff(now, size)
	changes := p.book.Changes()
	gave, taker, done := p.book.HandoffResult(now)
	leaving, since := p.book.Handoff(now)
	e := excess{held: size.Held, share: p.book.Share(size.Queues), nodes: p.book.NodeCount(), queues: size.Queues}
	p.mu.Unlock()
	for _, c := range changes {
		if q := s.row(c.Queue); q != nil && q.show(c.Holder) {
			p.mu.Lock()
			p.book.MarkReported(c)
			p.mu.Unlock()
		}
	}
	for _, name := range calls {
		if q := s.row(name); q != nil {
			q.call()
		}
	}
	if q := s.row(gave); done && q != nil {
		s.emit(q, settled{holder: taker})
	}
	if q := s.row(leaving); q != nil && since >= s.cfg.ShutdownGrace {
		q.cutOff()
	}
	if give {
		s.giveOne(now, e)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.book.Next(now, size, watchPeriod)
}

// size counts the queues, unless nothing has changed since that was done.
func (s *Sink) size() placement.Counts {
	p := &s.place
	if p.moved.Swap(false) {
		s.mu.Lock()
		size := placement.Counts{Queues: len(s.queues)}
		for _, q := range s.queues {
			if q.lease.Held() {
				size.Held++
			}
		}
		s.mu.Unlock()
		p.size = size
	}
	p.size.Load = s.load(p.size.Held)
	return p.size
}

// row is the row of a queue, nil when there is none.
func (s *Sink) row(name string) *queueRunner {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queues[name]
}

// load adds the queues that this sink holds to the count of all sinks of the process, and returns
// that count.
func (s *Sink) load(held int) int {
	all := s.shared.load.Add(int64(held - s.place.counted))
	s.place.counted = held
	return int(all)
}

// placement is the block of status.
func (s *Sink) placement(queues, held int) map[string]any {
	now := s.moment()
	s.place.mu.Lock()
	defer s.place.mu.Unlock()
	giving, _ := s.place.book.Handoff(now)
	return map[string]any{
		"nodes":      s.place.book.NodeCount(),
		"queues":     queues,
		"share":      s.place.book.Share(queues),
		"held":       held,
		"givingBack": text(giving),
	}
}
