package raftnode

import (
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// stallLimit is how long a stream between nodes may stall in the middle of a transfer, so that a
// node that vanished does not block the others. raft does not help: for a snapshot it sets a
// deadline of days on one end and none on the other, and its main loop neither votes nor stops
// meanwhile.
const stallLimit = 10 * time.Second

// rpcFilter filters the calls that other nodes make to this one. It refuses vote requests while
// this node may not vote (fresh.go), records how far the leader has committed, and watches a
// snapshot that is being received.
type rpcFilter struct {
	in    <-chan raft.RPC
	out   chan raft.RPC
	stop  chan struct{}
	fresh *fresh
	port  *peer.Mux
	once  sync.Once
	done  sync.WaitGroup
}

func newArriving(in <-chan raft.RPC, f *fresh, port *peer.Mux) *rpcFilter {
	a := &rpcFilter{in: in, out: make(chan raft.RPC), stop: make(chan struct{}), fresh: f, port: port}
	a.done.Go(a.run)
	return a
}

func (a *rpcFilter) run() {
	for {
		select {
		case rpc := <-a.in:
			if !a.look(&rpc) {
				continue
			}
			select {
			case a.out <- rpc:
			case <-a.stop:
				rpc.Respond(nil, raft.ErrRaftShutdown)
				return
			}
		case <-a.stop:
			return
		}
	}
}

// look says whether raft may see a call.
func (a *rpcFilter) look(rpc *raft.RPC) bool {
	switch c := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if a.fresh.holds() {
			rpc.Respond(nil, errFresh)
			return false
		}
	case *raft.AppendEntriesRequest:
		a.port.Begin()
		a.fresh.heard(c.LeaderCommitIndex, c.Term)
	case *raft.InstallSnapshotRequest:
		a.port.Begin()
		rpc.Reader = &watched{Reader: rpc.Reader, port: a.port}
	}
	return true
}

func (a *rpcFilter) close() {
	a.once.Do(func() { close(a.stop) })
	a.done.Wait()
}

// watched is a snapshot stream from another node. If it stalls, all accepted raft streams are
// closed, which ends the wait; the nodes then open new ones. When this node stops, its port closes
// the streams.
type watched struct {
	io.Reader
	port *peer.Mux
}

// Read waits for bytes, but no longer than stallLimit.
func (w *watched) Read(b []byte) (int, error) {
	limit := time.AfterFunc(stallLimit, func() { w.port.CloseAccepted(peer.Raft) })
	defer limit.Stop()
	return w.Reader.Read(b)
}

// dialled is an outgoing raft stream. A stalled write closes it, whatever deadline raft has set for
// the whole call. The carrier closes the open ones when the node stops.
type dialled struct {
	net.Conn
	of *links
}

// writePiece is how many bytes must be sent within stallLimit.
const writePiece = 256 << 10

// Write sends bytes.
func (d *dialled) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var m int
		limit := time.AfterFunc(stallLimit, func() { _ = d.Conn.Close() }) // makes the write fail
		m, err = d.Conn.Write(b[n:min(len(b), n+writePiece)])
		limit.Stop()
		n += m
	}
	return n, err
}

// Close closes it.
func (d *dialled) Close() error {
	d.of.forget(d)
	return d.Conn.Close()
}

// links are the open outgoing streams.
type links struct {
	mu    sync.Mutex
	conns map[*dialled]bool
	ended bool
}

func (o *links) add(c net.Conn) net.Conn {
	d := &dialled{Conn: c, of: o}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.ended {
		_ = c.Close() // the node is stopping
	} else {
		if o.conns == nil {
			o.conns = map[*dialled]bool{}
		}
		o.conns[d] = true
	}
	return d
}

func (o *links) forget(d *dialled) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.conns, d)
}

// close closes all streams, so that everything that waits on them fails.
func (o *links) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = true
	for d := range o.conns {
		_ = d.Conn.Close()
	}
}
