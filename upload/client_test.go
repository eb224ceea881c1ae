package upload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// P18: an attempt has a time limit if the store accepts it and never answers, never reads, or stops
// reading in the middle of a body.
func TestP18SilenceIsBounded(t *testing.T) {
	for _, c := range []struct {
		name string
		rule fakes3.Rule
		deaf bool
		most time.Duration // for one attempt
	}{
		{name: "held", rule: fakes3.Rule{Hold: make(chan struct{})}, most: 60 * time.Second},
		{name: "stalled body", rule: fakes3.Rule{Stall: make(chan struct{})}, most: 120 * time.Second},
		{name: "deaf", deaf: true, most: 120 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if c.rule.Hold != nil {
					c.rule.Hold = make(chan struct{}) // a channel of this bubble
				}
				if c.rule.Stall != nil {
					c.rule.Stall = make(chan struct{})
				}
				b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
				b.s3.Script(c.rule)
				b.s3.SetBlackhole(c.deaf)
				var err error
				checkDuration(t, c.most, c.most+time.Second, func() {
					err = b.Put(t.Context(), "k", "text/plain", pattern(1<<20))
				})
				var e *Error
				if !errors.As(err, &e) || !e.Retryable || e.Status != 0 {
					t.Fatalf("got %v", err)
				}
				if n := b.count("put 0"); n != 1 {
					t.Errorf("counted %d attempts without an answer", n)
				}
			})
		})
	}
}

// P18: when its context ends, a hanging request ends at once.
func TestP18CancelEndsAHungRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Hold: make(chan struct{})})
		cause := errors.New("the sink stops")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(3*time.Second, func() { cancel(cause) })
		checkDuration(t, 3*time.Second, 3*time.Second, func() {
			if err := b.Put(ctx, "k", "text/plain", []byte("x")); !errors.Is(err, cause) {
				t.Errorf("got %v", err)
			}
		})
	})
}

// P27: a client gets through ten minutes of 503 with growing waits, and the SDK adds no retries of
// its own.
func TestP27TenMinutesOf503(t *testing.T) {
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
		// Each round: attempts at 0, 1, 3, 7, 15 and 31 s.
		if took := time.Since(start); took < 10*time.Minute || took > 11*time.Minute || rounds != 19 {
			t.Errorf("took %v in %d rounds", took, rounds)
		}
		if n := b.count("put 503"); n < 115 || n > 125 {
			t.Errorf("%d attempts answered 503", n)
		}
		if n := b.count("put 200"); n != 1 {
			t.Errorf("%d attempts answered 200", n)
		}
	})
}

// P27: waits are random in [step/10, step]. Retry-After is a lower limit, of at most a minute.
func TestP27Waits(t *testing.T) {
	for _, c := range []struct {
		random     float64
		retryAfter string
		want       time.Duration // for six attempts
	}{
		{0, "", 3100 * time.Millisecond},
		{1, "", 31 * time.Second},
		{0, "3", 15100*time.Millisecond - 100*time.Millisecond},
		{1, "20", 100 * time.Second},
		{0, "86400", 300 * time.Second},
		{0, "soon", 3100 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(c.random, c.retryAfter), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
					o.Random = func() float64 { return c.random }
				})
				rule := fakes3.Rule{Status: 429, Header: http.Header{}}
				if c.retryAfter != "" {
					rule.Header.Set("Retry-After", c.retryAfter)
				}
				b.s3.Script(rule)
				checkDuration(t, c.want, c.want, func() {
					var e *Error
					if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); !errors.As(err, &e) ||
						e.Status != 429 {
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

// An answer that no store gives for a stored object is not a success, whatever its status: it may
// come from a proxy. The number of parts in an ETag must match the parts sent.
func TestAnswersThatAreNoSuccess(t *testing.T) {
	md5 := strings.Repeat("0", 32)
	for name, rule := range map[string]fakes3.Rule{
		"no content":          {Op: "put", Status: 204, Times: 1},
		"a page of a proxy":   {Op: "put", Status: 200, Body: "<html>maintenance</html>", Times: 1},
		"a page for complete": {Op: "multipart_complete", Status: 200, Body: "<html>maintenance</html>", Times: 1},
		"another part count": {Op: "multipart_complete", Status: 200, Times: 1,
			Body: `<CompleteMultipartUploadResult><ETag>&quot;` + md5 +
				`-9&quot;</ETag></CompleteMultipartUploadResult>`},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(rule)
			data := pattern(33 << 20)
			threshold := int64(5 << 20)
			if rule.Op == "put" {
				threshold = 64 << 20
			}
			if _, err := uploadWindow(t.Context(), newTestStage(b, threshold, nil), testJob(), data); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
				t.Errorf("%s: taken for a success, and %d bytes are stored", name, len(got))
			}
		})
	}
}

// An access key or a bucket that the store does not know is an error, not an absent object.
func TestAbsentIsTheKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for _, code := range []string{"UnknownAccessKey", "NoSuchBucket"} {
			b.s3.Script(fakes3.Rule{Op: "get", Status: 404, Code: code, Times: 1})
			if _, found, err := b.Get(t.Context(), "k", 10); found || err == nil ||
				!strings.Contains(err.Error(), code) {
				t.Errorf("404 %s: found %v, %v", code, found, err)
			}
		}
		if _, found, err := b.Get(t.Context(), "k", 10); found || err != nil {
			t.Errorf("404 NoSuchKey: found %v, %v", found, err)
		}
	})
}

// P36: the probe needs no more rights than the sink, and tells a refused request from an absent
// object.
func TestP36Probe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		if err := b.Probe(t.Context(), "queen"); err != nil {
			t.Fatalf("404: %v", err)
		}
		if r := b.s3.Requests(); len(r) != 2 || r[0].Op != "head" || r[0].Key != "queen/" || r[1].Op != "get" {
			t.Errorf("requests: %s", transcript(r))
		}
		// a HEAD cannot tell them from a missing key
		for _, code := range []string{"NoSuchBucket", "UnknownAccessKey"} {
			b.s3.Script(fakes3.Rule{Op: "get", Status: 404, Code: code, Times: 1})
			if err := b.Probe(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), code) {
				t.Errorf("404 %s: %v", code, err)
			}
		}
		// no right to list, which is not needed
		b.s3.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied", Times: 1})
		if err := b.Probe(t.Context(), "queen"); err != nil {
			t.Errorf("403 where the key is absent: %v", err)
		}
		b.s3.Script(fakes3.Rule{Op: "head", Status: 403, Times: 2}, fakes3.Rule{
			Op: "get", Status: 403, Code: "InvalidAccessKeyId", Times: 1,
		})
		if err := b.Probe(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), "InvalidAccessKeyId") {
			t.Errorf("403 without a reason: %v", err)
		}
		if err := b.Probe(t.Context(), "queen"); err == nil {
			t.Error("a refused HEAD is good as soon as a GET finds nothing")
		}
		b.s3.Script(fakes3.Rule{Status: 403})
		err := b.Probe(t.Context(), "queen")
		var e *Error
		if !errors.As(err, &e) || e.Status != 403 || !strings.Contains(err.Error(), "s3:GetObject") {
			t.Fatalf("403: %v", err)
		}
	})
}

// P36: an access key that may not list gets 403 for every key that is not there. That is enough for
// the sink. Without the right to read or to write it is not, and the probe names what is missing.
func TestP36ProbeWithoutListing(t *testing.T) {
	for op, permission := range map[string]string{"put": "s3:PutObject", "head": "s3:GetObject"} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{DenyMissingKeys: true}, nil)
			b.s3.Script(fakes3.Rule{Op: op, Status: 403, Code: "AccessDenied", Body: "Access Denied"})
			if err := b.Probe(t.Context(), "queen"); err == nil ||
				!strings.Contains(err.Error(), permission+" on this bucket and prefix") {
				t.Errorf("without %s: %v", permission, err)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{DenyMissingKeys: true}, nil)
		for range 2 {
			if err := b.Probe(t.Context(), "queen"); err != nil {
				t.Error(err)
			}
		}
		if n := len(b.s3.Requests()); n != 5 || !slices.Equal(b.s3.Keys(), []string{"queen/"}) {
			t.Errorf("%d requests, keys %q", n, b.s3.Keys())
		}
	})
}

// P40: a retry sends the whole body again from its first byte, with its length.
func TestP40BodyIsReplayed(t *testing.T) {
	for _, cut := range []fakes3.DisconnectPoint{fakes3.BeforeBody, fakes3.MidBody, fakes3.BeforeResponse} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Op: "put", Times: 2, Disconnect: cut})
			data := pattern(3 << 20)
			checkDuration(t, 3*time.Second, 3*time.Second, func() {
				if err := b.Put(t.Context(), "k", "text/plain", data); err != nil {
					t.Fatalf("cut %d: %v", cut, err)
				}
			})
			reqs := b.s3.Requests()
			last := reqs[len(reqs)-1]
			if len(reqs) != 3 || last.SHA256 != sha(data) ||
				last.Header.Get("Content-Length") != fmt.Sprint(len(data)) {
				t.Errorf("cut %d: %s", cut, transcript(reqs, "Content-Length"))
			}
		})
	}
}

// A GET whose body breaks off is repeated as a whole.
func TestHalfReadAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		data := pattern(100_000)
		b.s3.Put("k", data)
		b.s3.Script(fakes3.Rule{Op: "get", Times: 2, Disconnect: fakes3.MidResponse})
		got, found, err := b.Get(t.Context(), "k", 1<<20)
		if err != nil || !found || !bytes.Equal(got, data) {
			t.Fatalf("%d bytes, %v, %v", len(got), found, err)
		}
		if _, _, err := b.Get(t.Context(), "k", 99_999); err == nil {
			t.Error("an object over the limit was read")
		}
		if _, found, err := b.Get(t.Context(), "none", 10); found || err != nil {
			t.Errorf("absent: %v %v", found, err)
		}
		if size, found, err := b.Head(t.Context(), "k"); size != 100_000 || !found || err != nil {
			t.Errorf("head: %d %v %v", size, found, err)
		}
		if _, found, err := b.Head(t.Context(), "none"); found || err != nil {
			t.Errorf("head of nothing: %v %v", found, err)
		}
		if _, err := b.Open(t.Context(), "none"); !IsNotFound(err) {
			t.Errorf("open of nothing: %v", err)
		}
	})
}

func TestListWalksPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for i := range 2500 {
			b.s3.Put(fmt.Sprintf("queen/<&> %04d", i), []byte("xy"))
		}
		n := 0
		for o, err := range b.List(t.Context(), "queen/", "queen/<&> 0099") {
			if err != nil {
				t.Fatal(err)
			}
			if want := fmt.Sprintf("queen/<&> %04d", n+100); o.Key != want || o.Size != 2 {
				t.Fatalf("got %+v, want %s", o, want)
			}
			n++
		}
		if n != 2400 || len(b.s3.Requests()) != 3 {
			t.Errorf("%d keys in %d pages", n, len(b.s3.Requests()))
		}
	})
}
