package service

import (
	"context"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/state/watch"
)

const (
	// smallWait is the memory in bytes up to which a waiting request does not count against the
	// budget. The connection limit bounds the total memory of such requests.
	smallWait = 16 << 10
	// RecheckInterval is how often a waiting request is authorized again.
	RecheckInterval = time.Second
)

// Wait says how a request may wait.
type Wait struct {
	Timeout time.Duration
	// Memory is how many bytes the listener holds for the request meanwhile, such as its headers.
	Memory int
	// Recheck, if not nil, authorizes the request again: every RecheckInterval, and whenever the
	// request is woken. An error ends the wait, and is returned unchanged.
	Recheck func() error
}

// LongPoll is a request that waits: a fetch or a pop waits for records, and a catalog request waits
// for the bucket.
type LongPoll struct {
	// Waiter wakes Wait. Set it before reading the state, so that no change is missed.
	Waiter *watch.Waiter

	call    *Call
	wait    Wait
	ctx     context.Context // ends with the request or the timeout
	cancel  context.CancelFunc
	counted bool // the request is included in Service.longPolls
}

// NewLongPoll starts the timeout of a wait. The caller must call Close.
func (c *Call) NewLongPoll(wait Wait) *LongPoll {
	ctx, cancel := context.WithTimeout(c.ctx, wait.Timeout)
	return &LongPoll{call: c, wait: wait, ctx: ctx, cancel: cancel}
}

// Context returns a context that ends with the request or the timeout.
func (l *LongPoll) Context() context.Context { return l.ctx }

// Admit counts the request as waiting, with size bytes of memory in addition to Wait.Memory. It
// fails with overloaded if too many requests wait. Only a request that waits in another way than
// with the method Wait has to call Admit.
func (l *LongPoll) Admit(size int) error {
	if err := l.count(); err != nil {
		return err
	}
	return l.reserve(size)
}

// count adds the request to the number of waiting requests, unless it is already counted. It fails
// if too many requests are waiting. A waiting request occupies a connection, and some connections
// must remain for other requests. Requests on the proxy port and the Kafka port are not counted,
// because these ports have their own connections and their own limits.
func (l *LongPoll) count() error {
	if l.counted || !l.call.client.MainPort {
		return nil
	}
	l.counted = true
	s := l.call.service
	if limit := int64(s.opts.MaxLongPolls); s.longPolls.Add(1) > limit && limit > 0 {
		return Errorf(protocol.CodeOverloaded,
			"%d requests are already waiting for records or the bucket (see QUEEN_MAX_CONNECTIONS): try again", limit)
	}
	return nil
}

// reserve reserves the memory that the request holds while it waits: Wait.Memory, and size bytes
// more. If that does not fit, reserve fails at once, because the other waiting requests may keep
// their memory for a long time.
func (l *LongPoll) reserve(size int) error {
	size += l.wait.Memory
	if size > smallWait && !l.call.service.waiting.tryGrow(&l.call.holder, int64(size)) {
		return l.call.service.waiting.exhausted("waiting fetches and pops")
	}
	return nil
}

// Wait blocks until the waiter is woken, and holds size bytes meanwhile. woken is false if the time
// is up, the client has left or the node stops. Wait fails if too many requests are waiting, if the
// caller's credentials have lapsed, or if the node has been without a leader for 5 s.
func (l *LongPoll) Wait(size int) (woken bool, err error) {
	if err := l.Admit(size); err != nil {
		return false, err
	}

	opts := &l.call.service.opts
	start := opts.Now()
	defer func() { l.call.idle += opts.Now().Sub(start) }()

	for waiting := true; waiting; {
		var due <-chan time.Time
		if l.wait.Recheck != nil {
			due = time.After(RecheckInterval)
		}
		waiting = false
		select {
		case <-l.Waiter.C:
		case <-opts.Stop:
		case <-l.ctx.Done():
		case <-opts.Broker.Outage():
		case <-due:
			waiting = true
		}

		if err := l.Check(); err != nil {
			return false, err
		}
	}
	return !l.IsOver(), nil
}

// Check fails if the request may not continue to wait. A node without a leader gets no new
// records, and an empty response would keep the client on that node.
func (l *LongPoll) Check() error {
	if l.wait.Recheck != nil {
		if err := l.wait.Recheck(); err != nil {
			return err
		}
	}
	select {
	case <-l.call.service.opts.Broker.Outage():
		return raftnode.ErrNoLeader
	default:
		return nil
	}
}

// IsOver reports whether the time is up, the client has left or the node stops.
func (l *LongPoll) IsOver() bool {
	select {
	case <-l.call.service.opts.Stop:
		return true
	default:
		return l.ctx.Err() != nil
	}
}

// Close ends the wait. It does not stop the Waiter.
func (l *LongPoll) Close() {
	l.cancel()
	if l.counted {
		l.call.service.longPolls.Add(-1)
	}
}
