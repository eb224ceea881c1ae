package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
)

// TLSFiles names the PEM files that a node needs to use TLS with the others. Either all nodes of a
// cluster use TLS, or none.
type TLSFiles struct {
	// this node's certificate, issued for the host of its raft address, followed by its chain; and
	// its key
	Cert, Key string
	CA        string // the CA that signs the certificates of all nodes
}

// Load reads the files. Both ends of a stream must show a certificate signed by the CA. The
// greeting then follows as it does without TLS.
func (f TLSFiles) Load() (*tls.Config, error) {
	cert, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", f.Cert, f.Key, err)
	}
	text, err := os.ReadFile(f.CA)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate in PEM", f.CA)
	}
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{cert},
		RootCAs:      pool,
		ClientCAs:    pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}, nil
}

// wrapTLS adds TLS to accepted and dialled connections.
func (o *Options) wrapTLS() {
	if o.TLS == nil {
		return
	}
	o.Listener = tlsListener{Listener: o.Listener, config: o.TLS}
	plain := o.Dial
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		c, err := plain(ctx, address)
		if err != nil {
			return nil, err
		}
		config := o.TLS.Clone()
		config.ServerName = host
		client := tls.Client(c, config)
		if err := client.HandshakeContext(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("TLS with the node at %s: %w", address, err), ignoreClosed(c.Close()))
		}
		return tlsConn{Conn: client}, nil
	}
}

// tlsListener adds TLS to accepted connections. The handshake counts towards the time limit of the
// greeting.
type tlsListener struct {
	net.Listener
	config *tls.Config
}

// Accept waits for a connection.
func (l tlsListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tlsConn{Conn: tls.Server(c, l.config)}, nil
}

// tlsConn is a TLS stream that closes at once. TLS would wait until the other end accepts its
// closing message, which is not needed: every protocol here marks its own end.
type tlsConn struct{ *tls.Conn }

// Close closes the connection.
func (c tlsConn) Close() error { return c.NetConn().Close() }
