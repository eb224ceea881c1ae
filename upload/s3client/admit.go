package s3client

import "context"

// A window may send its parts early, while the previous window is still being finished. Those parts
// may hang, and must not keep the previous window from a connection or from a slot of a limiter.
// So early requests get at most half of the connections, and take no slots. While the store is
// throttling or the network is slow, none is sent.

type confirmedKey struct{}

// WithEarly returns a context whose requests count as early (low priority) until confirmed is
// closed. Early requests never make other requests of the Client wait. If confirmed is nil, no
// request is early.
func WithEarly(ctx context.Context, confirmed <-chan struct{}) context.Context {
	if confirmed == nil {
		return ctx
	}
	return context.WithValue(ctx, confirmedKey{}, confirmed)
}

// MaxConcurrency returns how many requests one window should have in flight: a quarter of the
// connections. Requests that hang then leave connections to other queues.
func (c *Client) MaxConcurrency() int { return max(1, c.conns.template.MaxConnsPerHost/4) }

// admit waits until an attempt may be sent. The caller passes the attempt's outcome to done.
func (c *Client) admit(ctx context.Context, t *transfer) (done func(e *Error, timedOut bool), err error) {
	early, err := c.admitEarly(ctx)
	if err != nil {
		return nil, err
	}
	if err := c.uplink.acquire(ctx, t, early); err != nil { // never for an early request
		return nil, err
	}

	report := c.limiter.observe
	if !early {
		report = c.limiter.release
		err = c.acquireSlot(ctx)
	}
	if err != nil {
		c.uplink.release(t, false, false)
		return nil, err
	}

	c.uplink.start(t)
	return func(e *Error, timedOut bool) {
		report(e == nil, isThrottled(e))
		c.uplink.release(t, e == nil, timedOut)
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
	if c.limiter.isActive() || c.uplink.isLimited() {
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

// acquireSlot waits for a slot of the limiter, for at most ResponseTimeout.
func (c *Client) acquireSlot(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.ResponseTimeout, errThrottled)
	defer cancel()
	return c.limiter.acquire(ctx)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
