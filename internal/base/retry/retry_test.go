package retry_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/base/retry"
)

func TestDelayDoublesUpToMax(t *testing.T) {
	b := retry.Backoff{First: time.Second, Max: 5 * time.Second}
	for n, seconds := range map[int]time.Duration{0: 1, 1: 2, 2: 4, 3: 5, math.MaxInt: 5} {
		if got := b.Delay(n); got != seconds*time.Second {
			t.Errorf("Delay(%d) = %v, want %v", n, got, seconds*time.Second)
		}
	}
	b.First = time.Minute
	if got := b.Delay(0); got != b.Max {
		t.Errorf("with First above Max, Delay(0) = %v, want %v", got, b.Max)
	}
}

func TestJitterScalesTheCappedDelay(t *testing.T) {
	jitter := retry.Scale(0.5, 1.5, func() float64 { return 0.75 })
	b := retry.Backoff{First: time.Second, Max: 4 * time.Second, Jitter: jitter}
	if got := b.Delay(9); got != 5*time.Second {
		t.Errorf("Delay(9) = %v, want 5s", got)
	}
}

func TestDoRetriesUntilSuccessOrDeadline(t *testing.T) {
	errBusy := errors.New("busy")
	for _, tt := range []struct {
		failures int
		wantErr  error
		wantTime time.Duration
	}{
		{failures: 0},
		{failures: 3, wantTime: 7 * time.Second},
		{failures: 4, wantErr: errBusy, wantTime: 10 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()

			start := time.Now()
			calls := 0
			err := retry.Backoff{First: time.Second, Max: time.Minute}.Do(ctx, func() error {
				calls++
				if calls <= tt.failures {
					return errBusy
				}
				return nil
			})
			if took := time.Since(start); !errors.Is(err, tt.wantErr) || took != tt.wantTime {
				t.Errorf("%d failures: got %v after %v, want %v after %v",
					tt.failures, err, took, tt.wantErr, tt.wantTime)
			}
		})
	}
}
