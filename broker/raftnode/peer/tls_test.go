package peer

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/testutil/certtest"
	"queen/internal/testutil/pipenet"
)

// nodeTLSConfig returns the TLS configuration of a node at an IP address.
func nodeTLSConfig(t *testing.T, a *certtest.Authority, ip string) *tls.Config {
	t.Helper()
	cert, key := a.Node(t, ip)
	return a.Open(t, cert, key).Mutual()
}

// TestTLSEncryptsStreams checks that a stream with TLS carries bytes both ways, and that the bytes
// are not readable on the wire.
func TestTLSEncryptsStreams(t *testing.T) {
	ca := certtest.New(t)
	a, _, _ := openTLS(t, nil, "1", nodeTLSConfig(t, ca, "127.0.0.1"))
	b, address, seen := openTLS(t, nil, "2", nodeTLSConfig(t, ca, "127.0.0.1"))
	go func() {
		c, err := b.Listener(Raft).Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(c, c)
		closeConn(c)
	}()

	c, err := a.Dial(t.Context(), "2", address, Raft)
	if err != nil {
		t.Fatal(err)
	}

	text := strings.Repeat("a record of somebody ", 100)
	if _, err := io.WriteString(c, text); err != nil {
		t.Fatal(err)
	}
	back := make([]byte, len(text))
	if _, err := io.ReadFull(c, back); err != nil || string(back) != text {
		t.Errorf("%q, %v", back, err)
	}

	closeConn(c)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if got := seen(); len(got) < len(text) || strings.Contains(got, "somebody") ||
		strings.Contains(got, handshakeMagic) {
		t.Errorf("on the wire: %q", got)
	}
}

// TestTLSRejectsInvalidPeers checks that a node gets no stream without TLS, with a certificate from
// another CA, or with a certificate for another host.
func TestTLSRejectsInvalidPeers(t *testing.T) {
	ca, other := certtest.New(t), certtest.New(t)
	good := nodeTLSConfig(t, ca, "127.0.0.1")
	// This client trusts the cluster's CA, but its certificate comes from another CA.
	foreignCert := nodeTLSConfig(t, other, "127.0.0.1")
	foreignCert.RootCAs = good.RootCAs

	for _, c := range []struct {
		name           string
		client, server *tls.Config
		want           string
	}{
		{"server without TLS", good, nil, "first record does not look like a TLS handshake"},
		{"client certificate from another CA", foreignCert, good, "unknown certificate authority"},
		{"server certificate from another CA", good, nodeTLSConfig(t, other, "127.0.0.1"),
			"certificate signed by unknown authority"},
		{"server certificate for another host", good, nodeTLSConfig(t, ca, "127.0.0.9"), "127.0.0.9, not 127.0.0.1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, _, _ := openTLS(t, nil, "1", c.client)
			b, address, _ := openTLS(t, nil, "2", c.server)
			mustReject(t, a, b, address, c.want)
			if _, err := a.ProbeClusterID(t.Context(), "2", address); !IsRejected(err) {
				t.Errorf("the peer does not count as running: %v", err)
			}
		})
	}
}

// TestPlaintextClientIsRejected checks that a node without TLS is rejected, and that its error
// names the likely reason once the server has closed the connection.
func TestPlaintextClientIsRejected(t *testing.T) {
	ca := certtest.New(t)
	synctest.Test(t, func(t *testing.T) {
		var n pipenet.Net
		a, _, _ := openTLS(t, &n, "1", nil)
		b, address, _ := openTLS(t, &n, "2", nodeTLSConfig(t, ca, "127.0.0.1"))
		mustReject(t, a, b, address, "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := a.ProbeClusterID(ctx, "2", address); !IsRejected(err) {
			t.Errorf("the peer does not count as running: %v", err)
		}
	})

	local, remote := net.Pipe()
	closeConn(remote)
	if _, err := clientHandshake(local, "secret", hello{kind: Raft, from: "1", to: "2"}); err == nil ||
		!strings.Contains(err.Error(), "QUEEN_RAFT_TLS_CERT") {
		t.Error(err)
	}
	closeConn(local)
}

// mustReject checks that b accepts no stream from a.
func mustReject(t *testing.T, a, b *Mux, address, want string) {
	t.Helper()
	go func() {
		if c, err := b.Listener(Raft).Accept(); err == nil {
			t.Error("stream was accepted")
			closeConn(c)
		}
	}()
	s, err := a.Dial(t.Context(), "2", address, Raft)
	if err == nil {
		closeConn(s)
		t.Fatal("dial succeeded")
	}
	if !strings.Contains(err.Error(), want) {
		t.Errorf("%v, want %q", err, want)
	}
}

// openTLS opens a Mux on n, or on TCP if n is nil. It also returns its address and a function that
// reports the raw bytes received.
func openTLS(t *testing.T, n *pipenet.Net, id string, c *tls.Config) (*Mux, string, func() string) {
	t.Helper()
	listen, dial := func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") },
		(func(context.Context, string) (net.Conn, error))(nil)
	if n != nil {
		listen, dial = func() (net.Listener, error) { return n.Listen("127.0.0.1:740" + id) },
			n.Dialer("127.0.0.1:740"+id)
	}
	l, err := listen()
	if err != nil {
		t.Fatal(err)
	}

	self := Member{ID: id, Raft: l.Addr().String(), HTTP: "127.0.0.1:1"}
	tap := &recordingListener{Listener: l}
	var config func() *tls.Config
	if c != nil {
		config = c.Clone
	}
	p, err := New(Options{
		Self:     self,
		Token:    "secret",
		Listener: tap,
		Dial:     dial,
		TLS:      config,
		ClusterID: func() [16]byte {
			return [16]byte{}
		},
		Now: time.Now,
		Log: zerolog.Nop(),
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p, self.Address(), tap.text
}

// recordingListener records what its connections read.
type recordingListener struct {
	net.Listener
	mu   sync.Mutex
	read []byte
}

func (l *recordingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return &recordingConn{Conn: c, listener: l}, err
}

func (l *recordingListener) text() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.read)
}

type recordingConn struct {
	net.Conn
	listener *recordingListener
}

func (c *recordingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.listener.mu.Lock()
	defer c.listener.mu.Unlock()
	c.listener.read = append(c.listener.read, b[:n]...)
	return n, err
}
