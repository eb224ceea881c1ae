package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"queen/broker/protocol"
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
	c.opts.Warn(fmt.Errorf("%w; retrying for up to %s", err, RetryTime))

	waiting, cancel := context.WithTimeout(ctx, RetryTime)
	defer cancel()
	backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}
	for n := 0; c.IsTemporary(ctx, err) && retry.Sleep(waiting, backoff.Delay(n)) == nil; n++ {
		err = attempt()
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return fmt.Errorf("%w (%w)", err, ctx.Err())
	}
	return err
}

// callWithRetry is like call, but repeats the request as Retry does. Use it only for requests that
// are safe to repeat.
func (c *Client) callWithRetry(ctx context.Context, method, target string, request, response any) error {
	return c.Retry(ctx, func() error { return c.call(ctx, method, target, request, response) })
}

func callWithRetry[T any](ctx context.Context, c *Client, method, target string, request any) (T, error) {
	return retrying(ctx, c, func() (T, error) { return call[T](ctx, c, method, target, request) })
}

// retrying is Retry for an attempt that has a result.
func retrying[T any](ctx context.Context, c *Client, attempt func() (T, error)) (result T, err error) {
	err = c.Retry(ctx, func() (err error) {
		result, err = attempt()
		return err
	})
	return result, err
}

// IsTemporary reports whether Retry would repeat a request that failed with err.
func (c *Client) IsTemporary(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil || errors.Is(err, errRedirected) {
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
		return e.Status >= 500 && e.Status != http.StatusInsufficientStorage && e.Code != protocol.CodeNoLeader
	}
	return err != nil && !isDialError(err) && !errors.Is(err, errRedirected)
}

func isDialError(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}
