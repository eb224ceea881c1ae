package raftnode

import (
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// rpcFilter filters inbound RPCs. It rejects vote requests while
// this node may not vote (see voteGate), records how far the leader has committed, and detects
// stalled snapshot transfers.
type rpcFilter struct {
	in       <-chan raft.RPC
	out      chan raft.RPC
	stop     chan struct{}
	voteGate *voteGate
	mux      *peer.Mux
	once     sync.Once
	wg       sync.WaitGroup
}

func newRPCFilter(in <-chan raft.RPC, gate *voteGate, mux *peer.Mux) *rpcFilter {
	r := &rpcFilter{in: in, out: make(chan raft.RPC), stop: make(chan struct{}), voteGate: gate, mux: mux}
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
		if r.voteGate.isClosed() {
			rpc.Respond(nil, errCannotVote)
			return false
		}
	case *raft.AppendEntriesRequest:
		r.mux.MarkBootstrapped()
		r.voteGate.observeCommit(c.LeaderCommitIndex, c.Term)
	case *raft.InstallSnapshotRequest:
		r.mux.MarkBootstrapped()
		rpc.Reader = &snapshotReader{Reader: rpc.Reader, mux: r.mux}
	}
	return true
}

func (r *rpcFilter) close() {
	r.once.Do(func() { close(r.stop) })
	r.wg.Wait()
}

// snapshotReader is a snapshot stream from another node. If it stalls, all accepted raft streams
// are closed, which ends the wait; the nodes then open new ones. When this node stops, the mux
// closes the streams.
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
