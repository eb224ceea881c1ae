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

// streamLayer is the StreamLayer of raft's transport. Its addresses have the form `id=address`, so
// that a stream goes to a certain node and not just to a place.
type streamLayer struct {
	net.Listener
	mux   *peer.Mux
	conns *connSet
}

var _ raft.StreamLayer = streamLayer{}

// Dial opens a stream of raft's calls.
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

// peerTransport is raft's transport. It names the target node in each call, and records what
// followers answer, because raft does not tell how far they are.
type peerTransport struct {
	*raft.NetworkTransport
	progress *progressTracker
	filter   *rpcFilter
	conns    *connSet
}

var (
	_ raft.Transport   = (*peerTransport)(nil)
	_ raft.WithPreVote = (*peerTransport)(nil)
	_ raft.WithClose   = (*peerTransport)(nil)
)

// Consumer gives raft the calls of other nodes.
func (c *peerTransport) Consumer() <-chan raft.RPC { return c.filter.out }

// EncodePeer names a node in calls and votes.
func (c *peerTransport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	return encodePeer(id, address)
}

// interrupt ends everything that waits for another node. Call it only while raft shuts down.
func (c *peerTransport) interrupt() {
	c.filter.close()
	c.conns.close()
}

// maxAppendBytes limits the bytes of entries in one call (a single entry may be larger). It bounds
// the memory that a lagging follower costs, and what has to arrive within rpcTimeout.
const maxAppendBytes = 8 << 20

// limitEntries drops the entries of a call that exceed maxAppendBytes. raft reads the call again
// afterwards, and continues after the last entry in it.
func limitEntries(args *raft.AppendEntriesRequest) {
	size := 0
	for i, e := range args.Entries {
		if size += len(e.Data); i > 0 && size > maxAppendBytes {
			args.Entries = args.Entries[:i]
			return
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
	return newPipeline(p, func(f raft.AppendFuture) { c.recordResponse(id, f.Request(), f.Response(), f.Error()) }), nil
}

// AppendEntries calls a follower.
func (c *peerTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	limitEntries(args)
	err := c.NetworkTransport.AppendEntries(id, peerAddress(id, target), args, resp)
	c.recordResponse(id, args, resp, err)
	return err
}

// RequestVote calls a voter.
func (c *peerTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return c.NetworkTransport.RequestVote(id, peerAddress(id, target), args, resp)
}

// RequestPreVote calls a voter.
func (c *peerTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return c.NetworkTransport.RequestPreVote(id, peerAddress(id, target), args, resp)
}

// InstallSnapshot sends a snapshot, unless the follower already has the entry that the snapshot
// covers: it may have restarted before its answer to an earlier snapshot arrived.
func (c *peerTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	req := &raft.AppendEntriesRequest{
		RPCHeader:    args.RPCHeader,
		Term:         args.Term,
		Leader:       args.Leader,
		PrevLogEntry: args.LastLogIndex,
		PrevLogTerm:  args.LastLogTerm,
	}
	var probe raft.AppendEntriesResponse
	if err := c.AppendEntries(id, target, req, &probe); err != nil {
		return err
	}
	if probe.Success {
		*resp = raft.InstallSnapshotResponse{RPCHeader: probe.RPCHeader, Term: probe.Term, Success: true}
		return nil
	}
	c.progress.recordSnapshot(string(id), args.LastLogIndex)
	return c.NetworkTransport.InstallSnapshot(id, peerAddress(id, target), args, resp, data)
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
	matched := resp.LastLog // a follower that refuses has at most this
	if resp.Success {
		matched = args.PrevLogEntry
		if k := len(args.Entries); k > 0 {
			matched = args.Entries[k-1].Index
		}
	}
	c.progress.recordAck(string(id), matched, resp.Success)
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

func newPipeline(inner raft.AppendPipeline, observe func(raft.AppendFuture)) *pipeline {
	p := &pipeline{AppendPipeline: inner, out: make(chan raft.AppendFuture), stop: make(chan struct{})}
	go p.relay(observe)
	return p
}

// relay gives the answers to raft in order.
func (p *pipeline) relay(observe func(raft.AppendFuture)) {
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
			observe(f) // it has its answer by now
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
	limitEntries(args)
	return p.AppendPipeline.AppendEntries(args, resp)
}

// Consumer gives the answers in order.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close ends the pipeline.
func (p *pipeline) Close() error {
	p.once.Do(func() { close(p.stop) })
	return p.AppendPipeline.Close()
}

// encodePeer is a node's identity in raft's calls and votes. It is unique even if two nodes were
// given the same address.
func encodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	return []byte(peerAddress(id, address))
}
