package commit

import (
	"cmp"
	"context"
	"time"

	"queen/internal/base/retry"
)

// maxShutdownDelay is the longest wait while the process is stopping. It is not zero, because
// retries would then spin.
const maxShutdownDelay = 250 * time.Millisecond

// Backoff is the sink's policy for unlimited retries. The delay doubles from First up to Max, and
// is multiplied by a random factor in [0.75, 1.25). Once Stopping is closed, a wait takes at most
// 250 ms, so that an open window can finish within the grace period. The zero value is ready to
// use.
type Backoff struct {
	First, Max time.Duration   // 0 means one second and one minute
	Random     func() float64  // returns values in [0, 1); must be safe for concurrent use; nil = no jitter
	Stopping   <-chan struct{} // closed when the process is stopping; nil = never
}

// Delay returns how long to wait after attempt n has failed. Attempts are counted from 0.
func (b Backoff) Delay(n int) time.Duration {
	if b.Random == nil {
		b.Random = func() float64 { return 0.5 }
	}
	return retry.Backoff{
		First:  cmp.Or(b.First, time.Second),
		Max:    cmp.Or(b.Max, time.Minute),
		Jitter: retry.Scale(0.75, 1.25, b.Random),
	}.Delay(n)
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

// retryCleanup retries the deletion of entries with delays from 100 ms to 1 s. The retries end
// after 10 s, which is safe because the entries expire.
func retryCleanup(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: time.Second}
	return backoff.Do(ctx, func() error { return attempt(ctx) })
}
