package commit

import (
	"context"
	"time"

	"queen/internal/retry"
)

// maxShutdownDelay is the longest wait while the process is stopping: short, but not zero, which
// would be a hot loop.
const maxShutdownDelay = 250 * time.Millisecond

// Backoff is the sink's policy for unlimited retries: a retry.Backoff with a jitter factor in
// [0.75, 1.25), whose waits are capped at 250 ms once Stopping is closed (contract S13).
type Backoff struct {
	First, Max time.Duration
	Random     func() float64  // returns values in [0, 1); must be safe for concurrent use
	Stopping   <-chan struct{} // closed when the process is stopping; nil = never
}

// Delay returns the delay before attempt n+1, n counted from 0.
func (b Backoff) Delay(n int) time.Duration {
	return retry.Backoff{First: b.First, Max: b.Max, Jitter: retry.Scale(0.75, 1.25, b.Random)}.Delay(n)
}

// Wait sleeps for d, or less during shutdown. If ctx ends first, it returns the cause.
func (b Backoff) Wait(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-b.Stopping:
	}
	short := time.NewTimer(min(d, maxShutdownDelay))
	defer short.Stop()
	select {
	case <-timer.C:
	case <-short.C:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}

// retryCleanup retries the deletion of entries with delays from 100 ms to 1 s. It gives up after 10
// s, which is safe because the entries expire.
func retryCleanup(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: time.Second}
	return backoff.Do(ctx, func() error { return attempt(ctx) })
}
