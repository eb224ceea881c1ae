package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

// greetingLimit is the time limit of a greeting, dialLimit that of connecting and greeting
// together.
const (
	greetingLimit = 5 * time.Second
	dialLimit     = 5 * time.Second
	saysEvery     = time.Minute // minimum time between two log lines about refused streams
	maxGreetings  = 64          // at the same time; above this, the oldest greeting is cancelled
)

var errSilent = fmt.Errorf("it did not greet within %s: it is overloaded or stopped, or something else answers there",
	dialLimit)

// Options of a Port. All but Dial and TLS are required.
type Options struct {
	Self     Member
	Token    string
	Listener net.Listener // the port closes it
	// Dial opens a connection to host:port. Nil: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	TLS  *tls.Config // both ends must show certificates; nil: streams are not encrypted
	// Seed returns the seed of the cluster, or zeros while it is not known.
	Seed func() [16]byte
	// Begun says that the node's log belongs to a cluster, even if its seed is not known.
	Begun bool
	Now   func() time.Time
	Log   zerolog.Logger
}

// Mux accepts streams from the other nodes of a cluster and opens streams to them.
type Mux struct {
	o       Options
	raft    *kindListener
	forward *kindListener
	heard   atomic.Bool // another node has reported the seed of its cluster
	begun   atomic.Bool // there is a cluster, even if its seed is not known
	stop    chan struct{}
	once    sync.Once
	done    sync.WaitGroup

	mu    sync.Mutex
	open  map[net.Conn]Kind // accepted connections; 0 during the greeting
	fresh []net.Conn        // those still in the greeting, oldest first
	said  time.Time
	quiet int
}

// New returns a port that is accepting streams.
func New(o Options) (*Mux, error) {
	if o.Self.ID == "" || o.Token == "" || o.Listener == nil || o.Seed == nil || o.Now == nil {
		return nil, errors.New("peer port: id, token, listener, seed and clock are needed")
	}
	if o.Dial == nil {
		dialer := &net.Dialer{Timeout: dialLimit}
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}
	}
	o.secure()
	p := &Mux{o: o, stop: make(chan struct{}), open: map[net.Conn]Kind{}}
	p.begun.Store(o.Begun)
	address := named(o.Self.Address())
	if o.Self.Raft == "" { // its address is not known yet: the cluster that adds this node will tell
		address = named(o.Self.ID)
	}
	p.raft = &kindListener{port: p, address: address, conns: make(chan net.Conn), stop: make(chan struct{})}
	p.forward = &kindListener{port: p, address: address, conns: make(chan net.Conn), stop: make(chan struct{})}
	p.done.Go(p.accept)
	return p, nil
}

// Lane returns a listener for the streams of one kind. Closing it does not close the port.
func (p *Mux) Lane(k Kind) net.Listener {
	if k == Raft {
		return p.raft
	}
	return p.forward
}

// Seed asks a member for the seed of its cluster. Zeros mean that it has heard of none. If the
// member knows of a cluster but not its seed, that is an error.
func (p *Mux) Seed(ctx context.Context, to, address string) ([16]byte, error) {
	c, seed, err := p.dial(ctx, to, address, Ask)
	if err != nil {
		return seed, err
	}
	return seed, ignoreClosed(c.Close())
}

// Begin records that there is a cluster, because a leader has called.
func (p *Mux) Begin() { p.begun.Store(true) }

// Heard says whether this node has heard of a cluster: a leader has called, or another node
// reported a seed in a greeting.
func (p *Mux) Heard() bool { return p.heard.Load() || p.begun.Load() }

// hear records the seed of another node, after its proof was verified.
func (p *Mux) hear(seed [16]byte) {
	if seed != [16]byte{} {
		p.heard.Store(true)
	}
}

// Dial opens a stream of one kind to a member. address is the one in raft's configuration.
func (p *Mux) Dial(ctx context.Context, to, address string, k Kind) (net.Conn, error) {
	c, _, err := p.dial(ctx, to, address, k)
	return c, err
}

func (p *Mux) dial(ctx context.Context, to, address string, k Kind) (net.Conn, [seedLen]byte, error) {
	var seed [seedLen]byte
	m := Parse(to, address)
	if m.Raft == "" {
		return nil, seed, errUnreachable(to, address)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, dialLimit, errSilent)
	defer cancel()
	c, err := p.o.Dial(ctx, m.Raft)
	if err != nil {
		return nil, seed, err
	}
	stop := context.AfterFunc(ctx, func() { drop(c) }) // c must not be reassigned: this may still run after the return
	seed, err = greet(c, p.o.Token, hello{kind: k, seed: p.o.Seed(), from: p.o.Self.ID, to: to})
	if !stop() { // the deadline closed the stream, which is all that greet noticed
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, seed, errors.Join(fmt.Errorf("node %s at %s: %w", to, m.Raft, err), ignoreClosed(c.Close()))
	}
	p.hear(seed)
	return c, seed, nil
}

func (p *Mux) accept() {
	for {
		c, err := p.o.Listener.Accept()
		if err != nil {
			select {
			case <-p.stop:
				return
			default:
			}
			if errors.Is(err, net.ErrClosed) {
				return
			}
			p.o.Log.Error().Err(err).Msg("a connection of another node was not accepted")
			select {
			case <-time.After(time.Second): // out of file descriptors: some will be released meanwhile
				continue
			case <-p.stop:
				return
			}
		}
		p.done.Go(func() { p.receive(c) })
	}
}

func (p *Mux) receive(c net.Conn) {
	if !p.note(c, true) {
		return
	}
	limit := time.AfterFunc(greetingLimit, func() { drop(c) })
	h, err := answer(c, p.o.Token, p.o.Self.ID, p.o.Seed(), p.begun.Load())
	if !limit.Stop() && err == nil {
		err = errors.New("the greeting took too long")
	}
	p.greeted(c, h.kind)
	if err == nil {
		p.hear(h.seed)
	}
	if err == nil && h.kind != Ask {
		lane := p.Lane(h.kind).(*kindListener)
		select {
		case lane.conns <- &stream{Conn: c, port: p}:
			return
		case <-lane.stop:
		case <-p.stop:
		}
	} else if err != nil {
		p.say(c, h, err)
	}
	p.note(c, false)
	drop(c)
}

// greeted records the end of a greeting.
func (p *Mux) greeted(c net.Conn, k Kind) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[c] = k
	p.fresh = slices.DeleteFunc(p.fresh, func(one net.Conn) bool { return one == c })
}

// stream is an accepted connection. Its user or the port closes it.
type stream struct {
	net.Conn
	port *Mux
}

// Close closes it.
func (s *stream) Close() error {
	s.port.note(s.Conn, false)
	return s.Conn.Close()
}

// note adds or removes an accepted connection. It returns false if the port is closed; then it has
// closed the connection.
func (p *Mux) note(c net.Conn, add bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !add {
		delete(p.open, c)
		return true
	}
	select {
	case <-p.stop:
		drop(c)
		return false
	default:
	}
	// strangers must not use up the file descriptors; a real node greets at once, so it is never
	// the oldest
	if len(p.fresh) == maxGreetings {
		drop(p.fresh[0])
		p.fresh = p.fresh[1:]
	}
	p.fresh = append(p.fresh, c)
	p.open[c] = 0
	return true
}

// CloseAccepted closes all accepted streams of one kind. The other ends will open new ones.
func (p *Mux) CloseAccepted(k Kind) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c, kind := range p.open {
		if kind == k {
			drop(c)
		}
	}
}

// say logs a refused stream, at most once a minute, so that strangers cannot fill the log.
func (p *Mux) say(c net.Conn, h hello, err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return // a port scan, or a node that stops
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.o.Now()
	if !p.said.IsZero() && now.Sub(p.said) < saysEvery {
		p.quiet++
		return
	}
	e := p.o.Log.Warn().AnErr("why", err).Str("from", c.RemoteAddr().String())
	if h.from != "" {
		e = e.Str("node", h.from)
	}
	if p.quiet > 0 {
		e = e.Int("more", p.quiet)
	}
	p.said = now
	p.quiet = 0
	e.Msg("a stream of another node was refused")
}

// Close stops accepting and closes the accepted streams, because raft leaves them open. Dialled
// streams belong to their users.
func (p *Mux) Close() error {
	var err error
	p.once.Do(func() {
		p.mu.Lock()
		close(p.stop)
		for c := range p.open {
			drop(c)
		}
		p.mu.Unlock()
		err = ignoreClosed(p.o.Listener.Close())
	})
	p.done.Wait()
	return err
}

// drop closes a connection that nobody uses. The other end notices, and nothing can be lost.
func drop(c net.Conn) { _ = c.Close() }

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// kindListener is the listener for streams of one kind.
type kindListener struct {
	port    *Mux
	address named
	conns   chan net.Conn
	stop    chan struct{}
	once    sync.Once
}

var _ net.Listener = (*kindListener)(nil)

// Accept waits for a stream.
func (l *kindListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.stop:
	case <-l.port.stop:
	}
	return nil, net.ErrClosed
}

// Close ends Accept.
func (l *kindListener) Close() error {
	l.once.Do(func() { close(l.stop) })
	return nil
}

// Addr returns the node's address as in raft's configuration.
func (l *kindListener) Addr() net.Addr { return l.address }

// named is an address of raft's configuration.
type named string

// Network is always the same.
func (named) Network() string { return "queen" }

func (n named) String() string { return string(n) }
