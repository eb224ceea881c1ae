// Package retry provides exponential backoff for every operation that Queen retries, and waits that a context ends.
package retry

import (
	"context"
	"iter"
	"time"

	"github.com/cenkalti/backoff/v5"
)

// Backoff describes delays that double from First up to Max. It has no state, so goroutines may
// share it.
type Backoff struct {
	First, Max time.Duration
	// Jitter randomizes each delay; nil means no jitter. It is injected so that tests and the
	// simulation control the source of randomness.
	Jitter Jitter
}

// Jitter maps a nominal delay to the delay to use.
type Jitter func(time.Duration) time.Duration

// Scale returns a Jitter that multiplies delays by a factor in [low, high). The function random
// must return values in [0, 1).
func Scale(low, high float64, random func() float64) Jitter {
	return func(d time.Duration) time.Duration {
		return time.Duration(float64(d) * (low + random()*(high-low)))
	}
}

// Delay returns the delay before retry n, counted from 0.
func (b Backoff) Delay(n int) time.Duration {
	delays := backoff.ExponentialBackOff{InitialInterval: min(b.First, b.Max), Multiplier: 2, MaxInterval: b.Max}
	d := delays.NextBackOff()
	for ; n > 0 && d < b.Max; n-- {
		d = delays.NextBackOff()
	}
	if b.Jitter != nil {
		return b.Jitter(d)
	}
	return d
}

// Do calls attempt until it succeeds or ctx ends, and returns the error of the last attempt.
func (b Backoff) Do(ctx context.Context, attempt func() error) error {
	for n := 0; ; n++ {
		if err := attempt(); err == nil || Sleep(ctx, b.Delay(n)) != nil {
			return err
		}
	}
}

// Ticks yields every d, as a time.Ticker does, until ctx ends.
func Ticks(ctx context.Context, d time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		for tick := time.Tick(d); ; {
			select {
			case <-ctx.Done():
				return
			case now := <-tick:
				if !yield(now) {
					return
				}
			}
		}
	}
}

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
