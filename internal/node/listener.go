package node

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

const (
	// limitLogInterval is the minimum time between two warnings about the connection limit.
	limitLogInterval = time.Minute
	// floodDuration is how long the port counts as flooded after a useless connection was evicted
	// (see clientConn.evictableAt).
	floodDuration = time.Second
)

// limitListener limits the number of client connections. Unlike netutil.LimitListener, it does not
// let existing connections lock out new clients. At the limit, an idle or stalled connection is
// closed. If all connections are busy, the new connection waits, and responses ask their clients to
// disconnect.
type limitListener struct {
	net.Listener
	limit int
	log   zerolog.Logger
	// evictsNewFirst prefers connections that have stalled before their first request or login. A
	// Kafka consumer cannot finish a rebalance while a flood keeps displacing its idle connections.
	evictsNewFirst bool

	waiting      atomic.Bool   // a new connection waits for a slot
	freed        chan struct{} // signals that a connection was closed
	closed       chan struct{}
	closeOnce    sync.Once
	lastLogged   time.Time // only used by Accept
	floodedUntil time.Time // only used by Accept

	mu    sync.Mutex
	conns map[*clientConn]struct{}
}

func newLimitListener(l net.Listener, limit int, log zerolog.Logger) *limitListener {
	return &limitListener{
		Listener: l,
		limit:    limit,
		log:      log,
		freed:    make(chan struct{}, 1),
		closed:   make(chan struct{}),
		conns:    map[*clientConn]struct{}{},
	}
}

// Accept returns the next connection, a *clientConn, once a slot is free. Accept must not be called
// concurrently.
func (l *limitListener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	defer l.waiting.Store(false)
	for l.count() >= l.limit {
		l.logLimit()
		if c, useless := l.findEvictable(); c != nil {
			if useless {
				l.floodedUntil = socketNow().Add(floodDuration)
			}
			_ = c.Close() // frees the slot even if it fails
			continue
		}

		l.waiting.Store(true)
		select {
		case <-l.freed:
		case <-time.After(floodEvictionAge):
		case <-l.closed:
			_ = raw.Close()
			return nil, net.ErrClosed
		}
	}

	c := &clientConn{Conn: raw, listener: l}
	c.setPhase(phaseNew)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[c] = struct{}{}
	return c, nil
}

// Close stops accepting. Open connections are not affected.
func (l *limitListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// count returns the number of open connections.
func (l *limitListener) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns)
}

// remove frees the slot of a closed connection.
func (l *limitListener) remove(c *clientConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

// findEvictable returns the connection that has been evictable for the longest time, or nil.
func (l *limitListener) findEvictable() (found *clientConn, useless bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := socketNow()
	if l.evictsNewFirst {
		found, _ = l.findOldest(phaseNew, now.Add(-idleEvictionAge))
		if found != nil {
			_, useless, _ = found.evictableAt(false)
			return found, useless
		}
	}

	earliest := now
	flooded := now.Before(l.floodedUntil)
	for c := range l.conns {
		at, isUseless, ok := c.evictableAt(flooded)
		if ok && !at.After(earliest) {
			found = c
			useless = isUseless
			earliest = at
		}
	}
	if found != nil {
		return found, useless
	}

	// Waiting requests are the last choice, and may keep three quarters of the slots.
	found, waiting := l.findOldest(phaseWaiting, now.Add(-stalledEvictionAge))
	if waiting <= l.limit*3/4 {
		return nil, false
	}
	return found, false
}

// findOldest counts the connections in a phase. It also returns the connection whose last progress
// is the oldest, if that progress was before the given time. The caller holds mu.
func (l *limitListener) findOldest(p phase, before time.Time) (oldest *clientConn, count int) {
	for c := range l.conns {
		current, lastProgress := c.progress()
		if current != p {
			continue
		}
		count++
		if lastProgress.Before(before) {
			oldest = c
			before = lastProgress
		}
	}
	return oldest, count
}

func (l *limitListener) logLimit() {
	if now := socketNow(); now.Sub(l.lastLogged) >= limitLogInterval {
		l.lastLogged = now
		l.log.Warn().Int("limit", l.limit).Msg("connection limit reached, closing idle and stalled connections; " +
			"the limit is QUEEN_MAX_CONNECTIONS, and at most an eighth of the open file limit (ulimit -Hn)")
	}
}

// abortReads interrupts the requests that have not been fully received, which could otherwise delay
// shutdown, and returns their number. Fully received requests still get their response.
func (l *limitListener) abortReads() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		if c.abortRead() {
			n++
		}
	}
	return n
}
