package node

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/api"
)

// Limits for headers and idle connections. The limits for bodies and responses are in conn.go.
const (
	readHeaderTimeout = 10 * time.Second
	idleTimeout       = 2 * time.Minute
	maxHeaderBytes    = 16 << 10 // many tiny header lines take twelve times this memory once parsed
	// drainTimeout limits how long net/http discards a body that the handler has not read.
	drainTimeout = time.Second
)

// clientConnOf returns the clientConn of an accepted connection, which TLS may have wrapped.
func clientConnOf(c net.Conn) *clientConn {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	return c.(*clientConn)
}

// trackRequests reports the progress of each request to its connection.
func trackRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := api.ConnOf(r.Context()).(*clientConn)
		if conn.listener.waiting.Load() {
			w.Header().Set("Connection", "close")
		}

		conn.setPhase(phaseReceiving)
		if r.Body == http.NoBody {
			conn.setPhase(phaseHandling)
			next.ServeHTTP(w, r)
			return
		}

		conn.renewReadDeadline()
		clone := *r // a handler may not change the request
		clone.Body = trackedBody{ReadCloser: r.Body, conn: conn}
		next.ServeHTTP(w, &clone)
		conn.Drain(drainTimeout)
	})
}

// trackConnState reports the end of each request to its connection.
func trackConnState(c net.Conn, state http.ConnState) {
	if state == http.StateIdle {
		clientConnOf(c).setPhase(phaseIdle)
	}
}

// trackedBody is a request body that reports its end or failure to the connection.
type trackedBody struct {
	io.ReadCloser
	conn *clientConn
}

// Read implements io.Reader.
func (b trackedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.conn.setPhase(phaseHandling)
	}
	return n, err
}

// newServer returns a server that only speaks HTTP/1.1. The handler gets every request unchanged:
// no mux cleans its path first. The server needs a limitListener.
func newServer(handler http.Handler, logger zerolog.Logger) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	return &http.Server{
		Handler: trackRequests(handler),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return api.WithConn(ctx, clientConnOf(c))
		},
		ConnState:                    trackConnState,
		Protocols:                    &protocols,
		ReadHeaderTimeout:            readHeaderTimeout,
		IdleTimeout:                  idleTimeout,
		MaxHeaderBytes:               maxHeaderBytes,
		DisableGeneralOptionsHandler: true, // pass OPTIONS * to the handler too
		ErrorLog:                     log.New(errorLogWriter{logger: logger}, "", 0),
	}
}

// errorLogWriter writes net/http's own messages (a broken connection, a handler that panicked) to
// our log, one line each.
type errorLogWriter struct{ logger zerolog.Logger }

// Write implements io.Writer.
func (l errorLogWriter) Write(text []byte) (int, error) {
	line := strings.TrimSpace(string(text))
	if strings.HasPrefix(line, "http: TLS handshake error") { // caused by every TCP probe and port scan
		l.logger.Debug().Msg(line)
	} else {
		l.logger.Warn().Msg(line)
	}
	return len(text), nil
}
