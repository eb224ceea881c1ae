package s3client

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// An access key or a bucket that the store does not know is an error, not an absent object.
func TestOnlyMissingKeyIsNotFound(t *testing.T) {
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

// A proxy without a route to the store answers every request with 404.
func TestThe404OfAProxyIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for _, body := range []string{"", "404 page not found", "<html><h1>Not Found</h1></html>"} {
			b.s3.ClearRules()
			b.s3.Script(fakes3.Rule{Status: 404, Body: body})
			_, _, get := b.Get(t.Context(), "k", 10)
			_, stream := b.Stream(t.Context(), "k", func(io.Reader) {})
			_, _, head := b.Head(t.Context(), "k")
			for _, err := range []error{get, stream, head, b.Delete(t.Context(), "k"), b.Probe(t.Context(), "queen")} {
				if IsNotFound(err) || IsRejected(err) || !strings.Contains(fmt.Sprint(err), "not an S3 response") {
					t.Errorf("after %q: %v", body, err)
				}
			}
		}

		b.s3.ClearRules()
		b.s3.Put("k", []byte("abc"))
		b.s3.Script(fakes3.Rule{Times: 1, Status: 404})
		if size, found, err := b.Head(t.Context(), "k"); size != 3 || !found || err != nil {
			t.Errorf("the store is back after a HEAD: %d bytes, found %v, %v", size, found, err)
		}
	})
}

// A GET with a truncated body is retried from the start.
func TestGetRetriesTruncatedBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		data := fakes3.Pattern(100_000)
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
			t.Errorf("Head of a missing key: %v %v", found, err)
		}
		if _, err := b.Open(t.Context(), "none"); !IsNotFound(err) {
			t.Errorf("Open of a missing key: %v", err)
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

func TestHangingAbortEndsAtTheShorterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "multipart_abort", Delay: time.Hour})
		for limit, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: MaxAbortTimeout} {
			began := time.Now()
			b.WithAbortTimeout(limit).AbortMultipart(t.Context(), "k", "id")
			if took := time.Since(began); took != want {
				t.Errorf("with a limit of %v, the abort took %v", limit, took)
			}
		}
	})
}
