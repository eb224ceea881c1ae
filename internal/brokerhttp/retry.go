package brokerhttp

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"queen/internal/base/retry"
)

// RetryTime is how long Retry continues after the first failure.
const RetryTime = time.Minute

// Retry calls attempt until it succeeds, fails permanently, or has failed for RetryTime, which is
// long enough for an election or a restart. Retry does not wait for a broker that this client has
// never reached, because the address is probably wrong.
func (c *Conn) Retry(ctx context.Context, attempt func() error) error {
	err := attempt()
	if !c.IsTemporary(ctx, err) || isOnce(ctx) {
		return err
	}
	c.opts.Warn(fmt.Errorf("%w; retrying for up to %s", err, RetryTime))

	waiting, cancel := context.WithTimeout(ctx, RetryTime)
	defer cancel()
	for n := 0; c.IsTemporary(ctx, err) && retry.Sleep(waiting, c.RetryDelay(err, n)) == nil; n++ {
		err = attempt()
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return fmt.Errorf("%w (%w)", err, ctx.Err())
	}
	return err
}

// RetryDelay returns the pause before retry n, counted from 0, of a request that has failed with err.
func (c *Conn) RetryDelay(err error, n int) time.Duration {
	delay := retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}.Delay(n)
	e, ok := errors.AsType[*Error](err)
	if !ok || (isUnavailable(e.Status) && n < len(c.nodes)-1) { // the next node has not asked for a pause
		return delay
	}
	return max(delay, e.RetryAfter)
}

type onceKey struct{}

// Once returns a context whose requests are never repeated, neither by Retry nor by net/http.
func Once(ctx context.Context) context.Context { return context.WithValue(ctx, onceKey{}, true) }

func isOnce(ctx context.Context) bool { return ctx.Value(onceKey{}) != nil }

// CallWithRetry is like Call, but repeats the request as Retry does. Use it only for requests that
// are safe to repeat.
func (c *Conn) CallWithRetry(ctx context.Context, method, target string, request, response any) error {
	return c.Retry(ctx, func() error { return c.Call(ctx, method, target, request, response) })
}

// IsTemporary reports whether Retry would repeat a request that failed with err.
func (c *Conn) IsTemporary(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil || errors.Is(err, errRedirected) {
		return false
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status == http.StatusRequestTimeout || e.Status == http.StatusTooManyRequests ||
			isUnavailable(e.Status)
	}
	return c.reached.Load() && (isDialError(err) || errors.As(err, new(*url.Error)))
}
