package s3client

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

// maxConnAge is how long a connection is reused. A busy connection would otherwise stay with its
// address for ever, although the store's name has moved.
const maxConnAge = 5 * time.Minute

// connPool sends requests, and decides which connection each of them uses.
//
// A load balancer ties a connection to one server, so a connection can fail every request while new
// connections work. The pool of an http.Transport would reuse that connection for every retry, and
// offers no way to drop a single connection. So each connection here uses an http.Transport of its
// own.
//
// Invariants:
//   - A connection that has failed is closed, and the others are kept. A failure costs one handshake.
//   - A retry opens a new connection, because all idle connections may lead to the same server.
//   - At most template.MaxConnsPerHost connections are open. Further requests wait in order.
type connPool struct {
	template  *http.Transport // sends nothing; each connection uses a clone
	addresses *addressBook
	slots     chan struct{} // semaphore, held from the start of a request to the end of its response

	mu         sync.Mutex
	idle       []*connection // the most recently used is last
	generation int           // incremented by CloseIdleConnections
}

var _ http.RoundTripper = (*connPool)(nil)

func newConnPool(template *http.Transport, addresses *addressBook) *connPool {
	return &connPool{template: template, addresses: addresses, slots: make(chan struct{}, template.MaxConnsPerHost)}
}

// connection holds at most one socket at a time. It dials again if the server has closed the
// socket.
type connection struct {
	transport  *http.Transport
	created    time.Time
	generation int

	// The pool's mutex guards the remaining fields.
	socket net.Conn // the latest one; nil before the first dial
	failed bool
}

// connUse lets the sender of a request report a failure that the HTTP status does not show.
type connUse struct {
	isRetry bool
	conn    *connection // of the latest request; nil if none was sent
}

type connUseKey struct{}

// extraWaitKey holds a time.Duration that is added to a request's timeout for the response.
type extraWaitKey struct{}

// track returns a context for requests that are sent one at a time. The caller calls discard if the
// latest of them has failed.
func (p *connPool) track(ctx context.Context, isRetry bool) (_ context.Context, discard func()) {
	use := &connUse{isRetry: isRetry}
	return context.WithValue(ctx, connUseKey{}, use), func() {
		if use.conn != nil {
			p.discard(use.conn)
		}
	}
}

// RoundTrip implements http.RoundTripper.
func (p *connPool) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	select {
	case p.slots <- struct{}{}:
	case <-ctx.Done():
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, context.Cause(ctx)
	}

	use, ok := ctx.Value(connUseKey{}).(*connUse)
	if !ok {
		use = &connUse{}
	}
	c := p.take(use.isRetry)
	use.conn = c
	extraWait, _ := ctx.Value(extraWaitKey{}).(time.Duration)
	c.transport.ResponseHeaderTimeout = p.template.ResponseHeaderTimeout + extraWait // only this request uses c

	resp, err := c.transport.RoundTrip(r)
	switch {
	case err == nil && !isRetryableStatus(resp.StatusCode):
		p.recordResponse(c)
	case !errors.Is(context.Cause(ctx), context.Canceled):
		p.discard(c)
	}
	if err != nil {
		c.transport.CloseIdleConnections() // ends a dial that is still in progress
		<-p.slots
		return nil, err
	}

	release := sync.OnceFunc(func() { p.release(c) })
	stop := context.AfterFunc(ctx, release)
	resp.Body = releasingBody{ReadCloser: resp.Body, release: func() {
		stop()
		release()
	}}
	return resp, nil
}

// take returns an idle connection or a new one. The caller holds a slot.
func (p *connPool) take(isRetry bool) *connection {
	var dropped []*connection
	defer func() { closeConnections(dropped) }()
	p.mu.Lock()
	defer p.mu.Unlock()

	for !isRetry && len(p.idle) > 0 {
		c := p.idle[len(p.idle)-1]
		p.idle = p.idle[:len(p.idle)-1]
		if time.Since(c.created) < maxConnAge {
			resetOnClose(c.socket, true)
			return c
		}
		dropped = append(dropped, c)
	}

	if len(p.idle) > 0 && len(p.idle)+len(p.slots) > cap(p.slots) {
		dropped = append(dropped, p.idle[0])
		p.idle = slices.Delete(p.idle, 0, 1)
	}
	return p.newConnection()
}

// newConnection returns a connection that has not dialed yet. The caller holds mu.
func (p *connPool) newConnection() *connection {
	c := &connection{transport: p.template.Clone(), created: time.Now(), generation: p.generation}
	c.transport.MaxConnsPerHost = 1
	c.transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		socket, err := p.template.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}

		resetOnClose(socket, true)
		p.mu.Lock()
		defer p.mu.Unlock()
		c.socket = socket
		return socket, nil
	}
	return c
}

// resetOnClose sets whether closing the socket drops the bytes that it has not sent yet. That is on until
// the response arrives. The kernel would otherwise go on sending a PUT after its deadline, or after the
// process was killed, and exactly-once delivery relies on that deadline when an encoder changes.
func resetOnClose(socket net.Conn, on bool) {
	seconds := -1
	if on {
		seconds = 0
	}
	if tcp, ok := socket.(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(seconds) // fails if the socket is closed already
	}
}

// recordResponse is called when the server of c has answered, and seems to work.
func (p *connPool) recordResponse(c *connection) {
	p.mu.Lock()
	defer p.mu.Unlock()
	resetOnClose(c.socket, false)
	p.addresses.record(c.socket, true)
}

// release frees the slot of a request whose response has ended, and keeps c if it may be reused.
func (p *connPool) release(c *connection) {
	p.mu.Lock()
	if !c.failed && c.generation == p.generation && len(p.idle) < p.template.MaxIdleConnsPerHost {
		p.idle = append(p.idle, c)
		<-p.slots
		p.mu.Unlock()
		return
	}
	p.mu.Unlock()
	c.transport.CloseIdleConnections()
	<-p.slots
}

// discard closes a connection that has failed. If a request is using it, that request may finish.
func (p *connPool) discard(c *connection) {
	p.mu.Lock()
	c.failed = true
	p.addresses.record(c.socket, false)
	i := slices.Index(p.idle, c)
	if i >= 0 {
		p.idle = slices.Delete(p.idle, i, i+1)
	}
	p.mu.Unlock()
	if i >= 0 {
		c.transport.CloseIdleConnections()
	}
}

// CloseIdleConnections closes the idle connections now, and the others when their requests have ended.
func (p *connPool) CloseIdleConnections() {
	p.mu.Lock()
	idle := p.idle
	p.idle = nil
	p.generation++
	p.mu.Unlock()
	closeConnections(idle)
}

// closeConnections must be called without the pool's mutex, because closing a TLS connection may block.
func closeConnections(idle []*connection) {
	for _, c := range idle {
		c.transport.CloseIdleConnections()
	}
}

// releasingBody calls release when the body has ended, failed or been closed.
type releasingBody struct {
	io.ReadCloser
	release func()
}

func (b releasingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.release()
	}
	return n, err
}

func (b releasingBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
