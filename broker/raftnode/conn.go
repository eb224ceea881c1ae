package raftnode

import (
	"net"
	"sync"
	"time"
)

// stallTimeout is how long a stream between nodes may stall in the middle of a transfer. The limit
// keeps an unreachable node from blocking the others.
const stallTimeout = 10 * time.Second

// outboundConn is an outgoing raft stream. A stalled write closes the stream, whatever deadline
// raft has set for the whole call. peerTransport closes all open streams when the node stops.
type outboundConn struct {
	net.Conn
	set *connSet
}

// writeChunkBytes is how many bytes must be sent within stallTimeout.
const writeChunkBytes = 256 << 10

// Write sends b in chunks, each of which must complete within stallTimeout.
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

// Close closes the connection and removes it from its set.
func (d *outboundConn) Close() error {
	d.set.remove(d)
	return d.Conn.Close()
}

// connSet tracks the open outbound connections.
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
