package s3client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// An attempt times out if the store never responds, never reads the request, or stops reading in
// the middle of the body.
func TestHungAttemptTimesOut(t *testing.T) {
	for _, c := range []struct {
		name      string
		rule      fakes3.Rule
		blackhole bool
		limit     time.Duration // for one attempt
	}{
		{name: "held", rule: fakes3.Rule{Hold: make(chan struct{})}, limit: 60 * time.Second},
		{name: "stalled body", rule: fakes3.Rule{Stall: make(chan struct{})}, limit: 120 * time.Second},
		{name: "blackhole", blackhole: true, limit: 120 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if c.rule.Hold != nil {
					c.rule.Hold = make(chan struct{}) // must be created inside the synctest bubble
				}
				if c.rule.Stall != nil {
					c.rule.Stall = make(chan struct{})
				}

				b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
				b.s3.Script(c.rule)
				b.s3.SetBlackhole(c.blackhole)

				var err error
				checkDuration(t, c.limit, c.limit+time.Second, func() {
					err = b.Put(t.Context(), "k", "text/plain", fakes3.Pattern(1<<20))
				})
				var e *Error
				if !errors.As(err, &e) || !e.Retryable || e.Status != 0 {
					t.Fatalf("got %v", err)
				}
				if n := b.count("put 0"); n != 1 {
					t.Errorf("counted %d attempts without a response", n)
				}
			})
		})
	}
}

// A hanging request ends as soon as its context ends.
func TestCancelEndsHungRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Hold: make(chan struct{})})
		cause := errors.New("sink stopping")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(3*time.Second, func() { cancel(cause) })
		checkDuration(t, 3*time.Second, 3*time.Second, func() {
			if err := b.Put(ctx, "k", "text/plain", []byte("x")); !errors.Is(err, cause) {
				t.Errorf("got %v", err)
			}
		})
	})
}

// A client that gets 503 for ten minutes keeps retrying with growing delays, and finally succeeds.
// The SDK adds no retries of its own.
func TestRetriesOutlastTenMinutesOf503(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Status: 503, Code: "SlowDown", Body: "Please reduce your request rate."})
		time.AfterFunc(10*time.Minute, b.s3.ClearRules)

		start := time.Now()
		rounds := 0
		for {
			err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
			if err == nil {
				break
			}
			var e *Error
			if !errors.As(err, &e) || !e.Retryable || e.Code != "SlowDown" || e.Status != 503 {
				t.Fatalf("got %v", err)
			}
			rounds++
		}

		// Each round: attempts at 0, 1, 3, 7, 15 and 23 s.
		if took := time.Since(start); took < 10*time.Minute || took > 11*time.Minute || rounds != 26 {
			t.Errorf("took %v in %d rounds", took, rounds)
		}
		if n := b.count("put 503"); n < 155 || n > 165 {
			t.Errorf("%d attempts got 503", n)
		}
		if n := b.count("put 200"); n != 1 {
			t.Errorf("%d attempts got 200", n)
		}
	})
}

// Each delay is random, between a tenth of the nominal delay and all of it. A Retry-After header
// sets a minimum for the delay, and that minimum is capped at one minute.
func TestDelaysHonorJitterAndRetryAfter(t *testing.T) {
	for _, c := range []struct {
		random     float64
		retryAfter string
		want       time.Duration // for six attempts
	}{
		{0, "", 2300 * time.Millisecond},
		{1, "", 23 * time.Second},
		{0, "3", 15100*time.Millisecond - 100*time.Millisecond},
		{1, "20", 100 * time.Second},
		{0, "86400", 300 * time.Second},
		{0, "soon", 2300 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(c.random, c.retryAfter), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
					o.Random = func() float64 { return c.random }
				})
				rule := fakes3.Rule{Status: 503, Header: http.Header{}}
				if c.retryAfter != "" {
					rule.Header.Set("Retry-After", c.retryAfter)
				}
				b.s3.Script(rule)

				checkDuration(t, c.want, c.want, func() {
					var e *Error
					if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); !errors.As(err, &e) ||
						e.Status != 503 {
						t.Errorf("got %v", err)
					}
				})
				if n := len(b.s3.Requests()); n != 6 {
					t.Errorf("%d attempts", n)
				}
			})
		})
	}
}

func TestNoRetryFollowsA429WithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Random = func() float64 { return 0 } })
		b.s3.Script(fakes3.Rule{Status: 429})
		time.AfterFunc(time.Millisecond, b.RetryNow)
		for range 2 { // a caller without a delay of its own
			if b.Put(t.Context(), "k", "text/plain", nil) == nil || b.Probe(t.Context(), "queen") == nil {
				t.Fatal("no error")
			}
		}

		requests := b.s3.Requests()
		for i, r := range requests[1:] {
			if gap := r.Arrived.Sub(requests[i].Arrived); gap != time.Second {
				t.Errorf("request %d came after %v", r.Seq, gap)
			}
		}
	})
}

func TestCheckPassesIfAnotherNodeHasJustWrittenTheProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Op: "put", Key: "probe", Skip: 1, Status: 429})
		if err := errors.Join(b.Check(t.Context(), "queen"), b.Check(t.Context(), "queen")); err != nil {
			t.Error(err)
		}

		b.s3.Script(fakes3.Rule{Op: "put", Status: 429})
		if b.Check(t.Context(), "queen") == nil {
			t.Error("the check passes although no key can be written")
		}
	})
}

// A retry sends the whole body again from its first byte, with the right Content-Length.
func TestRetryResendsWholeBody(t *testing.T) {
	for _, cut := range []fakes3.DisconnectPoint{fakes3.BeforeBody, fakes3.MidBody, fakes3.BeforeResponse} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Op: "put", Times: 2, Disconnect: cut})
			data := fakes3.Pattern(3 << 20)

			checkDuration(t, 3*time.Second, 3*time.Second, func() {
				if err := b.Put(t.Context(), "k", "text/plain", data); err != nil {
					t.Fatalf("cut %d: %v", cut, err)
				}
			})

			reqs := b.s3.Requests()
			last := reqs[len(reqs)-1]
			if len(reqs) != 3 || last.SHA256 != fakes3.SHA256(data) ||
				last.Header.Get("Content-Length") != fmt.Sprint(len(data)) {
				t.Errorf("cut %d: %s", cut, fakes3.Transcript(reqs, "Content-Length"))
			}
		})
	}
}

// If the clock is off by an hour, the client learns the store's time from the first rejection.
// Later requests are signed with the store's time, and are accepted.
func TestClockSkewIsCorrected(t *testing.T) {
	for _, ahead := range []time.Duration{time.Hour, -time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{Now: func() time.Time { return time.Now().Add(ahead) }}, nil)
			if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
				t.Fatal(err)
			}
			if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil || b.count("put 403") != 1 ||
				b.count("put 200") != 2 {
				t.Errorf("%v: %s", err, fakes3.Transcript(b.s3.Requests()))
			}
			fresh := newTestBucket(t, fakes3.Options{Now: func() time.Time { return time.Now().Add(ahead) }}, nil)
			if err := fresh.Probe(t.Context(), "queen"); err != nil {
				t.Errorf("probe: %v", err)
			}
		})
	}
}

// If the store also rejects a request that is signed with the store's own time, the client retries
// only once. The error says how far the two clocks are apart.
func TestPersistentClockSkewIsReported(t *testing.T) {
	for ahead, wantText := range map[time.Duration]string{
		2 * time.Hour:     "this machine's clock is 2h0m0s behind the store's",
		-90 * time.Minute: "this machine's clock is 1h30m0s ahead of the store's",
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			date := time.Now().Add(ahead).UTC().Format(http.TimeFormat)
			b.s3.Script(fakes3.Rule{Status: 403, Code: "RequestTimeTooSkewed", Header: http.Header{"Date": {date}}})
			if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err == nil || len(b.s3.Requests()) != 2 ||
				!strings.Contains(err.Error(), wantText) {
				t.Errorf("%d requests, %v", len(b.s3.Requests()), err)
			}
		})
	}
}

// A response that arrives byte by byte is subject to RequestTimeout, for every kind of request.
func TestSlowResponseTimesOut(t *testing.T) {
	for name, c := range map[string]struct {
		rule fakes3.Rule
		do   func(ctx context.Context, b *testBucket) error
	}{
		"object": {fakes3.Rule{Op: "get", Trickle: time.Second}, func(ctx context.Context, b *testBucket) error {
			_, _, err := b.Get(ctx, "big", 1<<20)
			return err
		}},
		"completion": {fakes3.Rule{Op: "multipart_complete", Trickle: time.Second},
			func(ctx context.Context, b *testBucket) error {
				id, err := b.CreateMultipart(ctx, "k", "text/plain")
				if err != nil {
					return err
				}
				etag, err := b.UploadPart(ctx, "k", id, 1, [][]byte{[]byte("x")}, fakes3.SHA256([]byte("x")))
				if err != nil {
					return err
				}
				return b.CompleteMultipart(ctx, "k", id, []string{etag}, 1)
			}},
		"rejection": {fakes3.Rule{Op: "put", Status: 403, Body: strings.Repeat(" ", 1000), Trickle: time.Second},
			func(ctx context.Context, b *testBucket) error {
				return b.Put(ctx, "k", "text/plain", []byte("x"))
			}},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
			b.s3.Put("big", fakes3.Pattern(10_000))
			b.s3.Script(c.rule)

			checkDuration(t, 120*time.Second, 121*time.Second, func() {
				err := c.do(t.Context(), b)
				if e, ok := errors.AsType[*Error](err); !ok ||
					(!strings.Contains(err.Error(), "request timed out after 2m0s") && e.Status < 300) {
					t.Errorf("%s: %v", name, err)
				}
			})
		})
	}
}

// While Options.Contended returns true, a timeout is not retried, but a fast failure is.
func TestTimeoutIsNotRetriedWhenContended(t *testing.T) {
	for _, c := range []struct {
		name      string
		rule      func() fakes3.Rule
		contended bool
		sent      int
		limit     time.Duration
	}{
		{"no response, contended", func() fakes3.Rule { return fakes3.Rule{Hold: make(chan struct{})} }, true, 1,
			61 * time.Second},
		{"stalled, contended", func() fakes3.Rule { return fakes3.Rule{Stall: make(chan struct{})} }, true, 1,
			121 * time.Second},
		{"no response", func() fakes3.Rule { return fakes3.Rule{Hold: make(chan struct{})} }, false, 6,
			391 * time.Second},
		{"503, contended", func() fakes3.Rule { return fakes3.Rule{Status: 503} }, true, 6, 32 * time.Second},
		{"disconnected, contended", func() fakes3.Rule { return fakes3.Rule{Disconnect: fakes3.BeforeBody} }, true, 6,
			32 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
					o.Contended = func() bool { return c.contended }
				})
				b.s3.Script(c.rule())

				var err error
				checkDuration(t, 0, c.limit, func() {
					err = b.Put(t.Context(), "k", "text/plain", fakes3.Pattern(1<<20))
				})
				var e *Error
				if !errors.As(err, &e) || !e.Retryable {
					t.Errorf("got %v", err)
				}
				if n := len(b.s3.Requests()); n != c.sent {
					t.Errorf("%d attempts, want %d", n, c.sent)
				}
			})
		})
	}
}

// Some transient errors come with status 400. Those that mean throttling also limit the requests.
func TestTransientCodesAreRetried(t *testing.T) {
	for code, throttles := range map[string]bool{
		"ThrottlingException": true, "KMS.ThrottlingException": true, "Throttling": true, "RequestThrottled": true,
		"RequestLimitExceeded": true, "QpsLimitExceeded": true,
		"RequestTimeoutException": false, "KMS.KMSInternalException": false, "KMS.DependencyTimeoutException": false,
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Times: 1, Status: 400, Code: code})
			if err := b.put(t); err != nil || b.limiter.isActive() != throttles {
				t.Errorf("%s: %v, limited: %v", code, err, b.limiter.isActive())
			}
		})
	}
}
