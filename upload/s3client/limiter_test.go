package s3client

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/base/retry"
	"queen/internal/testutil/fakes3"
)

// putUntilSuccess repeats a Put after retryable errors, as the sink does.
func (b *testBucket) putUntilSuccess(t *testing.T, key string, data []byte) {
	for {
		err := b.Put(t.Context(), key, "text/plain", data)
		if err == nil {
			return
		}
		if e, ok := errors.AsType[*Error](err); !ok || !e.Retryable {
			t.Errorf("%s: %v", key, err)
			return
		}
		if retry.Sleep(t.Context(), time.Second) != nil {
			return
		}
	}
}

// For 2 minutes, nine of ten requests get a 503. The request rate drops sharply, and every object
// still arrives. Afterwards the client removes its limit again.
func TestThrottlingLowersRequestRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Random = func() float64 { return 0.5 } })
		b.s3.Script(fakes3.Rule{Op: "put", Status: 503, Code: "SlowDown", SkipEvery: 10, Delay: time.Second},
			fakes3.Rule{Op: "put", Delay: time.Second})
		time.AfterFunc(2*time.Minute, func() {
			b.s3.ClearRules()
			b.s3.Script(fakes3.Rule{Op: "put", Delay: time.Second})
		})

		var rates []int // requests in each half minute
		stop := make(chan struct{})
		go func() {
			tick := time.NewTicker(30 * time.Second)
			defer tick.Stop()
			for last := 0; ; {
				select {
				case <-tick.C:
					n := len(b.s3.Requests())
					rates = append(rates, n-last)
					last = n
				case <-stop:
					return
				}
			}
		}()

		var group sync.WaitGroup
		for i := range 40 {
			group.Go(func() {
				for n := range 10 {
					b.putUntilSuccess(t, fmt.Sprintf("k%d-%d", i, n), []byte("x"))
				}
			})
		}
		group.Wait()
		close(stop)
		synctest.Wait()

		if n := len(b.s3.Keys()); n != 400 {
			t.Errorf("%d objects of 400", n)
		}
		// Without the limiter, each half minute has 340 to 400 requests.
		if len(rates) < 4 || rates[0] > 100 || rates[1] > 50 || rates[3] > 50 {
			t.Errorf("requests in each half minute: %v", rates)
		}
		if n := b.count("put 503"); n == 0 || b.count("put 200") != 400 {
			t.Errorf("%d responses with 503, %d with 200", n, b.count("put 200"))
		}

		b.limiter.mu.Lock()
		defer b.limiter.mu.Unlock()
		if b.limiter.limit != 0 || b.limiter.inFlight != 0 || len(b.limiter.waiters) != 0 {
			t.Errorf("limit %d, %d in flight, %d waiters; want all 0",
				b.limiter.limit, b.limiter.inFlight, len(b.limiter.waiters))
		}
	})
}

// After many 503 responses, only one request is in flight at a time. Each success then raises that
// limit by one.
func TestLimitRecoversAdditively(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Random = func() float64 { return 1 } })
		all := make(chan struct{})
		b.s3.Script(fakes3.Rule{Times: 32, Hold: all, Status: 503}, fakes3.Rule{Delay: 500 * time.Millisecond})

		var group sync.WaitGroup
		for i := range 32 {
			group.Go(func() { b.putUntilSuccess(t, fmt.Sprint(i), []byte("x")) })
		}
		synctest.Wait()

		close(all)
		time.Sleep(1200 * time.Millisecond) // the backoff is over and the first retry is in flight
		synctest.Wait()
		if n := len(b.s3.Requests()); n != 33 {
			t.Errorf("%d requests in flight, want 1", n-32)
		}

		time.Sleep(500 * time.Millisecond)
		synctest.Wait()
		if n := len(b.s3.Requests()); n != 35 {
			t.Errorf("%d requests after the first success, want 2 more", n-33)
		}

		group.Wait()
		if len(b.s3.Keys()) != 32 {
			t.Errorf("%d objects", len(b.s3.Keys()))
		}
	})
}

// Waiting for a slot times out, so that a hung store cannot block a request forever.
func TestWaitForSlotTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Contended = func() bool { return true } })
		b.s3.Script(fakes3.Rule{Times: 1, Status: 429})
		if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil { // throttled once: the limit is 2 now
			t.Fatal(err)
		}

		// Each of the next two requests holds its slot for the 120 s of an attempt.
		b.s3.Script(fakes3.Rule{Stall: make(chan struct{})})
		var group sync.WaitGroup
		for range 2 {
			group.Go(func() { _ = b.Put(t.Context(), "k", "text/plain", fakes3.Pattern(1<<20)) })
		}
		time.Sleep(time.Second)
		synctest.Wait()

		checkDuration(t, 60*time.Second, 60*time.Second, func() {
			err := b.Put(t.Context(), "k2", "text/plain", []byte("x"))
			if e, ok := errors.AsType[*Error](err); !ok || !e.Retryable || !errors.Is(err, errThrottled) ||
				!strings.Contains(err.Error(), "waiting for a request slot") {
				t.Errorf("got %v", err)
			}
		})
		group.Wait()
	})
}
