package node

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"queen/broker/api"
)

const (
	// A request fails if no byte of its body arrives for readStallTimeout, or if the client accepts
	// no byte of the response for writeStallTimeout.
	readStallTimeout  = 10 * time.Second
	writeStallTimeout = 30 * time.Second
	// A request and its response may take requestTimeout, plus a second for every minRate bytes.
	// Otherwise one byte every few seconds would hold a buffer forever.
	requestTimeout = 3 * time.Minute
	minRate        = 16 << 10
	// writeRetryInterval is how often a blocked write is retried. The kernel wakes a writer only
	// when a large part of the socket buffer is free, which would hide the progress of a slow
	// client.
	writeRetryInterval = 500 * time.Millisecond
	// promptRate is in bytes per second. A client that sends or reads more slowly counts as lagging
	// (see api.Conn.Lag).
	promptRate = 256 << 10

	// At the connection limit, a connection may be closed when it has had no request for
	// idleEvictionAge, or has transferred less than minRate bytes in stalledEvictionAge.
	idleEvictionAge    = 250 * time.Millisecond
	stalledEvictionAge = time.Second
	// floodEvictionAge replaces idleEvictionAge for useless connections (see evictableAt) while
	// they flood the port. The age is short because a real client has to wait until every earlier
	// connection in the kernel's queue has been accepted.
	floodEvictionAge = 25 * time.Millisecond
)

// socketNow returns the time that socket deadlines refer to.
func socketNow() time.Time {
	return time.Now() //nolint:forbidigo // the runtime does not know the injected clock
}

// phase is the stage of a connection's current request.
type phase uint8

const (
	phaseNew       phase = iota // waiting for the header of the first request
	phaseIdle                   // waiting for the header of another request
	phaseReceiving              // the body has not been read to its end
	phaseHandling               // the request is complete
	phaseWaiting                // a Kafka request waits for records, or for the other members of its group
	phaseDraining               // the request was answered, and its unread bytes are being discarded
)

// clientConn is a connection to a port for clients. It renews its deadlines while the client makes
// progress, and tracks how long the server has been waiting for the client.
type clientConn struct {
	net.Conn
	listener *limitListener
	onClose  atomic.Pointer[func()] // if set, Close calls it

	mu               sync.Mutex
	phase            phase
	reading, writing bool          // a call is in progress
	aborted          bool          // abortRead was called: the read deadline is not renewed
	started          time.Time     // of the current request
	transferred      int64         // bytes in both directions since started
	lastProgress     time.Time     // when a phase or a write began, or another minRate bytes were transferred
	answered         bool          // something was written
	lag              time.Duration // the client's lag in the current phase, up to waitingSince (see addLag)
	waitingSince     time.Time     // when the read or write in progress began
}

var _ api.Conn = (*clientConn)(nil)

func (c *clientConn) setPhase(p phase) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.phase = p
	c.lag = 0
	c.lastProgress = socketNow()
	if p != phaseHandling {
		c.started = c.lastProgress
		c.transferred = 0
	}
}

// addProgress records transferred bytes. The caller holds mu.
func (c *clientConn) addProgress(n int) {
	if c.transferred%minRate+int64(n) >= minRate {
		c.lastProgress = socketNow()
	}
	c.transferred += int64(n)
}

// addLag records a read or write that has transferred n bytes since waitingSince. The lag grows by
// the time that the transfer took beyond what promptRate allows. A faster transfer reduces the lag,
// but never below 0. The caller holds mu.
func (c *clientConn) addLag(n int) {
	now := socketNow()
	c.lag = max(c.lag+now.Sub(c.waitingSince)-time.Duration(n)*time.Second/promptRate, 0)
	c.waitingSince = now
}

// waitsForClient reports whether a request's read or write is in progress. In phaseHandling,
// net/http reads only to notice a disconnect. The caller holds mu.
func (c *clientConn) waitsForClient() bool {
	return c.writing || (c.reading && c.phase == phaseReceiving)
}

// Lag implements api.Conn.
func (c *clientConn) Lag() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.waitsForClient() {
		return 0
	}
	return c.lag + socketNow().Sub(c.waitingSince)
}

// Drain implements api.Conn. It does nothing if the body has been read, or is being drained.
func (c *clientConn) Drain(timeout time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase == phaseReceiving && !c.aborted {
		c.phase = phaseDraining
		c.started = socketNow()
		_ = c.SetReadDeadline(c.started.Add(timeout)) // if this fails, so does the read
	}
}

// tooSlow reports whether the current request has used up its time. The caller holds mu.
func (c *clientConn) tooSlow() bool {
	return socketNow().Sub(c.started) > requestTimeout+time.Duration(c.transferred/minRate)*time.Second
}

// renewReadDeadline gives the client more time to send a body. net/http clears the deadline at the
// end of the body.
func (c *clientConn) renewReadDeadline() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase == phaseReceiving && !c.aborted && !c.tooSlow() {
		_ = c.SetReadDeadline(socketNow().Add(readStallTimeout)) // if this fails, so does the read
	}
}

// Read implements net.Conn.
func (c *clientConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	c.reading = true
	if c.phase == phaseReceiving {
		c.waitingSince = socketNow()
	}
	c.mu.Unlock()

	n, err := c.Conn.Read(p)
	if n > 0 {
		c.renewReadDeadline()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.reading = false
	if c.phase == phaseReceiving {
		c.addLag(n)
	}
	c.addProgress(n)
	return n, err
}

// Write implements net.Conn. It overrides any write deadline, and fails with os.ErrDeadlineExceeded
// if the client stalls or is too slow.
func (c *clientConn) Write(p []byte) (written int, _ error) {
	lastByte := socketNow()
	c.mu.Lock()
	c.writing = true
	c.answered = true
	c.lastProgress = lastByte
	c.waitingSince = lastByte
	c.mu.Unlock()

	for {
		_ = c.SetWriteDeadline(socketNow().Add(writeRetryInterval)) // if this fails, so does the write
		n, err := c.Conn.Write(p[written:])
		written += n
		if n > 0 {
			lastByte = socketNow()
		}

		c.mu.Lock()
		c.addProgress(n)
		c.addLag(n)
		retry := errors.Is(err, os.ErrDeadlineExceeded) && socketNow().Sub(lastByte) < writeStallTimeout && !c.tooSlow()
		c.writing = retry
		c.mu.Unlock()
		if !retry {
			return written, err
		}
	}
}

// evictableAt returns the time from which the listener may close the connection to admit another.
// ok is false if the server is not waiting for the client. useless is true if the client has neither
// sent a request nor begun a TLS handshake, or if its request was rejected.
func (c *clientConn) evictableAt(flooded bool) (at time.Time, useless, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	useless = c.phase == phaseDraining || (c.phase == phaseNew && !c.answered)
	age := idleEvictionAge
	if useless && flooded {
		age = floodEvictionAge
	}

	switch c.phase {
	case phaseNew, phaseIdle:
		return c.lastProgress.Add(age), useless, c.reading
	case phaseDraining:
		return c.started.Add(age), useless, true
	default:
		return c.lastProgress.Add(stalledEvictionAge), useless, c.waitsForClient()
	}
}

// progress returns the phase of the connection, and the time of its last progress.
func (c *clientConn) progress() (phase, time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.phase, c.lastProgress
}

// abortRead interrupts a request that has not been fully received, and reports whether there was
// such a request.
func (c *clientConn) abortRead() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.aborted = true
	switch c.phase {
	case phaseNew:
		return c.Conn.Close() == nil // the server's read fails, and it calls Close
	case phaseReceiving, phaseDraining:
		return c.SetReadDeadline(time.Unix(1, 0)) == nil
	default:
		return false
	}
}

// CloseWrite shuts down the sending side. net/http calls CloseWrite so that a client that is still
// sending receives the response before the connection is reset.
func (c *clientConn) CloseWrite() error {
	c.setPhase(phaseDraining)
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// Close closes the connection and frees its slot.
func (c *clientConn) Close() error {
	defer c.listener.remove(c)
	onClose := c.onClose.Load()
	if onClose != nil {
		(*onClose)()
	}
	return c.Conn.Close()
}
