// Package pipenet is an in-memory network whose links can be cut. It is for clusters of nodes in
// one process, also inside of a testing/synctest bubble, where sockets do not work.
//
// A cut link loses nothing and reports nothing. A write waits until the link heals, its deadline
// passes or the stream is closed; a dial waits until its context ends. The other side also learns
// of a Close only when the link heals. That is what a network partition looks like to a program.
// A link can also hold up only the large writes, which is what a wrong MTU looks like.
// The network does not delay, lose or reorder data in any other way.
package pipenet

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// Net is the network. Its zero value has no listeners and no cut links.
type Net struct {
	mu           sync.Mutex
	listeners    map[string]*listener
	cut          map[[2]string]bool
	maxWrite     map[[2]string]int
	conns        map[*conn]bool
	pendingClose map[*conn]bool // streams that were closed on a cut link; the other side does not know yet
	changed      chan struct{}  // closed at each change of a link
}

// Listen listens on address, which may be any string.
func (n *Net) Listen(address string) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners == nil {
		n.listeners = map[string]*listener{}
	}
	if n.listeners[address] != nil {
		return nil, fmt.Errorf("listen on %s: address in use", address)
	}
	l := &listener{net: n, address: address, conns: make(chan net.Conn), stop: make(chan struct{})}
	n.listeners[address] = l
	return l, nil
}

// Dialer returns the dial function of a node at this address.
func (n *Net) Dialer(from string) func(ctx context.Context, to string) (net.Conn, error) {
	return func(ctx context.Context, to string) (net.Conn, error) {
		for {
			n.mu.Lock()
			l := n.listeners[to]
			blocked := n.blocked(from, to)
			changed := n.changeSignal()
			n.mu.Unlock()

			if !blocked && l == nil {
				return nil, fmt.Errorf("dial %s: connection refused", to)
			}
			if !blocked {
				return n.connect(ctx, from, l)
			}

			select {
			case <-changed:
			case <-ctx.Done():
				return nil, fmt.Errorf("dial %s: %w", to, ctx.Err())
			}
		}
	}
}

func (n *Net) connect(ctx context.Context, from string, l *listener) (net.Conn, error) {
	a, b := net.Pipe()
	local := n.track(&conn{Conn: a, net: n, from: from, to: l.address, done: make(chan struct{})})
	remote := n.track(&conn{Conn: b, net: n, from: l.address, to: from, done: make(chan struct{})})
	select {
	case l.conns <- remote:
		return local, nil
	case <-l.stop:
		return nil, fmt.Errorf("dial %s: connection refused", l.address)
	case <-ctx.Done():
		return nil, fmt.Errorf("dial %s: %w", l.address, ctx.Err())
	}
}

func (n *Net) track(c *conn) *conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.conns == nil {
		n.conns = map[*conn]bool{}
	}
	n.conns[c] = true
	return c
}

// Kill closes the listener at address and every stream from or to it, like a power loss. The
// address can then be reused.
func (n *Net) Kill(address string) {
	n.mu.Lock()
	l := n.listeners[address]
	var conns []*conn
	for c := range n.conns {
		if c.from == address || c.to == address {
			conns = append(conns, c)
		}
	}
	n.mu.Unlock()

	if l != nil {
		_ = l.Close() // it never fails
	}
	for _, c := range conns {
		_ = c.Close()
	}
}

// Cut cuts or heals the link that carries data from `from` to `to`. The other direction is a
// separate link.
func (n *Net) Cut(from, to string, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.cut == nil {
		n.cut = map[[2]string]bool{}
	}
	n.cut[[2]string{from, to}] = cut

	for c := range n.pendingClose {
		if !n.cut[[2]string{c.from, c.to}] {
			delete(n.pendingClose, c)
			_ = c.Conn.Close() // closing a pipe cannot fail
		}
	}

	close(n.changeSignal())
	n.changed = nil
}

// LimitWrites makes writes of more than size bytes from `from` to `to` wait, as on a cut link. The
// size 0 removes the limit.
func (n *Net) LimitWrites(from, to string, size int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.maxWrite == nil {
		n.maxWrite = map[[2]string]int{}
	}
	n.maxWrite[[2]string{from, to}] = size
	close(n.changeSignal())
	n.changed = nil
}

// blocked reports whether either direction between two nodes is cut. A new stream needs both
// directions. The caller holds mu.
func (n *Net) blocked(from, to string) bool {
	return n.cut[[2]string{from, to}] || n.cut[[2]string{to, from}]
}

// changeSignal returns the channel that the next change of a link closes. The caller holds mu.
func (n *Net) changeSignal() chan struct{} {
	if n.changed == nil {
		n.changed = make(chan struct{})
	}
	return n.changed
}

type listener struct {
	net     *Net
	address string
	conns   chan net.Conn
	stop    chan struct{}
	once    sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.stop:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		close(l.stop)
		l.net.mu.Lock()
		if l.net.listeners[l.address] == l {
			delete(l.net.listeners, l.address)
		}
		l.net.mu.Unlock()
	})
	return nil
}

func (l *listener) Addr() net.Addr { return address(l.address) }

type address string

func (address) Network() string  { return "pipe" }
func (a address) String() string { return string(a) }

// conn is one end of a stream.
type conn struct {
	net.Conn
	net      *Net
	from, to string
	done     chan struct{}

	mu       sync.Mutex
	deadline time.Time // write deadline
}

// Write waits while the link is cut, or its limit is below the size of b.
func (c *conn) Write(b []byte) (int, error) {
	for {
		c.net.mu.Lock()
		link := [2]string{c.from, c.to}
		limit := c.net.maxWrite[link]
		cut := c.net.cut[link] || (limit > 0 && len(b) > limit)
		changed := c.net.changeSignal()
		c.net.mu.Unlock()
		if !cut {
			return c.Conn.Write(b)
		}

		c.mu.Lock()
		deadline := c.deadline
		c.mu.Unlock()
		var timeout <-chan time.Time
		if !deadline.IsZero() {
			timer := time.NewTimer(time.Until(deadline))
			defer timer.Stop()
			timeout = timer.C
		}

		select {
		case <-changed:
		case <-timeout:
			if c.closed() {
				return 0, net.ErrClosed
			}
			return 0, os.ErrDeadlineExceeded
		case <-c.done:
			return 0, net.ErrClosed
		}
	}
}

// Delay waits for d, or until stream, which must come from a Net, is closed at this end. A wrapper that
// slows a stream down calls Delay instead of time.Sleep. Closing a socket ends its reads and writes at
// once, and libraries rely on that: a goroutine that slept on would outlive its synctest bubble.
func Delay(stream net.Conn, d time.Duration) {
	select {
	case <-time.After(d):
	case <-stream.(*conn).done:
	}
}

// Read waits for bytes of the other end.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && c.closed() {
		err = net.ErrClosed
	}
	return n, err
}

// Close closes this end of the stream immediately. If the link is cut, the other end sees the close
// only when the link heals.
func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed() {
		return nil
	}
	close(c.done)

	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	delete(c.net.conns, c)
	if !c.net.cut[[2]string{c.from, c.to}] {
		return c.Conn.Close()
	}

	if c.net.pendingClose == nil {
		c.net.pendingClose = map[*conn]bool{}
	}
	c.net.pendingClose[c] = true
	return c.Conn.SetDeadline(time.Unix(1, 0)) // ends reads and writes at this end
}

func (c *conn) closed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

func (c *conn) SetDeadline(t time.Time) error {
	return c.ifOpen(func() error { c.deadline = t; return c.Conn.SetDeadline(t) })
}

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.ifOpen(func() error { return c.Conn.SetReadDeadline(t) })
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.ifOpen(func() error { c.deadline = t; return c.Conn.SetWriteDeadline(t) })
}

// ifOpen calls set under mu unless the stream is closed.
func (c *conn) ifOpen(set func() error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed() {
		return net.ErrClosed
	}
	return set()
}

func (c *conn) LocalAddr() net.Addr  { return address(c.from) }
func (c *conn) RemoteAddr() net.Addr { return address(c.to) }
