package chaos

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// bucketFault is a way in which the bucket misbehaves.
type bucketFault int

const (
	bucketHealthy       bucketFault = iota
	bucketDown                      // the connection is closed without a response
	bucketBusy                      // 503 SlowDown
	bucketSlow                      // each response takes 1.5 s
	bucketTruncates                 // the body of an upload, or of any other response, is cut in half
	bucketDropsResponse             // the store executes the request, and the response is lost
)

// bucket is the proxy between the sinks and their store. It injects faults, and records every
// complete body that was sent for a key.
type bucket struct {
	server  *http.Server
	forward *httputil.ReverseProxy
	trap    atomic.Pointer[trap]

	mu          sync.Mutex
	fault       bucketFault
	hit         int                        // requests that arrived during the current fault
	bodies      map[string]map[string]bool // key -> sha256 of bodies, hex
	requests    int
	unsupported []string // requests that the suite cannot check
}

func newBucket(t testing.TB, target string) *bucket {
	t.Helper()
	to, err := url.Parse(target)
	if err != nil {
		t.Fatal(err)
	}
	b := &bucket{bodies: map[string]map[string]bool{}}
	b.forward = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(to)
			r.Out.Host = r.In.Host // the host is signed
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	}
	b.server = &http.Server{Handler: b}
	return b
}

func (b *bucket) set(f bucketFault) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fault, b.hit = f, 0
}

func (b *bucket) hits() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.hit
}

// recordRequest records a request and returns the fault for it.
func (b *bucket) recordRequest(r *http.Request, body []byte) bucketFault {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	if b.fault != bucketHealthy {
		b.hit++
	}

	switch {
	case r.Method == http.MethodPut && (r.URL.RawQuery == "" || r.URL.RawQuery == "x-id=PutObject"):
		sum := sha256.Sum256(body)
		if want := r.Header.Get("X-Amz-Content-Sha256"); want != hex.EncodeToString(sum[:]) {
			b.unsupported = append(b.unsupported,
				fmt.Sprintf("PUT %s: the body's sha256 is not the signed one (%s): it can't be compared", r.URL, want))
			break
		}
		if b.bodies[r.URL.Path] == nil {
			b.bodies[r.URL.Path] = map[string]bool{}
		}
		b.bodies[r.URL.Path][hex.EncodeToString(sum[:])] = true
	case r.Method == http.MethodGet, r.Method == http.MethodHead:
	default:
		b.unsupported = append(b.unsupported, r.Method+" "+r.URL.String())
	}
	return b.fault
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the body did not arrive in full, so there is nothing to record
	}
	r.Body = io.NopCloser(bytes.NewReader(body))

	fault := b.recordRequest(r, body)
	if b.serveTrapped(w, r) {
		return
	}

	switch fault {
	case bucketDown:
		panic(http.ErrAbortHandler)
	case bucketBusy:
		w.Header().Set("Content-Type", "application/xml")
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w,
			`<?xml version="1.0" encoding="UTF-8"?><Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>`)
		return
	case bucketSlow:
		select {
		case <-time.After(1500 * time.Millisecond):
		case <-r.Context().Done():
			return
		}
	case bucketTruncates:
		if r.Method == http.MethodPut && len(body) > 1 {
			r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body[:len(body)/2]), failingReader{}))
			b.forward.ServeHTTP(&responseBuffer{header: http.Header{}}, r)
			panic(http.ErrAbortHandler)
		}

		half := &responseBuffer{header: http.Header{}}
		b.forward.ServeHTTP(half, r)
		w.Header().Set("Content-Length", fmt.Sprint(half.body.Len()+1)) // promise more than is sent
		w.WriteHeader(half.status)
		w.Write(half.body.Bytes()[:half.body.Len()/2])
		panic(http.ErrAbortHandler)
	case bucketDropsResponse:
		b.forward.ServeHTTP(&responseBuffer{header: http.Header{}}, r)
		panic(http.ErrAbortHandler)
	}

	b.forward.ServeHTTP(w, r)
}

// failingReader is a body whose sender went away.
type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

// responseBuffer collects the store's response instead of sending it to the sink.
type responseBuffer struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (d *responseBuffer) Header() http.Header         { return d.header }
func (d *responseBuffer) WriteHeader(status int)      { d.status = status }
func (d *responseBuffer) Write(p []byte) (int, error) { return d.body.Write(p) }

// forget drops the recorded bodies of the keys with a prefix: a directory that an operator has emptied, or a file that
// an erasure has changed.
func (b *bucket) forget(prefix string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.bodies, func(key string, _ map[string]bool) bool { return strings.HasPrefix(key, prefix) })
}

// rewritten returns the keys that were sent with more than one body, except for checkpoints and
// version hints, which may change.
func (b *bucket) rewritten() (keys []string, objects int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key, sums := range b.bodies {
		objects++
		if len(sums) > 1 && !strings.Contains(key, "/checkpoint/") && !strings.HasSuffix(key, "/version-hint.text") {
			keys = append(keys, key)
		}
	}
	return keys, objects
}

func (b *bucket) unsupportedRequests() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.unsupported...)
}
