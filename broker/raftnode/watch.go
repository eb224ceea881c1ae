package raftnode

import (
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// stallTimeout is how long a stream between nodes may stall in the middle of a transfer, so that a
// node that vanished does not block the others. raft does not help: for a snapshot it sets a
// deadline of days on one end and none on the other, and its main loop neither votes nor stops
// meanwhile.
const stallTimeout = 10 * time.Second

// rpcFilter filters the calls that other nodes make to this one. It refuses vote requests while
// this node may not vote (fresh.go), records how far the leader has committed, and watches a
// snapshot that is being received.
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

// admit says whether raft may see a call.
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
// are closed, which ends the wait; the nodes then open new ones. When this node stops, its port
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

// outboundConn is an outgoing raft stream. A stalled write closes it, whatever deadline raft has
// set for the whole call. The carrier closes the open ones when the node stops.
type outboundConn struct {
	net.Conn
	set *connSet
}

// writeChunkBytes is how many bytes must be sent within stallTimeout.
const writeChunkBytes = 256 << 10

// Write sends bytes.
func (d *outboundConn) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var m int
		timeout := time.AfterFunc(stallTimeout, func() { _ = d.Conn.Close() }) // makes the write fail
		m, err = d.Conn.Write(b[n:min(len(b), n+writeChunkBytes)])
		timeout.Stop()
		n += m
	}
	return n, err
}

// Close closes it.
func (d *outboundConn) Close() error {
	d.set.remove(d)
	return d.Conn.Close()
}

// connSet are the open outgoing streams.
type connSet struct {
	mu     sync.Mutex
	conns  map[*outboundConn]bool
	closed bool
}

func (s *connSet) add(c net.Conn) net.Conn {
	d := &outboundConn{Conn: c, set: s}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		_ = c.Close() // the node is stopping
	} else {
		if s.conns == nil {
			s.conns = map[*outboundConn]bool{}
		}
		s.conns[d] = true
	}
	return d
}

func (s *connSet) remove(d *outboundConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, d)
}

// close closes all streams, so that everything that waits on them fails.
func (s *connSet) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for d := range s.conns {
		_ = d.Conn.Close()
	}
}
