package raftnode

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// streams is the StreamLayer of raft's transport. Its addresses have the form `id=address`, so that
// a stream goes to a certain node and not just to a place.
type streams struct {
	net.Listener
	port *peer.Mux
	open *links
}

var _ raft.StreamLayer = streams{}

// Dial opens a stream of raft's calls.
func (s streams) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	id, at, _ := strings.Cut(string(address), "=")
	c, err := s.port.Dial(ctx, id, at, peer.Raft)
	if err != nil {
		return nil, err
	}
	return s.open.add(c), nil
}

func at(id raft.ServerID, address raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(id) + "=" + address
}

// peerTransport is raft's transport. It names the target node in each call, and records what
// followers answer, because raft does not tell how far they are.
type peerTransport struct {
	*raft.NetworkTransport
	seen     *followers
	arriving *rpcFilter
	open     *links
}

var (
	_ raft.Transport   = (*peerTransport)(nil)
	_ raft.WithPreVote = (*peerTransport)(nil)
	_ raft.WithClose   = (*peerTransport)(nil)
)

// Consumer gives raft the calls of other nodes.
func (c *peerTransport) Consumer() <-chan raft.RPC { return c.arriving.out }

// EncodePeer names a node in calls and votes.
func (c *peerTransport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	return encodePeer(id, address)
}

// interrupt ends everything that waits for another node. Call it only while raft shuts down.
func (c *peerTransport) interrupt() {
	c.arriving.close()
	c.open.close()
}

// maxAppend limits the bytes of entries in one call (a single entry may be larger). It bounds the
// memory that a lagging follower costs, and what has to arrive within callTimeout.
const maxAppend = 8 << 20

// shorten drops the entries of a call that exceed maxAppend. raft reads the call again afterwards,
// and continues after the last entry in it.
func shorten(args *raft.AppendEntriesRequest) {
	size := 0
	for i, e := range args.Entries {
		if size += len(e.Data); i > 0 && size > maxAppend {
			args.Entries = args.Entries[:i]
			return
		}
	}
}

// AppendEntriesPipeline opens a pipeline.
func (c *peerTransport) AppendEntriesPipeline(
	id raft.ServerID, target raft.ServerAddress,
) (raft.AppendPipeline, error) {
	p, err := c.NetworkTransport.AppendEntriesPipeline(id, at(id, target))
	if err != nil {
		return nil, err
	}
	return newPipeline(p, func(f raft.AppendFuture) { c.note(id, f.Request(), f.Response(), f.Error()) }), nil
}

// AppendEntries calls a follower.
func (c *peerTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	shorten(args)
	err := c.NetworkTransport.AppendEntries(id, at(id, target), args, resp)
	c.note(id, args, resp, err)
	return err
}

// RequestVote calls a voter.
func (c *peerTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return c.NetworkTransport.RequestVote(id, at(id, target), args, resp)
}

// RequestPreVote calls a voter.
func (c *peerTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return c.NetworkTransport.RequestPreVote(id, at(id, target), args, resp)
}

// InstallSnapshot sends a snapshot, unless the follower already has the entry that the snapshot
// covers: it may have restarted before its answer to an earlier snapshot arrived.
func (c *peerTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	ask := &raft.AppendEntriesRequest{
		RPCHeader:    args.RPCHeader,
		Term:         args.Term,
		Leader:       args.Leader,
		PrevLogEntry: args.LastLogIndex,
		PrevLogTerm:  args.LastLogTerm,
	}
	var has raft.AppendEntriesResponse
	if err := c.AppendEntries(id, target, ask, &has); err != nil {
		return err
	}
	if has.Success {
		*resp = raft.InstallSnapshotResponse{RPCHeader: has.RPCHeader, Term: has.Term, Success: true}
		return nil
	}
	c.seen.send(string(id), args.LastLogIndex)
	return c.NetworkTransport.InstallSnapshot(id, at(id, target), args, resp, data)
}

// TimeoutNow asks a node to take over the leadership.
func (c *peerTransport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	return c.NetworkTransport.TimeoutNow(id, at(id, target), args, resp)
}

func (c *peerTransport) note(
	id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error,
) {
	if err != nil || resp.Term > args.Term {
		return
	}
	matched := resp.LastLog // a follower that refuses has at most this
	if resp.Success {
		matched = args.PrevLogEntry
		if k := len(args.Entries); k > 0 {
			matched = args.Entries[k-1].Index
		}
	}
	c.seen.note(string(id), matched, resp.Success)
}

// pipeline passes the answers of a raft pipeline on, and shows each to a callback. It keeps reading
// answers even when raft does not: raft stops its reader of answers before its sender, and the
// pipeline below accepts the sender's last calls only while somebody reads. Otherwise raft's
// goroutine would wait forever: nothing more would be sent to that follower, and the node could not
// stop.
type pipeline struct {
	raft.AppendPipeline
	out  chan raft.AppendFuture
	stop chan struct{}
	once sync.Once
}

func newPipeline(inner raft.AppendPipeline, look func(raft.AppendFuture)) *pipeline {
	p := &pipeline{AppendPipeline: inner, out: make(chan raft.AppendFuture), stop: make(chan struct{})}
	go p.pass(look)
	return p
}

// pass gives the answers to raft in order.
func (p *pipeline) pass(look func(raft.AppendFuture)) {
	var waiting []raft.AppendFuture // few: raft reads at once, and sends little after it stops reading
	for {
		var out chan raft.AppendFuture
		var next raft.AppendFuture
		if len(waiting) > 0 {
			out = p.out
			next = waiting[0]
		}
		select {
		case f := <-p.AppendPipeline.Consumer():
			look(f) // it has its answer by now
			waiting = append(waiting, f)
		case out <- next:
			waiting = waiting[1:]
		case <-p.stop:
			return
		}
	}
}

// AppendEntries sends a call.
func (p *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	shorten(args)
	return p.AppendPipeline.AppendEntries(args, resp)
}

// Consumer gives the answers in order.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close ends the pipeline.
func (p *pipeline) Close() error {
	p.once.Do(func() { close(p.stop) })
	return p.AppendPipeline.Close()
}

// follower is what this node knows about another node.
type follower struct {
	matched uint64        // the highest entry that it is known to have
	at      time.Duration // time of its last answer, monotonic
	sent    uint64        // the entry that the newest snapshot sent to it covers: it only lacks later ones
}

// held describes a part of the log that is kept for a follower.
type held struct {
	since time.Duration // monotonic
	below uint64        // the entry at which the log was to be cut at that time
}

// followers records what this node heard from the others.
type followers struct {
	elapsed func() time.Duration
	mu      sync.Mutex
	by      map[string]follower
	held    map[string]held
}

func newFollowers(elapsed func() time.Duration) *followers {
	return &followers{elapsed: elapsed, by: map[string]follower{}, held: map[string]held{}}
}

// note records an answer. A follower that refuses entries may have lost its disk, and has no more
// than it says.
func (f *followers) note(id string, matched uint64, success bool) {
	now := f.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	one := f.by[id]
	if one.at = now; success {
		one.matched = max(one.matched, matched)
	} else {
		one.matched = min(one.matched, matched)
	}
	f.by[id] = one
}

// send records that a node is being sent a snapshot. Once it has all of it, the node is silent for
// a while.
func (f *followers) send(id string, index uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	one := f.by[id]
	one.sent = index
	f.by[id] = one
}

// hold returns where the log may be cut for this node, when it is to be cut at index: at index, or
// lower if the node still needs entries. The time limit applies to each node separately, so that
// one that answers but makes no progress does not cost the others their log.
func (f *followers) hold(id string, index uint64) uint64 {
	now := f.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	one, heard := f.by[id]
	has := max(one.matched, one.sent)
	if !heard || now-one.at > liveWithin || has >= index {
		delete(f.held, id)
		return index
	}
	h, ok := f.held[id]
	if !ok || has >= h.below { // the entries that were kept until now have arrived
		h = held{since: now, below: index}
		f.held[id] = h
	}
	if now-h.since > holdLimit {
		return index
	}
	return has
}

// of returns what was heard of a node.
func (f *followers) of(id string) (follower, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	one, ok := f.by[id]
	return one, ok
}

// forget drops all records: what a node had under an earlier leader it may have lost under another.
func (f *followers) forget() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.by)
	clear(f.held)
}
