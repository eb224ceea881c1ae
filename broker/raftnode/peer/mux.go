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
	"time"

	"github.com/rs/zerolog"

	"queen/internal/base/authfail"
)

// Connection limits. dialTimeout includes the handshake.
const (
	handshakeTimeout  = 5 * time.Second
	dialTimeout       = 5 * time.Second
	rejectLogInterval = time.Minute // minimum time between two log lines about rejected streams
)

// MaxHandshakes is how many accepted connections may be in the handshake at once. Beyond that, the
// oldest handshake is aborted.
const MaxHandshakes = 64

var errDialTimeout = fmt.Errorf(
	"handshake timed out after %s: the peer is overloaded, hung or not a queen node",
	dialTimeout)

// Options configures a Mux. Self, Token, Listener, ClusterID and Now are required.
type Options struct {
	Self     Member
	Token    string
	Listener net.Listener // closed by Mux.Close
	// Dial opens a connection to host:port. Nil: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// TLS returns a new configuration of mutual TLS for each connection. Nil: no encryption.
	TLS func() *tls.Config
	// Failures is told of each wrong token or certificate. It may be nil.
	Failures *authfail.Guard
	// ClusterID returns the cluster ID, or zeros while it is not known.
	ClusterID func() [16]byte
	// Recovered reports whether the cluster was made by a recovery. Nil means false. The members of such a
	// cluster get its ID with their first snapshot. So a node that votes or leads without an ID belongs to
	// another cluster, and has not replayed its log yet. Its raft streams are rejected.
	Recovered func() bool
	// ClusterVersion returns the cluster version. No stream is opened to a node that does not
	// support this version. Nil means 1.
	ClusterVersion func() int
	// MinPeerVersion is the version that a node must support even if the cluster version is lower.
	MinPeerVersion int
	// MaxVersion is the highest cluster version that this node supports, at most 32; 0 means 1.
	MaxVersion int
	Now        func() time.Time
	Log        zerolog.Logger
}

func (o *Options) setDefaults() {
	o.MaxVersion = max(o.MaxVersion, 1)
	if o.ClusterVersion == nil {
		o.ClusterVersion = func() int { return 1 }
	}
	if o.Dial == nil {
		dialer := &net.Dialer{Timeout: dialTimeout}
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}
	}
	o.wrapTLS()
}

// Mux accepts streams from the other nodes of a cluster and opens streams to them.
type Mux struct {
	opts    Options
	raft    *kindListener
	forward *kindListener
	stop    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup

	mu          sync.Mutex
	accepted    map[net.Conn]bool // accepted connections
	handshaking []net.Conn        // connections still in the handshake, oldest first
	callers     []Caller          // see TakeCallers
	lastLogged  time.Time
	suppressed  int
}

// New returns a Mux that is already accepting connections.
func New(o Options) (*Mux, error) {
	if o.Self.ID == "" || o.Token == "" || o.Listener == nil || o.ClusterID == nil || o.Now == nil {
		return nil, errors.New("peer: Self.ID, Token, Listener, ClusterID and Now are required")
	}
	if o.MaxVersion > maxVersion {
		return nil, fmt.Errorf("peer: MaxVersion is %d, the handshake allows %d", o.MaxVersion, maxVersion)
	}

	o.setDefaults()
	m := &Mux{opts: o, stop: make(chan struct{}), accepted: map[net.Conn]bool{}}
	address := raftAddr(o.Self.Address())
	if o.Self.Raft == "" { // the address is unknown until a cluster adds this node
		address = raftAddr(o.Self.ID)
	}
	m.raft = &kindListener{mux: m, address: address, conns: make(chan net.Conn), stop: make(chan struct{})}
	m.forward = &kindListener{mux: m, address: address, conns: make(chan net.Conn), stop: make(chan struct{})}
	m.wg.Go(m.acceptLoop)
	return m, nil
}

// Listener returns a listener for the streams of one kind. Closing it does not close the mux.
func (m *Mux) Listener(k Kind) net.Listener {
	if k == Raft {
		return m.raft
	}
	return m.forward
}

// ProbeClusterID returns a member's cluster ID, or zeros if the member does not know it.
func (m *Mux) ProbeClusterID(ctx context.Context, to, address string) ([16]byte, error) {
	c, clusterID, err := m.dial(ctx, to, address, Probe, m.opts.ClusterVersion())
	if err != nil {
		return clusterID, err
	}
	return clusterID, ignoreClosed(c.Close())
}

// ProbeVersion returns nil if a member confirms that it supports a cluster version, and ErrTooOld
// if the member rejects the version.
func (m *Mux) ProbeVersion(ctx context.Context, to, address string, version int) error {
	c, _, err := m.dial(ctx, to, address, Probe, version)
	if err != nil {
		return err
	}
	return ignoreClosed(c.Close())
}

// NewDialer returns a Mux that accepts no connections. It needs no Listener, and must not be closed.
func NewDialer(o Options) *Mux {
	o.setDefaults()
	return &Mux{opts: o}
}

// HasClusterID reports whether this node knows the ID of its cluster.
func (m *Mux) HasClusterID() bool { return m.opts.ClusterID() != [clusterIDLen]byte{} }

// Caller is a node that has connected to this node with the right token and with a cluster ID.
type Caller struct {
	ID           string
	Host         string // where the connection came from
	OtherCluster bool   // the node was rejected with ErrWrongCluster
}

// maxCallers limits the result of TakeCallers.
const maxCallers = 64

// TakeCallers returns the nodes that have connected since the previous call. A node is in the result
// before its stream reaches a listener.
func (m *Mux) TakeCallers() []Caller {
	m.mu.Lock()
	defer m.mu.Unlock()
	callers := m.callers
	m.callers = nil
	return callers
}

// recordCaller records the client of a handshake that has ended with err.
func (m *Mux) recordCaller(c net.Conn, h hello, err error) {
	caller := Caller{ID: h.from, OtherCluster: errors.Is(err, ErrWrongCluster)}
	if h.clusterID == [clusterIDLen]byte{} || (err != nil && !caller.OtherCluster) {
		return
	}
	caller.Host, _, _ = net.SplitHostPort(c.RemoteAddr().String()) // only for messages
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.callers) < maxCallers && !slices.Contains(m.callers, caller) {
		m.callers = append(m.callers, caller)
	}
}

// Dial opens a stream of one kind to a member. address is the member's address in raft's
// configuration.
func (m *Mux) Dial(ctx context.Context, to, address string, k Kind) (net.Conn, error) {
	c, _, err := m.dial(ctx, to, address, k, m.opts.ClusterVersion())
	if err == nil && k == Forward {
		discardOnClose(c)
	}
	return c, err
}

// discardOnClose makes Close drop the bytes that the peer has not received. Otherwise the kernel delivers
// them once a partition has ended, and a command is applied long after its client was told of the failure.
func discardOnClose(c net.Conn) {
	if secure, ok := c.(tlsConn); ok {
		c = secure.NetConn()
	}
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection is already broken
	}
}

func (m *Mux) dial(
	ctx context.Context, to, address string, k Kind, version int,
) (net.Conn, [clusterIDLen]byte, error) {
	var clusterID [clusterIDLen]byte
	member := ParseMember(to, address)
	if member.Raft == "" {
		return nil, clusterID, noAddressError(to, address)
	}

	ctx, cancel := context.WithTimeoutCause(ctx, dialTimeout, errDialTimeout)
	defer cancel()
	c, err := m.opts.Dial(ctx, member.Raft)
	if err != nil {
		return nil, clusterID, err
	}

	// c must not be reassigned, because this callback may still run after dial has returned.
	stop := context.AfterFunc(ctx, func() { closeConn(c) })
	clusterID, err = clientHandshake(c, m.opts.Token, hello{
		kind:      k,
		version:   max(version, m.opts.MinPeerVersion),
		clusterID: m.opts.ClusterID(),
		from:      m.opts.Self.ID,
		to:        to,
	})
	if !stop() { // ctx closed the connection; report why
		err = silentError{context.Cause(ctx)}
	}
	if errors.Is(err, ErrTooOld) && version < m.opts.MinPeerVersion {
		err = ErrUnsupportedBuild
	}
	if errors.Is(err, errOtherRelease) || errors.Is(err, ErrUnsupportedBuild) {
		// The peer's log lacks the reason or the remedy, so this node has to log it.
		m.logRejected(c, hello{from: to}, err)
	}
	if err != nil {
		return nil, clusterID, errors.Join(fmt.Errorf("node %s at %s: %w", to, member.Raft, err),
			ignoreClosed(c.Close()))
	}
	return c, clusterID, nil
}

func (m *Mux) acceptLoop() {
	for {
		c, err := m.opts.Listener.Accept()
		if err != nil {
			select {
			case <-m.stop:
				return
			default:
			}
			if errors.Is(err, net.ErrClosed) {
				return
			}

			m.opts.Log.Error().Err(err).Msg("failed to accept peer connection")
			select {
			case <-time.After(time.Second): // probably out of file descriptors
				continue
			case <-m.stop:
				return
			}
		}

		if m.trackConn(c, true) { // before the next Accept, so that a burst cannot exceed MaxHandshakes
			m.wg.Go(func() { m.handleConn(c) })
		}
	}
}

func (m *Mux) handleConn(c net.Conn) {
	timeout := time.AfterFunc(handshakeTimeout, func() { closeConn(c) })
	h, err := serverHandshake(c, m.opts)
	unauthenticated := errors.Is(err, errBadProof) || errors.As(err, new(*tls.CertificateVerificationError))
	// Fail may delay the reply. Meanwhile the connection still counts as a pending handshake, so
	// trackConn can evict it in favour of a real peer.
	if unauthenticated {
		m.opts.Failures.Fail(context.Background(), c.RemoteAddr().String(), err.Error())
		rejectProof(c)
	}

	if !timeout.Stop() && err == nil {
		err = errors.New("handshake timed out")
	}
	m.finishHandshake(c)
	m.recordCaller(c, h, err)

	if err == nil && h.kind != Probe {
		l := m.Listener(h.kind).(*kindListener)
		select {
		case l.conns <- &acceptedConn{Conn: c, mux: m}:
			return
		case <-l.stop:
		case <-m.stop:
		}
	} else if err != nil && !unauthenticated {
		m.logRejected(c, h, err)
	}

	m.trackConn(c, false)
	closeConn(c)
}

// finishHandshake records the end of a handshake.
func (m *Mux) finishHandshake(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.handshaking = slices.DeleteFunc(m.handshaking, func(other net.Conn) bool { return other == c })
}

// trackConn adds or removes an accepted connection. If the mux is closed, trackConn closes the
// connection and returns false.
func (m *Mux) trackConn(c net.Conn, add bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !add {
		delete(m.accepted, c)
		return true
	}

	select {
	case <-m.stop:
		closeConn(c)
		return false
	default:
	}

	// Unauthenticated clients must not exhaust the file descriptors. A real peer completes its
	// handshake quickly, so evict the oldest pending handshake.
	if len(m.handshaking) == MaxHandshakes {
		closeConn(m.handshaking[0])
		m.handshaking = m.handshaking[1:]
	}
	m.handshaking = append(m.handshaking, c)
	m.accepted[c] = true
	return true
}

// logRejected logs a rejected stream, at most once a minute, so that unauthenticated clients cannot
// fill the log.
func (m *Mux) logRejected(c net.Conn, h hello, err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return // a port scan, or a node that stops
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.opts.Now()
	if !m.lastLogged.IsZero() && now.Sub(m.lastLogged) < rejectLogInterval {
		m.suppressed++
		return
	}

	e := m.opts.Log.Warn().AnErr("why", err).Str("from", c.RemoteAddr().String())
	if h.from != "" {
		e = e.Str("node", h.from)
	}
	if m.suppressed > 0 {
		e = e.Int("more", m.suppressed)
	}
	m.lastLogged = now
	m.suppressed = 0
	e.Msg("rejected peer connection")
}

// Close stops accepting and closes the accepted streams, because raft leaves them open. Streams
// from Dial stay open: their callers close them.
func (m *Mux) Close() error {
	var err error
	m.once.Do(func() {
		m.mu.Lock()
		close(m.stop)
		for c := range m.accepted {
			closeConn(c)
		}
		m.mu.Unlock()
		err = ignoreClosed(m.opts.Listener.Close())
	})
	m.wg.Wait()
	return err
}

// closeConn closes an abandoned connection and ignores the error.
func closeConn(c net.Conn) { _ = c.Close() }

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// kindListener is the listener for streams of one kind.
type kindListener struct {
	mux     *Mux
	address raftAddr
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
	case <-l.mux.stop:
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

// raftAddr is an address of raft's configuration.
type raftAddr string

// Network implements net.Addr.
func (raftAddr) Network() string { return "queen" }

func (n raftAddr) String() string { return string(n) }

// acceptedConn is an accepted connection. Its user or the mux closes it.
type acceptedConn struct {
	net.Conn
	mux *Mux
}

// Close closes the connection and removes it from the mux.
func (s *acceptedConn) Close() error {
	s.mux.trackConn(s.Conn, false)
	return s.Conn.Close()
}
