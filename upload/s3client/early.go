package s3client

import "context"

// A window may send its parts early, while the previous window is still being finished. Those parts
// may hang, and must not keep the previous window from a connection or from a slot of the limiter.
// So early requests get at most half of the connections, and take no slots. While the store is
// throttling, none is sent.

type confirmedKey struct{}

// WithEarly returns a context whose requests are early until confirmed is closed. Early requests
// never make other requests of the Client wait. If confirmed is nil, no request is early.
func WithEarly(ctx context.Context, confirmed <-chan struct{}) context.Context {
	if confirmed == nil {
		return ctx
	}
	return context.WithValue(ctx, confirmedKey{}, confirmed)
}

// admit waits until an attempt may be sent. The caller passes the attempt's error to done.
func (c *Client) admit(ctx context.Context) (done func(*Error), _ error) {
	if confirmed, ok := ctx.Value(confirmedKey{}).(<-chan struct{}); ok && !isClosed(confirmed) {
		early := c.early
		if c.limiter.isActive() {
			early = nil
		}
		select {
		case early <- struct{}{}:
			return func(e *Error) {
				c.limiter.observe(e)
				<-early
			}, nil
		case <-confirmed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return c.limiter.release, c.limiter.acquire(ctx, c.opts.ResponseTimeout)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
