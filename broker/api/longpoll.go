package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"queen/broker/raftnode"
	"queen/broker/watch"
)

const (
	// smallWait is the memory in bytes up to which a waiting request does not count against the
	// budget. The connection limit bounds the total memory of such requests.
	smallWait = 16 << 10
	// headerMemory is the memory in bytes of a parsed header line, without its text.
	headerMemory = 96
)

// longPoll is a request that waits: a fetch or a pop waits for records, and a catalog request waits
// for the bucket.
type longPoll struct {
	server  *server
	request context.Context // the context of the request
	ctx     context.Context // ends with the request or the timeout
	cancel  context.CancelFunc
	waiter  *watch.Waiter // the handler sets it before reading the state
	counted bool          // the request is included in server.longPolls

	headerBytes int          // memory of the request's URL and headers
	recheck     func() error // authorizes the request again
}

func (s *server) newLongPoll(r *http.Request, timeout time.Duration) *longPoll {
	l := s.newCallPoll(r.Context(), timeout)
	l.recheck = func() error { return s.recheck(r) }
	l.headerBytes = 2 * len(r.RequestURI) // the URL is kept twice: as it was sent, and decoded
	for name, values := range r.Header {
		for _, value := range values {
			l.headerBytes += headerMemory + len(name) + len(value)
		}
	}
	return l
}

// newCallPoll is like newLongPoll, for a Call.
func (s *server) newCallPoll(request context.Context, timeout time.Duration) *longPoll {
	ctx, cancel := context.WithTimeout(request, timeout)
	return &longPoll{server: s, request: request, ctx: ctx, cancel: cancel, recheck: func() error { return nil }}
}

// count adds the request to the number of waiting requests, unless it is already counted. It fails
// if too many requests are waiting. A waiting request occupies a connection, and some connections
// must remain for other requests. Requests on the proxy port and the Kafka port are not counted,
// because these ports have their own connections and their own limits.
func (l *longPoll) count() error {
	if l.counted || l.ctx.Value(principalKey{}) != nil {
		return nil
	}
	l.counted = true
	if limit := int64(l.server.opts.MaxLongPolls); l.server.longPolls.Add(1) > limit && limit > 0 {
		return newError(codeOverloaded, fmt.Sprintf(
			"%d requests are already waiting for records or the bucket (see QUEEN_MAX_CONNECTIONS): try again", limit))
	}
	return nil
}

// reserve reserves the memory that the request holds while it waits: its URL, its headers, and size
// bytes more. If that does not fit, reserve fails at once, because the other waiting requests may
// keep their memory for a long time.
func (l *longPoll) reserve(size int) error {
	size += l.headerBytes
	if size > smallWait && !l.server.waiting.tryGrow(l.request, int64(size)) {
		return l.server.waiting.exhausted("waiting fetches and pops")
	}
	return nil
}

// wait blocks until the waiter is woken, and holds size bytes meanwhile. woken is false if the time
// is up, the client has left or the node stops. wait fails if too many requests are waiting, if the
// caller's credentials have lapsed, or if the node has been without a leader for 5 s.
func (l *longPoll) wait(size int) (woken bool, err error) {
	if err := cmp.Or(l.count(), l.reserve(size)); err != nil {
		return false, err
	}
	start := l.server.opts.Now()
	defer func() { callerOf(l.ctx).idle += l.server.opts.Now().Sub(start) }()
	for waiting := true; waiting; {
		var due <-chan time.Time
		if !callerOf(l.ctx).checked.IsZero() {
			due = time.After(recheckInterval)
		}
		waiting = false
		select {
		case <-l.waiter.C:
		case <-l.server.opts.Stop:
		case <-l.ctx.Done():
		case <-l.server.opts.Broker.Outage():
		case <-due:
			waiting = true
		}
		if err := l.check(); err != nil {
			return false, err
		}
	}
	return !l.isOver(), nil
}

// check fails if the request may not continue to wait. A node without a leader gets no new
// records, and an empty response would keep the client on that node.
func (l *longPoll) check() error {
	if err := l.recheck(); err != nil {
		return err
	}
	select {
	case <-l.server.opts.Broker.Outage():
		return raftnode.ErrNoLeader
	default:
		return nil
	}
}

func (l *longPoll) isOver() bool {
	select {
	case <-l.server.opts.Stop:
		return true
	default:
		return l.ctx.Err() != nil
	}
}

func (l *longPoll) close() {
	l.cancel()
	if l.counted {
		l.server.longPolls.Add(-1)
	}
}
