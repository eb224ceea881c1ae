package api

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"queen/broker/watch"
)

// longPoll is the waiting of a fetch or a pop for records, or of the catalog for the bucket.
type longPoll struct {
	server  *server
	request *http.Request
	ctx     context.Context // ends with the request or the timeout
	cancel  context.CancelFunc
	waiter  *watch.Waiter // set by the caller, before it reads the state
	counted bool          // in server.longPolls
}

func (s *server) newLongPoll(r *http.Request, timeout time.Duration) *longPoll {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	return &longPoll{server: s, request: r, ctx: ctx, cancel: cancel}
}

// count counts the request as waiting, once, and fails if too many are. A waiting request occupies
// a connection, and some must remain for other requests. The embedded proxy has its own connections
// and its own limit.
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

// wait waits for the waiter. It returns false if the time is up, the client has left or the node
// stops. It fails if too many requests are waiting, or if the caller's credentials have lapsed.
func (l *longPoll) wait() (woken bool, err error) {
	if err := l.count(); err != nil {
		return false, err
	}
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
		case <-due:
			waiting = true
		}
		if err := l.server.recheck(l.request); err != nil {
			return false, err
		}
	}
	return !l.isOver(), nil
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
