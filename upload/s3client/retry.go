package s3client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"queen/internal/retry"
)

// Waits between the attempts of one request: full jitter in [step/10, step], step doubling from the
// first to the last.
const (
	firstRetryDelay = time.Second
	maxRetryDelay   = 60 * time.Second
)

// errAttemptTimeout is the cause of an attempt that took too long.
var errAttemptTimeout = errors.New("the attempt took too long")

// retry makes attempts until one succeeds, one fails for good, ctx ends, or they are used up. Each
// has its own deadline.
//
// While somebody waits for what the caller holds (Wanted), an attempt that runs into a time limit
// is the last one: a store that accepts requests and never answers would otherwise block it for all
// attempts, minutes each. Attempts that fail quickly are repeated all the same: their waits are 31
// s together unless the store asks for more, and giving up a multipart upload for one busy answer
// would mean sending all of its parts again.
//
// A final refusal gets one more attempt at once if something has changed since: there are other
// credentials, or the store's time is known now.
//
// It returns nil, ctx's cause or the permit's refusal with the request named, or the *Error of the
// last attempt.
func (c *Client) retry(ctx context.Context, op Op, key string, attempt func(ctx context.Context) error) error {
	backoff := retry.Backoff{First: firstRetryDelay, Max: maxRetryDelay, Jitter: retry.Scale(0.1, 1, c.opts.Random)}
	waits := 0
	var rejection *Error // the error that used up the one immediate retry
	for n := 1; ; n++ {
		if err := c.checkPermit(op); err != nil {
			return c.WrapError(op, key, err)
		}
		gen := c.creds.generation()
		e, timedOut := c.attemptOnce(ctx, op, key, attempt)
		if e == nil {
			return nil
		}
		if ctx.Err() != nil {
			return c.WrapError(op, key, context.Cause(ctx))
		}
		if !e.Retryable && rejection == nil && c.refreshSigning(ctx, e, gen) {
			rejection = e
			continue
		}
		if rejection != nil && e.Code == "RequestTimeTooSkewed" && rejection.Code == e.Code {
			return rejection // a store that refuses its own time; the first answer says how far the clocks are apart
		}
		if !e.Retryable || n >= c.opts.Attempts || timedOut && c.opts.Contended() {
			return e
		}
		if err := retry.Sleep(ctx, max(backoff.Delay(waits), e.RetryAfter)); err != nil {
			return c.WrapError(op, key, err)
		}
		waits++
	}
}

// attemptOnce makes one attempt when it is its turn. slow says that a time limit ended it.
func (c *Client) attemptOnce(
	ctx context.Context, op Op, key string, attempt func(ctx context.Context) error,
) (e *Error, timedOut bool) {
	if op != OpMultipartAbort { // an abort relieves the store
		if err := c.limiter.acquire(ctx, c.opts.ResponseTimeout); err != nil {
			return c.notSentError(op, key, err), true
		}
		defer func() { c.limiter.release(e) }()
	}
	attemptCtx, cancel := context.WithTimeoutCause(ctx, c.opts.RequestTimeout, errAttemptTimeout)
	defer cancel()
	err := attempt(attemptCtx)
	if err == nil {
		return nil, false
	}
	e = c.newError(op, key, err)
	expired := errors.Is(context.Cause(attemptCtx), errAttemptTimeout)
	if expired && e.Status < 300 {
		e.Retryable = true
		e.Err = fmt.Errorf("%w: over %v", errAttemptTimeout, c.opts.RequestTimeout)
		e.Hint = c.hint(e, nil)
	}
	var netErr net.Error
	return e, expired || errors.As(err, &netErr) && netErr.Timeout()
}

// notSentError is the error of a request that was not sent.
func (c *Client) notSentError(op Op, key string, cause error) *Error {
	e := &Error{Op: op, Bucket: c.opts.Bucket, Key: key, Retryable: true, Err: cause}
	e.Hint = c.hint(e, nil)
	return e
}

// refreshSigning reports whether a refused request may be accepted now: the SDK has seen the store's clock
// in its answer, or the process has other credentials.
func (c *Client) refreshSigning(ctx context.Context, e *Error, gen int) bool {
	if e.Code == "RequestTimeTooSkewed" || !isCredentialsRejected(e) {
		return e.skew.Abs() > skewThreshold
	}
	ctx, cancel := context.WithTimeout(ctx, c.opts.ResponseTimeout)
	defer cancel()
	return c.creds.renew(ctx, gen)
}

// checkPermit asks for the permit of one attempt. Aborting an upload needs none: it affects only what
// this client began, and it is due precisely when the permit is lost.
func (c *Client) checkPermit(op Op) error {
	if c.permit == nil || op == OpMultipartAbort {
		return nil
	}
	return c.permit()
}
