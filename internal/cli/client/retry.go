package client

import (
	"context"
	"errors"
	"net"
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
func (c *Client) Retry(ctx context.Context, attempt func() error) error {
	err := attempt()
	if !c.IsTemporary(ctx, err) {
		return err
	}
	if c.opts.Retrying != nil {
		c.opts.Retrying(err)
	}

	waiting, cancel := context.WithTimeout(ctx, RetryTime)
	defer cancel()
	backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}
	for n := 0; c.IsTemporary(ctx, err) && retry.Sleep(waiting, backoff.Delay(n)) == nil; n++ {
		err = attempt()
	}
	return err
}

// CallWithRetry is like Call, but repeats the request as Retry does. Use it only for requests that
// are safe to repeat.
func (c *Client) CallWithRetry(ctx context.Context, method, target string, request, response any) error {
	return c.Retry(ctx, func() error { return c.Call(ctx, method, target, request, response) })
}

// IsTemporary reports whether Retry would repeat a request that failed with err.
func (c *Client) IsTemporary(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil {
		return false
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status == http.StatusRequestTimeout || e.Status == http.StatusTooManyRequests ||
			(e.Status >= http.StatusBadGateway && e.Status <= http.StatusGatewayTimeout)
	}
	return c.reached.Load() && (isDialError(err) || errors.As(err, new(*url.Error)))
}

// OutcomeUnknown reports whether a request that failed with err may have been applied.
func OutcomeUnknown(err error) bool {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status >= 500 && e.Status != http.StatusInsufficientStorage && e.Code != "no_leader"
	}
	return err != nil && !isDialError(err)
}

func isDialError(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}
