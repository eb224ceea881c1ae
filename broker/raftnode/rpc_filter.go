package raftnode

import (
	"sync"

	"github.com/hashicorp/raft"
)

// rpcFilter filters inbound RPCs. It rejects vote requests while this node may not vote (see
// voteGate), and entries while it has no term (term.go). It also compares the leader's entries with this
// node's, skips entries that were truncated here, and handles the notice that a snapshot is needed.
type rpcFilter struct {
	in   <-chan raft.RPC
	out  chan raft.RPC
	stop chan struct{}
	node *Node // whose raft may not have started yet
	once sync.Once
	wg   sync.WaitGroup
}

func newRPCFilter(in <-chan raft.RPC, n *Node) *rpcFilter {
	r := &rpcFilter{in: in, out: make(chan raft.RPC), stop: make(chan struct{}), node: n}
	r.wg.Go(r.run)
	return r
}

func (r *rpcFilter) run() {
	for {
		select {
		case rpc := <-r.in:
			r.pass(rpc)
		case <-r.stop:
			return
		}
	}
}

// pass waits until raft's main loop has taken an RPC, unless the filter answers the RPC itself.
func (r *rpcFilter) pass(rpc raft.RPC) {
	if !r.admit(&rpc) {
		return
	}
	select {
	case r.out <- rpc:
	case <-r.stop:
		rpc.Respond(nil, raft.ErrRaftShutdown)
	}
}

// admit reports whether to pass an RPC on to raft.
func (r *rpcFilter) admit(rpc *raft.RPC) bool {
	switch c := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if r.node.voteGate.isClosed() {
			rpc.Respond(nil, errCannotVote)
			return false
		}
	case *raft.AppendEntriesRequest:
		err := r.node.checkTermConfirmed(c)
		if err == nil {
			err = r.node.checkHistory(c)
		}
		if err != nil {
			rpc.Respond(nil, err)
			return false
		}
		r.skipTruncated(c)
	case *raft.InstallSnapshotRequest:
		r.node.handleSnapshotNotice(c)
		rpc.Respond(&raft.InstallSnapshotResponse{}, nil)
		return false
	case *raft.TimeoutNowRequest:
		if r.node.voteGate.isClosed() { // this node may lack entries, and would vote for itself
			rpc.Respond(nil, errCannotVote)
			return false
		}
		if r.node.opts.Suspended {
			rpc.Respond(nil, errSuspended)
			return false
		}
		if r.node.giveWay.abstaining.Load() {
			rpc.Respond(nil, errCutOff)
			return false
		}
	}
	return true
}

// skipTruncated handles a request that begins before the oldest entry of this node's log. It trims
// the request to begin at that entry.
//
// Whenever a follower rejects a request, the leader retries from one entry earlier, even if the
// reason was a full disk. So the leader may reach entries that the follower has truncated. raft
// rejects those requests too, and the follower would never catch up. Skipping truncated entries is
// safe: they are committed, so every leader has the same entries (see history.go).
func (r *rpcFilter) skipTruncated(req *raft.AppendEntriesRequest) {
	if req.PrevLogEntry == 0 && len(req.Entries) == 0 {
		return // a heartbeat
	}
	oldest, truncated := r.node.raftLog.OldestAfter(req.PrevLogEntry)
	if !truncated {
		return
	}

	skip := oldest.Index - req.PrevLogEntry
	req.PrevLogEntry = oldest.Index
	if skip <= uint64(len(req.Entries)) {
		req.PrevLogTerm = req.Entries[skip-1].Term
		req.Entries = req.Entries[skip:]
	} else {
		req.PrevLogTerm = oldest.Term
		req.Entries = nil
	}

	if len(req.Entries) == 0 {
		// Without this, raft would commit later entries that it has not compared with the leader's
		// log.
		req.LeaderCommitIndex = 0
	}
}

func (r *rpcFilter) close() {
	r.once.Do(func() { close(r.stop) })
	r.wg.Wait()
}
