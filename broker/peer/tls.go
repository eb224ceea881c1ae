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
	// Cert holds this node's certificate, followed by the certificate chain. The certificate must
	// be issued for the host of the node's raft address. Key holds the certificate's private key.
	Cert, Key string
	CA        string // the CA that signs the certificates of all nodes
}

// Load reads the files. Both ends of a stream must present a certificate signed by the CA. The
// token handshake then follows as it does without TLS.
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
		return nil, fmt.Errorf("no PEM certificate in %s", f.CA)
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
			return nil, errors.Join(fmt.Errorf("TLS handshake with %s: %w", address, err), ignoreClosed(c.Close()))
		}
		return tlsConn{Conn: client}, nil
	}
}

// tlsListener adds TLS to accepted connections. The TLS handshake counts towards handshakeTimeout.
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

// tlsConn is a TLS connection that closes without sending close_notify, which could block. Every
// protocol used here delimits its own messages.
type tlsConn struct{ *tls.Conn }

// Close closes the connection.
func (c tlsConn) Close() error { return c.NetConn().Close() }
