package s3client

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// Accept-Encoding is not signed, because some proxies rewrite that header on the way.
func TestAcceptEncodingIsNotSigned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{Proxy: func(r *http.Request) {
			r.Header.Set("Accept-Encoding", r.Header.Get("Accept-Encoding")+",gzip(gfe)")
		}}, nil)

		ctx := t.Context()
		if err := b.Put(ctx, "queen/a=b/c%20d", "text/plain", []byte("x")); err != nil {
			t.Fatal(err)
		}
		if _, found, err := b.Get(ctx, "queen/a=b/c%20d", 10); err != nil || !found {
			t.Fatal(found, err)
		}
		if err := b.Probe(ctx, "queen"); err != nil {
			t.Fatal(err)
		}
		for _, err := range b.List(ctx, "queen/", "") {
			if err != nil {
				t.Fatal(err)
			}
		}

		for _, r := range b.s3.Requests() {
			if strings.Contains(strings.ToLower(r.Header.Get("Authorization")), "accept-encoding") {
				t.Errorf("%s signs accept-encoding", r.Op)
			}
		}
	})
}

// A key is percent-encoded once more on the wire, including `=` and `%`.
func TestKeyIsEscapedOnTheWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		if err := b.Put(t.Context(), "queen/queue=a%2Fb/w", "text/plain", []byte("x")); err != nil {
			t.Fatal(err)
		}
		if got := b.s3.Requests()[0].Path; got != "/lake/queen/queue%3Da%252Fb/w" {
			t.Errorf("path %s", got)
		}
		if keys := b.s3.Keys(); keys[0] != "queen/queue=a%2Fb/w" {
			t.Errorf("key %s", keys[0])
		}
	})
}

// Without path style, the bucket is part of the host name.
func TestVirtualHostAddressing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.PathStyle = false })
		if err := b.Put(t.Context(), "queen/k", "text/plain", []byte("x")); err != nil {
			t.Fatal(err)
		}
		if r := b.s3.Requests()[0]; r.Host != "lake.fakes3.test" || r.Path != "/queen/k" {
			t.Errorf("%s %s", r.Host, r.Path)
		}
	})
}

func TestFullPageOfTheLongestKeysFitsTheLimit(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		entry := "<Contents><Key>" + strings.Repeat("k", 1024) + "</Key><Owner><ID>" + strings.Repeat("0", 600) +
			"</ID></Owner></Contents>"
		for _, entries := range []int{1000, 2000} {
			b.s3.ClearRules()
			page := "<ListBucketResult>" + strings.Repeat(entry, entries) + "</ListBucketResult>"
			b.s3.Script(fakes3.Rule{Op: "list", Status: 200, Body: page})
			for _, err := range b.List(t.Context(), "", "") {
				if (err == nil) != (entries == 1000) {
					t.Fatalf("%d entries: %.200v", entries, err)
				}
			}
		}
	})
}

// The client reads at most 32 KiB of an XML response or of the headers, no matter how much the
// store sends.
func TestResponseSizeIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		long := strings.Repeat("x", maxDocument+1)
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Op: "multipart_create", Status: 200, Body: "<InitiateMultipartUploadResult>" + long},
			fakes3.Rule{Op: "put", Status: 403, Body: "<Error><Code>" + long})

		if _, err := b.CreateMultipart(t.Context(), "k", "text/plain"); err == nil ||
			!strings.Contains(err.Error(), "longer than 32 KiB") {
			t.Errorf("document: %.200v", err)
		}
		err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
		if e, ok := errors.AsType[*Error](err); !ok || e.Status != 403 || e.Retryable || len(err.Error()) > 1000 {
			t.Errorf("rejection: %.300v", err)
		}

		b.s3.Script(fakes3.Rule{Op: "head", Status: 200, Header: http.Header{"X-Long": {long}}})
		if _, _, err := b.Head(t.Context(), "k"); !strings.Contains(fmt.Sprint(err), "headers exceeded") {
			t.Errorf("headers: %.300v", err)
		}
	})
}

// Redirects are not followed: they would send data and a signature to any address.
func TestRedirectsAreNotFollowed(t *testing.T) {
	for _, status := range []int{301, 302, 303, 307, 308} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Status: status, Header: http.Header{"Location": {"http://elsewhere.test/lake/k"}}})
			err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
			e, ok := errors.AsType[*Error](err)
			if reqs := b.s3.Requests(); !ok || e.Retryable || len(reqs) != 1 || reqs[0].Host != "fakes3.test" ||
				e.Hint == "" {
				t.Errorf("%d: %d requests, %v", status, len(b.s3.Requests()), err)
			}
			if err := b.Probe(t.Context(), "queen"); err == nil {
				t.Errorf("%d: probe succeeded, want an error", status)
			}
		})
	}
}

// A thousand failures of every kind leave no connection and no goroutine behind. TestMain checks
// for goroutines.
func TestFailuresLeakNoConnections(t *testing.T) {
	b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts, o.Dial = 1, nil })
	endpoint, err := b.s3.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}

	o := b.opts
	o.Endpoint, o.Dial = endpoint, nil
	client, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := client.Put(t.Context(), "long", "text/plain", fakes3.Pattern(1<<20)); err != nil {
		t.Fatal(err)
	}

	faults := []fakes3.Rule{
		{Disconnect: fakes3.BeforeBody}, {Disconnect: fakes3.MidBody}, {Op: "put", Disconnect: fakes3.BeforeResponse},
		{Op: "put", Status: 503},
		{Status: 403, Code: "AccessDenied"}, {Status: 200}, {Status: 500, Body: "<x"},
	}
	run := func(n int) {
		for i := range n {
			b.s3.ClearRules()
			b.s3.Script(faults[i%len(faults)])
			if err := client.Put(t.Context(), "k", "text/plain", fakes3.Pattern(10_000)); err == nil {
				t.Fatalf("Put succeeded despite fault %d", i%len(faults))
			}
			if i%3 == 0 {
				_, _, _ = client.Get(t.Context(), "long", 10)
				_ = client.Probe(t.Context(), "queen")
			}

			b.s3.ClearRules()
			if i%10 == 0 { // the rest of the response is not read
				if _, _, err := client.Get(t.Context(), "long", 10); err == nil {
					t.Fatal("an object over the limit is read")
				}
			}
		}
	}

	run(10)
	before := openFiles(t)
	run(rounds.Of(1000, 140))
	if after := openFiles(t); after > before+8 { // idle connections, on both sides
		t.Errorf("%d open files, %d before", after, before)
	}
	client.Close()
}

func openFiles(t *testing.T) int {
	t.Helper()
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(entries)
}
