package node

import (
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

// Per-connection limits. They leave ample time for a long poll (at most 30 s) and for the largest
// body (48 MiB).
const (
	readHeaderTimeout = 10 * time.Second
	readTimeout       = 2 * time.Minute
	writeTimeout      = 3 * time.Minute
	idleTimeout       = 2 * time.Minute
	maxHeaderBytes    = 64 << 10
)

// requestTracker tracks requests that have not been fully received. A client that stalls in the
// middle of one could delay shutdown indefinitely, so abortReads interrupts them. Fully received
// requests still get their response.
type requestTracker struct {
	next http.Handler

	mu       sync.Mutex
	reading  map[*trackedBody]struct{} // bodies that have not been read completely
	newConns map[net.Conn]struct{}     // connections without a complete header yet
}

func newRequestTracker(next http.Handler) *requestTracker {
	return &requestTracker{next: next, reading: make(map[*trackedBody]struct{}), newConns: make(map[net.Conn]struct{})}
}

var _ http.Handler = (*requestTracker)(nil)

// ServeHTTP implements http.Handler.
func (t *requestTracker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Body == nil || r.Body == http.NoBody {
		t.next.ServeHTTP(w, r)
		return
	}
	body := &trackedBody{ReadCloser: r.Body, tracker: t, conn: http.NewResponseController(w)}
	t.mu.Lock()
	t.reading[body] = struct{}{}
	t.mu.Unlock()
	defer t.untrack(body)
	clone := *r // a handler may not change the request
	clone.Body = body
	t.next.ServeHTTP(w, &clone)
}

// onConnState is called by the server when the state of a connection changes.
func (t *requestTracker) onConnState(c net.Conn, s http.ConnState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s == http.StateNew {
		t.newConns[c] = struct{}{}
	} else {
		delete(t.newConns, c)
	}
}

func (t *requestTracker) untrack(body *trackedBody) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.reading, body)
}

// abortReads interrupts the reads in progress and returns their number.
func (t *requestTracker) abortReads() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for body := range t.reading {
		if body.conn.SetReadDeadline(time.Unix(1, 0)) == nil { // fails when the connection is gone
			n++
		}
	}
	for c := range t.newConns {
		_ = c.Close() // its reader gets an error
		n++
	}
	return n
}

// trackedBody is a request body that notifies its tracker when reading ends.
type trackedBody struct {
	io.ReadCloser
	tracker *requestTracker
	conn    *http.ResponseController
}

// Read implements io.Reader.
func (b *trackedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.tracker.untrack(b)
	}
	return n, err
}

// newServer returns a server that only speaks HTTP/1.1. The handler gets every request unchanged:
// no mux cleans its path first.
func newServer(handler *requestTracker, logger zerolog.Logger) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	return &http.Server{
		Handler:                      handler,
		ConnState:                    handler.onConnState,
		Protocols:                    &protocols,
		ReadHeaderTimeout:            readHeaderTimeout,
		ReadTimeout:                  readTimeout,
		WriteTimeout:                 writeTimeout,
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
	l.logger.Warn().Msg(strings.TrimSpace(string(text)))
	return len(text), nil
}
