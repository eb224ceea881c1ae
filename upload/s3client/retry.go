package s3client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"

	"queen/internal/base/retry"
)

// The nominal delay d between attempts doubles within these bounds. The actual delay is random in
// [d/10, d].
const (
	firstRetryDelay = time.Second
	maxRetryDelay   = 8 * time.Second
)

// errAttemptTimeout is the cancellation cause when RequestTimeout expires.
var errAttemptTimeout = errors.New("request timed out")

// retry calls attempt until it succeeds, fails permanently, ctx ends or the attempts are exhausted.
// Each attempt gets its own deadline, and each retry opens a new connection.
//
// While Options.Contended returns true, a timeout is not retried. A hung store would otherwise tie
// up the caller's resources for minutes per attempt. Fast failures are still retried, because
// giving up after one 503 could mean resending every part of a multipart upload. The delays between
// those retries total at most 23 s, unless Retry-After asks for more.
//
// A timeout is not retried either once the time for all attempts has passed, 12 minutes by default.
// An upload that hangs also waits for a trial (see uplink), so it would otherwise take twice as long
// to report its first error.
//
// A permanent error gets one immediate retry if the credentials have changed or the clock skew has
// been corrected.
//
// retry returns nil, or the *Error of the last attempt. If ctx ends or the permit check fails (see
// WithPermit), retry returns that error, wrapped.
func (c *Client) retry(ctx context.Context, op Op, key string, attempt func(ctx context.Context) error) error {
	return c.retryWithBody(ctx, op, key, nil, func(ctx context.Context, _ *chunkReader) error { return attempt(ctx) })
}

// sendFunc sends one attempt at a request.
type sendFunc func(ctx context.Context, body *chunkReader) error

// retryWithBody is like retry, and gives each attempt a new reader of the chunks. The chunks are not read
// after retryWithBody has returned. For a PUT, the error may be errNeedsParts.
func (c *Client) retryWithBody(ctx context.Context, op Op, key string, chunks [][]byte, send sendFunc) error {
	if watch, ok := ctx.Value(watchKey{}).(func() func()); ok {
		defer watch()()
	}

	backoff := retry.Backoff{First: firstRetryDelay, Max: maxRetryDelay, Jitter: retry.Scale(0.1, 1, c.opts.Random)}
	waits := 0
	allAttempts, cancel := context.WithTimeout(ctx, time.Duration(c.opts.Attempts)*c.opts.RequestTimeout)
	defer cancel()
	var rejection *Error // the error that used up the one immediate retry

	// woken also ends at the next call of RetryNow. A request reacts to only one such call, so that
	// a large upload is not restarted again and again while the store is overloaded.
	woken, stop := c.wakeups.subscribe(ctx)
	defer stop()

	endedAt := time.Now() // of the previous attempt
	for n := 1; ; n++ {
		gen := c.creds.generation()
		tracked, discardConn := c.conns.track(woken, n > 1)
		t := &transfer{op: op, key: key, urgent: c.urgent}
		begunAt := time.Now()
		e, timedOut, denied := c.attemptOnce(tracked, t, chunks, send)
		if denied != nil {
			return c.WrapError(op, key, denied)
		}

		took := time.Since(t.started)
		if t.started.IsZero() { // it has waited in vain for a trial or a slot, and before that maybe for the link
			took = min(time.Since(begunAt), c.opts.ResponseTimeout)
		}
		reportOutcome(woken, Outcome{Op: op, Err: e, Took: begunAt.Sub(endedAt) + took})
		endedAt = time.Now()

		if e == nil {
			return nil
		}
		if ctx.Err() != nil {
			return c.WrapError(op, key, context.Cause(ctx))
		}

		if errors.Is(e, errInterrupted) {
			n--
			continue
		}
		if woken.Err() != nil {
			woken = ctx
			continue
		}

		if !mayBeMissingKey(e) {
			discardConn()
		}
		paused := pauseAfter429(ctx, e)
		if e.UploadLost() {
			return e
		}

		if !e.Retryable && rejection == nil && c.refreshSigning(ctx, e, gen) {
			rejection = e
			continue
		}
		if rejection != nil && e.Code == "RequestTimeTooSkewed" && rejection.Code == e.Code {
			return rejection // the correction failed; only the first error has the real skew
		}
		if !e.Retryable || n >= c.opts.Attempts || (timedOut && (c.opts.Contended() || allAttempts.Err() != nil)) {
			return e
		}

		_ = retry.Sleep(woken, max(backoff.Delay(waits), e.RetryAfter)-paused)
		if woken.Err() != nil {
			if ctx.Err() != nil {
				return c.WrapError(op, key, context.Cause(ctx))
			}
			woken = ctx
		}
		waits++
	}
}

// pauseAfter429 waits a second if err is a 429, because Google Cloud Storage allows one write per
// second and key. The pause also follows a request's last attempt, so that it holds for callers
// that shorten their own delays, for example during a shutdown.
func pauseAfter429(ctx context.Context, err error) (paused time.Duration) {
	if !is429(err) || retry.Sleep(ctx, time.Second) != nil {
		return 0
	}
	return time.Second
}

func is429(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Status == http.StatusTooManyRequests
}

// RetryNow makes the requests in progress start a new attempt at once, on new connections. Call it
// when the store works again after an outage. An attempt that was sent during the outage may
// otherwise wait for its whole timeout. On a saturated link, the attempts continue instead, because
// their progress would be lost.
func (c *Client) RetryNow() {
	c.conns.CloseIdleConnections()
	if !c.Link().Saturated {
		c.wakeups.send()
	}
}

// broadcast cancels the contexts of its current subscribers. The zero value is ready to use.
type broadcast struct {
	mu      sync.Mutex
	cancels map[context.Context]context.CancelFunc
}

// subscribe returns a context that ends with parent or at the next send. The caller must call stop.
func (b *broadcast) subscribe(parent context.Context) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancel(parent)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cancels == nil {
		b.cancels = map[context.Context]context.CancelFunc{}
	}
	b.cancels[ctx] = cancel
	return ctx, func() {
		cancel()
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.cancels, ctx)
	}
}

func (b *broadcast) send() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, cancel := range b.cancels {
		cancel()
	}
}

type watchKey struct{}

// WithWatch returns a context that reports the start and the end of each request. A Client calls
// watch before a request's first attempt, and calls done after the last attempt.
func WithWatch(ctx context.Context, watch func() (done func())) context.Context {
	return context.WithValue(ctx, watchKey{}, watch)
}

// attemptOnce makes one attempt, subject to the limiters. denied is the error of the permit check, or
// errNeedsParts.
func (c *Client) attemptOnce(
	ctx context.Context, t *transfer, chunks [][]byte, send sendFunc,
) (e *Error, timedOut bool, denied error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	body := newChunkReader(chunks)
	t.size = body.size
	t.interrupt = cancel
	op, key := t.op, t.key
	if op != OpMultipartAbort { // aborts free the store's resources, so they are not limited
		done, err := c.admit(ctx, t)
		if errors.Is(err, errNeedsParts) {
			return nil, false, err
		}
		if err != nil {
			return c.notSentError(op, key, err), true, nil
		}
		defer func() { done(e, timedOut) }()
	}

	// The lease may have expired during the wait.
	if err := c.checkPermit(op); err != nil {
		return c.notSentError(op, key, err), false, err
	}
	if c.opts.OnAttempt != nil {
		done := c.opts.OnAttempt(op)
		defer func() { done(e) }()
	}

	drainTime := c.uplink.drainTime(t)
	ctx = context.WithValue(ctx, extraWaitKey{}, drainTime)
	deadline := time.AfterFunc(c.opts.RequestTimeout, func() { cancel(errAttemptTimeout) })
	defer deadline.Stop()
	defer body.detach()
	body.onRead = func(n int) {
		t.read.Add(int64(n))
		if op == OpMultipartPart {
			deadline.Reset(c.opts.RequestTimeout + drainTime)
		}
	}

	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { c.uplink.connect(t, info.Conn) }}
	err := send(httptrace.WithClientTrace(ctx, trace), body)
	if err == nil {
		return nil, false, nil
	}

	e = c.newError(op, key, err)
	c.unanswered.noteFailure(e)
	if errors.Is(context.Cause(ctx), errInterrupted) {
		return c.notSentError(op, key, errInterrupted), false, nil
	}

	expired := errors.Is(context.Cause(ctx), errAttemptTimeout)
	if expired && e.awaitedStore() {
		e.Retryable = true
		e.Err = fmt.Errorf("%w after %v", errAttemptTimeout, c.opts.RequestTimeout)
		e.Hint = c.hint(e, nil)
	}
	var netErr net.Error
	return e, expired || (errors.As(err, &netErr) && netErr.Timeout()), nil
}

// notSentError is the error of a request that was not sent.
func (c *Client) notSentError(op Op, key string, cause error) *Error {
	e := &Error{Op: op, Bucket: c.opts.Bucket, Key: key, Retryable: true, Err: cause}
	e.Hint = c.hint(e, nil)
	return e
}

// refreshSigning reloads rejected credentials, and reports whether a retry would be signed
// differently. That is the case if the credentials have changed. It is also the case if this
// machine's clock is wrong, because the SDK has then learned the store's time from the response.
func (c *Client) refreshSigning(ctx context.Context, e *Error, gen int) bool {
	switch {
	case isCredentialsRejected(e):
	case e.skew.Abs() > skewThreshold:
		return true
	case mayBeMissingKey(e): // keys that work must not give way to a pair that is half replaced
		return false
	}
	return c.renewAfter(ctx, e, gen)
}

// checkPermit runs the check that was passed to WithPermit. Aborts are exempt, because they affect
// only this client's uploads, and are needed precisely when the check has begun to fail.
func (c *Client) checkPermit(op Op) error {
	if c.permit == nil || op == OpMultipartAbort {
		return nil
	}
	return c.permit()
}
