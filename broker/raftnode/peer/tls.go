package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
)

// wrapTLS adds TLS to accepted and dialled connections. The token handshake then follows as it does
// without TLS. Either all nodes of a cluster use TLS, or none.
func (o *Options) wrapTLS() {
	if o.TLS == nil {
		return
	}

	newConfig := func() *tls.Config {
		config := o.TLS()
		// Otherwise a new connection begins with small packets, and a probe of the MTU would pass.
		config.DynamicRecordSizingDisabled = true
		return config
	}
	o.Listener = tlsListener{Listener: o.Listener, config: newConfig}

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

		config := newConfig()
		config.ServerName = host
		client := tls.Client(c, config)
		if err := client.HandshakeContext(ctx); err != nil {
			if ctx.Err() != nil {
				err = silentError{err}
			}
			return nil, errors.Join(fmt.Errorf("TLS handshake with %s: %w", address, err), ignoreClosed(c.Close()))
		}
		return tlsConn{Conn: client}, nil
	}
}

// tlsListener adds TLS to accepted connections. The TLS handshake counts towards handshakeTimeout.
type tlsListener struct {
	net.Listener
	config func() *tls.Config
}

// Accept waits for a connection.
func (l tlsListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tlsConn{Conn: tls.Server(c, l.config())}, nil
}

// tlsConn is a TLS connection that closes without sending close_notify, which could block. Every
// protocol used here delimits its own messages.
type tlsConn struct{ *tls.Conn }

// Close closes the connection.
func (c tlsConn) Close() error { return c.NetConn().Close() }
