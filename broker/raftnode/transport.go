package raftnode

import (
	"context"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
)

// streamLayer is the StreamLayer of raft's transport. Its addresses have the form `id=address`, so
// that the handshake can verify the peer's identity.
type streamLayer struct {
	net.Listener
	mux   *peer.Mux
	conns *connSet
}

var _ raft.StreamLayer = streamLayer{}

// Dial opens a stream for raft RPCs.
func (s streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	id, addr, _ := strings.Cut(string(address), "=")
	c, err := s.mux.Dial(ctx, id, addr, peer.Raft)
	if err != nil {
		return nil, err
	}
	return s.conns.add(c), nil
}

func peerAddress(id raft.ServerID, address raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(id) + "=" + address
}

// peerTransport is raft's transport. It adds the target's node ID to each address and tracks
// follower progress, which raft does not expose.
type peerTransport struct {
	*raft.NetworkTransport
	node     *Node
	log      *raftlog.Log
	progress *progressTracker
	filter   *rpcFilter
	conns    *connSet
	election election
}

var (
	_ raft.Transport   = (*peerTransport)(nil)
	_ raft.WithPreVote = (*peerTransport)(nil)
	_ raft.WithClose   = (*peerTransport)(nil)
)

// Consumer returns the inbound RPCs that passed the filter.
func (c *peerTransport) Consumer() <-chan raft.RPC { return c.filter.out }

// EncodePeer implements raft.Transport.
func (c *peerTransport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	return encodePeer(id, address)
}

// interrupt aborts all pending network I/O. Call it only while raft shuts down.
func (c *peerTransport) interrupt() {
	c.filter.close()
	c.conns.close()
}

// maxAppendBytes limits the bytes of entries in one RPC (a single entry may be larger). The limit
// bounds the memory that a lagging follower costs, and the data that has to arrive within
// rpcTimeout.
const maxAppendBytes = 8 << 20

// A request for a follower that is catching up grows until it has reached one of these limits.
const (
	catchUpEntries = 1024
	catchUpBytes   = 1 << 20
)

// resizeEntries sizes a request by bytes, which raft cannot do: it reads at most maxInflightEntries, in
// case they are large. A follower needs one fsync per request, so small entries would catch up slowly.
//
// raft looks at the request after the response, and continues after the request's last entry.
func resizeEntries(log raft.LogStore, args *raft.AppendEntriesRequest) {
	size := 0
	for i := 0; i < len(args.Entries); i++ {
		size += len(args.Entries[i].Data)
		if i > 0 && size > maxAppendBytes {
			args.Entries = args.Entries[:i]
			return
		}

		// Only committed entries are added, because a later leader may be replacing the others right now.
		next := args.Entries[i].Index + 1
		if i == len(args.Entries)-1 && next <= args.LeaderCommitIndex && i+1 < catchUpEntries && size < catchUpBytes {
			if e := new(raft.Log); log.GetLog(next, e) == nil { // raft handles the error in its next request
				args.Entries = append(args.Entries, e)
			}
		}
	}
}

// AppendEntriesPipeline opens a pipeline.
func (c *peerTransport) AppendEntriesPipeline(
	id raft.ServerID, target raft.ServerAddress,
) (raft.AppendPipeline, error) {
	p, err := c.NetworkTransport.AppendEntriesPipeline(id, peerAddress(id, target))
	if err != nil {
		return nil, err
	}
	observe := func(f raft.AppendFuture) { c.recordResponse(id, f.Request(), f.Response(), f.Error()) }
	return silenceablePipeline{AppendPipeline: newPipeline(p, c.log, observe), state: &c.node.giveWay}, nil
}

// AppendEntries sends a size-limited request and records the response.
func (c *peerTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if c.node.giveWay.isSilent(args) {
		return errCutOff
	}
	resizeEntries(c.log, args)
	addPrevChecksum(c.log, args)
	err := c.sendEntries(id, target, args, resp)
	c.recordResponse(id, args, resp, err)
	return err
}

// RequestVote implements raft.Transport. A vote that arrives after maxElectionTime counts as refused.
func (c *peerTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	deadline := c.election.deadlineFor(args.Term, c.node.opts.Elapsed())
	err := c.NetworkTransport.RequestVote(id, peerAddress(id, target), args, resp)
	resp.Granted = resp.Granted && c.node.opts.Elapsed() < deadline
	return err
}

// RequestPreVote implements raft.WithPreVote.
func (c *peerTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	// A refusal keeps this node from starting an election.
	if c.node.opts.Suspended || c.node.giveWay.abstaining.Load() {
		return nil
	}
	return c.NetworkTransport.RequestPreVote(id, peerAddress(id, target), args, resp)
}

// TimeoutNow asks a node to take over the leadership.
func (c *peerTransport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	return c.NetworkTransport.TimeoutNow(id, peerAddress(id, target), args, resp)
}

func (c *peerTransport) recordResponse(
	id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error,
) {
	if err != nil || resp.Term > args.Term {
		return
	}
	matched := resp.LastLog // an upper bound if the request was rejected
	if resp.Success {
		matched = args.PrevLogEntry
		if k := len(args.Entries); k > 0 {
			matched = args.Entries[k-1].Index
		}
	}
	c.progress.recordAck(string(id), matched, resp.Success)
}

// pipeline wraps a raft pipeline and passes each response to a callback.
//
// The inner pipeline blocks sends while its responses are unread, and raft stops reading responses
// before it stops sending. raft's sender could hang forever, which would stall replication to that
// follower and prevent a shutdown. So pipeline keeps reading responses after raft has stopped.
type pipeline struct {
	raft.AppendPipeline
	log  raft.LogStore
	out  chan raft.AppendFuture
	stop chan struct{}
	once sync.Once

	// Only raft's sender uses these fields.
	prevEntry, commit uint64 // of the last request that was sent
	skipsLeft         int    // how many more repeats of that request may be skipped
}

func newPipeline(inner raft.AppendPipeline, log raft.LogStore, observe func(raft.AppendFuture)) *pipeline {
	p := &pipeline{AppendPipeline: inner, log: log, out: make(chan raft.AppendFuture), stop: make(chan struct{})}
	go p.relay(observe)
	return p
}

// relay gives the responses to raft in order.
func (p *pipeline) relay(observe func(raft.AppendFuture)) {
	// waiting stays short: raft reads responses at once, and sends little after it has stopped
	// reading.
	var waiting []raft.AppendFuture
	for {
		var out chan raft.AppendFuture
		var next raft.AppendFuture
		if len(waiting) > 0 {
			out = p.out
			next = waiting[0]
		}

		select {
		case f := <-p.AppendPipeline.Consumer():
			observe(f) // the future has completed
			waiting = append(waiting, f)
		case out <- next:
			waiting = waiting[1:]
		case <-p.stop:
			return
		}
	}
}

// maxSkippedRepeats is how many requests in a row a pipeline may skip because they say nothing new.
//
// After each commitTimeout, raft makes an empty request, in case the commit index has moved. That
// timeout is short, because a write through a follower waits for it. But sending all these requests
// would nearly double an idle node's CPU time. Every fifth is still sent, as often as with raft's
// default timeout, because the responses renew the leader's lease between heartbeats.
const maxSkippedRepeats = 4

// AppendEntries sends a size-limited request. For a skipped request the future is nil; raft takes
// futures only from Consumer.
func (p *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	isRepeat := len(args.Entries) == 0 && args.PrevLogEntry == p.prevEntry && args.LeaderCommitIndex == p.commit
	if isRepeat && p.skipsLeft > 0 {
		p.skipsLeft--
		return nil, nil
	}
	p.prevEntry = args.PrevLogEntry
	p.commit = args.LeaderCommitIndex
	p.skipsLeft = maxSkippedRepeats
	resizeEntries(p.log, args)
	return p.AppendPipeline.AppendEntries(args, resp)
}

// Consumer gives the responses in order.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close ends the pipeline.
func (p *pipeline) Close() error {
	p.once.Do(func() { close(p.stop) })
	return p.AppendPipeline.Close()
}

// encodePeer is a node's identity in raft RPCs and votes. It is unique even if two nodes were
// given the same address.
func encodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	return []byte(peerAddress(id, address))
}
