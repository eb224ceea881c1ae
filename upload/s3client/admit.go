package s3client

import (
	"context"
	"time"
)

// A window may send its parts early, while the previous window is still being finished. Those parts
// may hang, and must not keep the previous window from a connection or from a slot of a limiter.
// So early requests get at most half of the connections, and take no slots. While the store is
// throttling or the network is slow, none is sent.

type confirmedKey struct{}

// WithEarly returns a context whose requests are early until confirmed is closed. Early requests
// never make other requests of the Client wait. If confirmed is nil, no request is early.
func WithEarly(ctx context.Context, confirmed <-chan struct{}) context.Context {
	if confirmed == nil {
		return ctx
	}
	return context.WithValue(ctx, confirmedKey{}, confirmed)
}

// WithOwnUploadLimit returns a copy of the client that limits its parts and PUTs separately (see
// admit). Requests that hang in one such copy then take no slots from another.
func (c *Client) WithOwnUploadLimit() *Client {
	clone := *c
	clone.uploadLimiter = &adaptiveLimiter{}
	return &clone
}

// MaxConcurrency returns how many requests one window should have in flight: a quarter of the
// connections. Requests that hang then leave connections to other queues.
func (c *Client) MaxConcurrency() int { return max(1, c.transport.MaxConnsPerHost/4) }

// admit waits until an attempt may be sent. The caller passes the attempt's error to done.
//
// The parts in flight share the network. At 1 MB/s, 31 parts of 5 MiB would all time out together,
// and so would their retries. So a part that takes over half of RequestTimeout lowers the number of
// parts in flight. The wait for a part's slot has no timeout, because it is long on such a network.
// A PUT counts as a part, because a window may have many PUTs in flight instead.
func (c *Client) admit(ctx context.Context, op Op) (done func(*Error), _ error) {
	early, err := c.admitEarly(ctx)
	report := (*adaptiveLimiter).observe
	if err == nil && !early {
		err = c.acquireSlots(ctx, op)
		report = (*adaptiveLimiter).release
	}
	if err != nil {
		return nil, err
	}
	halfTimeout := time.AfterFunc(c.opts.RequestTimeout/2, func() {})
	return func(e *Error) {
		wasSlow := !halfTimeout.Stop()
		report(c.limiter, e == nil, isThrottled(e))
		if op.isUpload() {
			report(c.uploadLimiter, e == nil, wasSlow)
		}
		if early {
			<-c.early
		}
	}, nil
}

// admitEarly waits until a request may be sent as an early request, or is no longer early.
func (c *Client) admitEarly(ctx context.Context) (early bool, _ error) {
	confirmed, ok := ctx.Value(confirmedKey{}).(<-chan struct{})
	if !ok || isClosed(confirmed) {
		return false, nil
	}
	connections := c.early
	if c.limiter.isActive() || c.uploadLimiter.isActive() {
		connections = nil
	}
	select {
	case connections <- struct{}{}:
		return true, nil
	case <-confirmed:
		return false, nil
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
}

// acquireSlots takes a slot of each limiter that applies to op, or of none if it fails.
func (c *Client) acquireSlots(ctx context.Context, op Op) error {
	if op.isUpload() {
		if err := c.uploadLimiter.acquire(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.ResponseTimeout, errThrottled)
	defer cancel()
	err := c.limiter.acquire(ctx)
	if err != nil && op.isUpload() {
		c.uploadLimiter.release(false, false)
	}
	return err
}

// isUpload reports whether the request carries the bytes of an object.
func (op Op) isUpload() bool { return op == OpPut || op == OpMultipartPart }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
