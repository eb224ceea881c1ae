package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"queen/broker/command"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Limits of a proposer.
const (
	maxGroupBytes      = 256 << 10              // waiting commands are joined into one entry up to this size
	maxInflightEntries = 8                      // entries in flight
	maxInflightBytes   = 64 << 20               // total bytes of the entries in flight
	minEntryWeight     = maxInflightBytes >> 3  // every entry counts as at least this many bytes
	tickInterval       = 500 * time.Millisecond // without commands, a tick moves the log clock this often
	proposeTimeout     = 30 * time.Second       // after this time the outcome of a proposal counts as unknown
)

// Errors returned by Propose. Unless an error matches ErrOutcomeUnknown, the command was not
// applied.
var (
	ErrNoLeader       = errors.New("this node is not the leader")
	ErrOutcomeUnknown = fmt.Errorf("raft: %w", sinkapi.ErrOutcomeUnknown)
	ErrTooLarge       = fmt.Errorf("command exceeds the maximum raft entry size (%d bytes)", command.MaxEntry)
	ErrUnknownCommand = errors.New(
		"the cluster does not support this command: run the same version on all nodes")
	// errInvalidCommand means a bug if this node made the command. If the command was forwarded, it
	// may also come from a newer build.
	errInvalidCommand = errors.New("command cannot be applied")
)

// applier is the part of raft that the proposer needs.
type applier interface {
	Apply(entry []byte, timeout time.Duration) raft.ApplyFuture
}

// proposer batches commands into raft entries (group commit), in three steps:
//
//   - propose, on the caller's goroutine, queues a command and waits for its response.
//   - packLoop waits until another entry may be in flight. It then takes up to 256 KiB of queued
//     commands (or one larger command) from the tenants in turn. It packs the commands into one
//     entry with a timestamp, and submits the entry to raft.
//   - respondLoop awaits the entries in log order and delivers each command's result.
//
// raft's channel can buffer all entries in flight, so everything packed during one fsync shares the
// next fsync. As a result, the number of fsyncs does not grow with the number of callers.
//
// Invariants: a command leaves the queue once, either packed or withdrawn. raft never sees a
// withdrawn command. Each packed command gets exactly one response. The caller may give up at any
// time and reuse the command's body, so the body is read only under mu, and only before the command
// is marked packed.
type proposer struct {
	log   applier
	now   func() record.Micros // returns the time for the next entry
	ready func() bool          // reports whether this node accepts proposals (Node.IsLeader)

	mu     sync.Mutex
	queue  fairQueue
	closed bool

	wake     chan struct{} // signals that the queue may have a command that can be packed
	capacity *semaphore.Weighted
	inflight chan inflightEntry
	pending  atomic.Int64 // commands queued or in flight
}

// proposal is one queued or packed command.
type proposal struct {
	kind    command.Kind
	body    []byte
	request [16]byte
	load    command.Load
	packed  bool          // guarded by proposer.mu
	done    chan response // buffered: holds one response
}

type response struct {
	result any
	err    error
}

// inflightEntry is one entry that was handed to raft.
type inflightEntry struct {
	group  []*proposal
	future raft.ApplyFuture
	weight int64
}

func newProposer(log applier, now func() record.Micros, ready func() bool) *proposer {
	return &proposer{
		log:      log,
		now:      now,
		ready:    ready,
		wake:     make(chan struct{}, 1),
		capacity: semaphore.NewWeighted(maxInflightBytes),
		inflight: make(chan inflightEntry, maxInflightEntries),
	}
}

// propose queues one command and waits for its result.
func (p *proposer) propose(ctx context.Context, c *proposal) (any, error) {
	if !p.ready() || !p.enqueue(c) {
		return nil, ErrNoLeader
	}
	timeout := time.NewTimer(proposeTimeout)
	defer timeout.Stop()
	select {
	case resp := <-c.done:
		return resp.result, resp.err
	case <-ctx.Done():
		return p.abandon(c, ctx.Err())
	case <-timeout.C:
		return p.abandon(c, fmt.Errorf("%w: no response within %s", ErrNoLeader, proposeTimeout))
	}
}

func (p *proposer) enqueue(c *proposal) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	c.done = make(chan response, 1)
	p.queue.add(c)
	p.pending.Add(1)
	p.signal()
	return true
}

func (p *proposer) signal() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// abandon ends the wait for a command. A command that raft has not seen is withdrawn. Otherwise the
// outcome is unknown.
func (p *proposer) abandon(c *proposal, reason error) (any, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.packed {
		return nil, fmt.Errorf("%w (%w)", ErrOutcomeUnknown, reason)
	}

	if p.queue.remove(c) {
		p.pending.Add(-1)
	}
	select {
	case resp := <-c.done: // the proposer was closed meanwhile
		return resp.result, resp.err
	default:
		return nil, fmt.Errorf("propose: %w", reason)
	}
}

// packLoop runs until ctx ends. Afterwards the queue is empty and accepts nothing more.
func (p *proposer) packLoop(ctx context.Context) {
	defer close(p.inflight)
	defer p.rejectQueued()
	tick := time.NewTimer(tickInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-tick.C:
			p.tick([16]byte{})
		}

		for p.hasQueued() {
			if !p.submitEntry(ctx) {
				return
			}
			tick.Reset(tickInterval)
		}
		tick.Reset(tickInterval)
	}
}

// tick queues a tick, a command that only advances the log clock, if this node leads. Nobody waits
// for its response.
func (p *proposer) tick(request [16]byte) {
	if p.ready() {
		p.enqueue(&proposal{kind: command.KindTick, request: request})
	}
}

// announceCommit makes the followers learn of the latest commit now. raft tells them only with the
// next entry, or else after commitTimeout, and a client of a follower would wait for that.
//
// The tick has a random request ID. It may have the time of the command before it, and checkHistory must
// still tell it from a tick in another history.
func (p *proposer) announceCommit(request [16]byte) {
	if !p.hasQueued() {
		p.tick(request)
	}
}

// hasQueued reports whether a command can be packed now.
func (p *proposer) hasQueued() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.nextTurn() >= 0
}

// submitEntry waits for in-flight capacity and submits one entry to raft. It returns false if ctx
// ends first.
func (p *proposer) submitEntry(ctx context.Context) bool {
	if p.capacity.Acquire(ctx, minEntryWeight) != nil {
		return false
	}

	group, entry := p.nextGroup()
	if len(group) == 0 { // all were withdrawn meanwhile
		p.capacity.Release(minEntryWeight)
		return true
	}

	weight := int64(minEntryWeight)
	if extra := int64(len(entry)) - weight; extra > 0 {
		// Only this goroutine acquires capacity, so waiting while holding some capacity cannot
		// deadlock: respondLoop releases the rest. The wait ignores ctx because the group is
		// already packed and must not be lost on Close.
		if err := p.capacity.Acquire(context.WithoutCancel(ctx), extra); err != nil {
			panic(err) // cannot happen: there is no deadline, and extra is less than the total
		}
		weight += extra
	}

	p.inflight <- inflightEntry{group: group, future: p.log.Apply(entry, 0), weight: weight}
	return true
}

// nextGroup removes the commands of the next entry from the queue and encodes them.
func (p *proposer) nextGroup() ([]*proposal, []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	group, size := p.queue.take(maxGroupBytes - 1)
	if len(group) == 0 {
		return nil, nil
	}
	return group, p.encodeEntry(group, 1+size)
}

// encodeEntry encodes a group. All its commands carry the same time; the state machine makes the
// timestamps distinct. The caller holds mu.
func (p *proposer) encodeEntry(group []*proposal, size int) []byte {
	at := p.now()
	entry := command.AppendEntry(make([]byte, 0, size))
	for _, c := range group {
		entry = command.AppendCommand(entry, command.Command{
			Kind:      c.kind,
			Time:      at,
			RequestID: c.request,
			Body:      c.body,
		})
		c.packed = true
		c.body = nil
	}
	return entry
}

// rejectQueued fails the commands that are still queued when the proposer closes.
func (p *proposer) rejectQueued() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.queue.removeAll() {
		p.pending.Add(-1)
		c.done <- response{err: ErrNoLeader}
	}
}

// respondLoop delivers each command's result. It returns once packLoop has returned and no entry is
// in flight.
func (p *proposer) respondLoop() {
	for f := range p.inflight {
		results, err := awaitResults(f.future, len(f.group))
		p.capacity.Release(f.weight)
		p.finish(f.group)
		for i, c := range f.group {
			resp := response{err: err}
			if err == nil {
				resp.result = results[i]
			}
			p.pending.Add(-1)
			c.done <- resp
		}
	}
}

// finish releases the in-flight cost of an entry's commands, so that their tenants can propose
// more.
func (p *proposer) finish(group []*proposal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue.finish(group)
	if p.queue.nextTurn() >= 0 {
		p.signal()
	}
}

// awaitResults waits for an entry and maps the outcome to results or an error of Propose.
func awaitResults(f raft.ApplyFuture, n int) ([]any, error) {
	switch err := f.Error(); {
	case err == nil:
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return nil, ErrNoLeader // raft returns these before it writes anything
	default:
		return nil, fmt.Errorf("%w (%w)", ErrOutcomeUnknown, err)
	}

	o, ok := f.Response().(applyResult)
	switch {
	case !ok:
		return nil, fmt.Errorf("%w (no result from the state machine)", ErrOutcomeUnknown)
	case o.err != nil:
		return nil, fmt.Errorf("%w (%w)", ErrOutcomeUnknown, o.err)
	case len(o.results) != n:
		return nil, fmt.Errorf("%w (%d results for %d commands)", ErrOutcomeUnknown, len(o.results), n)
	}
	return o.results, nil
}
