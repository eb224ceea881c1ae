package raftnode

import (
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// rpcFilter filters inbound RPCs. It rejects vote requests while this node may not vote (see
// voteGate), records how far the leader has committed, compares the leader's entries with this
// node's, skips entries that were truncated here, and detects stalled snapshot transfers.
type rpcFilter struct {
	in   <-chan raft.RPC
	out  chan raft.RPC
	stop chan struct{}
	node *Node // whose raft may not have started yet
	mux  *peer.Mux
	once sync.Once
	wg   sync.WaitGroup
}

func newRPCFilter(in <-chan raft.RPC, n *Node) *rpcFilter {
	r := &rpcFilter{in: in, out: make(chan raft.RPC), stop: make(chan struct{}), node: n, mux: n.opts.Cluster.Mux}
	r.wg.Go(r.run)
	return r
}

func (r *rpcFilter) run() {
	for {
		select {
		case rpc := <-r.in:
			if !r.admit(&rpc) {
				continue
			}
			select {
			case r.out <- rpc:
			case <-r.stop:
				rpc.Respond(nil, raft.ErrRaftShutdown)
				return
			}
		case <-r.stop:
			return
		}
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
		r.mux.MarkBootstrapped()
		r.node.voteGate.observeCommit(c.LeaderCommitIndex, c.Term)
		if err := r.node.checkHistory(c); err != nil {
			rpc.Respond(nil, err)
			return false
		}
		r.skipTruncated(c)
	case *raft.InstallSnapshotRequest:
		r.mux.MarkBootstrapped()
		rpc.Reader = &snapshotReader{Reader: rpc.Reader, mux: r.mux}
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

// snapshotReader is a snapshot stream from another node. If the stream stalls, all accepted raft
// streams are closed, which ends the wait. The other nodes then open new streams. When this node
// stops, the mux closes the streams.
type snapshotReader struct {
	io.Reader
	mux *peer.Mux
}

// Read waits for bytes, but no longer than stallTimeout.
func (w *snapshotReader) Read(b []byte) (int, error) {
	timeout := time.AfterFunc(stallTimeout, func() { w.mux.CloseAccepted(peer.Raft) })
	defer timeout.Stop()
	return w.Reader.Read(b)
}
