package commit_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"queen/commit"
)

func TestBackoffDoublesWithJitter(t *testing.T) {
	low := commit.Backoff{First: time.Second, Max: time.Minute, Random: func() float64 { return 0 }}
	high := low
	high.Random = func() float64 { return 0.999 }
	for n, want := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60, 60} {
		want *= time.Second
		if d := low.Delay(n); d != want*3/4 {
			t.Errorf("attempt %d: at least %v, want %v", n, d, want*3/4)
		}
		if d := high.Delay(n); d >= want*5/4 || d < want*124/100 {
			t.Errorf("attempt %d: at most %v, want just below %v", n, d, want*5/4)
		}
	}
	if d := low.Delay(1000); d != 45*time.Second {
		t.Errorf("attempt 1000: %v", d)
	}
}

// Shutdown caps current and later waits at 250 ms.
func TestShutdownShortensBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stopping := make(chan struct{})
		b := commit.Backoff{Stopping: stopping}
		go func() {
			<-time.After(10 * time.Second)
			close(stopping)
		}()

		start := time.Now()
		for _, want := range []time.Duration{10*time.Second + 250*time.Millisecond, 250 * time.Millisecond} {
			if err := b.Wait(t.Context(), time.Minute); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(start); took != want {
				t.Errorf("waited %v, want %v", took, want)
			}
			start = time.Now()
		}

		if err := b.Wait(t.Context(), time.Millisecond); err != nil || time.Since(start) != time.Millisecond {
			t.Errorf("a short wait took %v: %v", time.Since(start), err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if b.Wait(ctx, time.Minute) == nil {
			t.Error("waited although the context had ended")
		}
	})
}
