package api

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/internal/testutil/hostile"
)

// blockingBody is a body that blocks once more of it is read than is allowed without a reservation.
type blockingBody struct {
	io.Reader
	read    int
	blocked chan struct{} // closed when it blocks
	resume  chan struct{} // closed when it may continue
}

func newBlockingBody(body []byte) *blockingBody {
	return &blockingBody{Reader: bytes.NewReader(body), blocked: make(chan struct{}), resume: make(chan struct{})}
}

func (h *blockingBody) Read(p []byte) (int, error) {
	if h.read > maxPrealloc {
		select {
		case <-h.blocked:
		default:
			close(h.blocked)
		}
		<-h.resume
	}
	n, err := h.Reader.Read(p)
	h.read += n
	return n, err
}

// TestLargeBodiesWaitForCapacity checks that large bodies are read only while there is memory for
// them. The next one waits until its deadline; small ones don't wait.
func TestLargeBodiesWaitForCapacity(t *testing.T) {
	const largest = 3 << 20
	f := newFixture(t, func(o *Options) { o.MaxBody = largest })
	limiter := f.handler.(*server).limiter
	large := pushBody([]byte(`"` + strings.Repeat("x", largest-len(pushBody([]byte(`""`)))) + `"`))
	send := func(ctx context.Context, body io.Reader, length int64) <-chan *httptest.ResponseRecorder {
		done := make(chan *httptest.ResponseRecorder, 1)
		r := httptest.NewRequestWithContext(ctx, "POST", "/api/v1/push", body)
		r.ContentLength = length
		go func() {
			w := httptest.NewRecorder()
			f.handler.ServeHTTP(w, r)
			done <- w
		}()
		return done
	}
	var holders []*blockingBody
	var responses []<-chan *httptest.ResponseRecorder
	for _, length := range []int64{largest, -1} { // one without a known length
		h := newBlockingBody(large)
		holders, responses = append(holders, h), append(responses, send(t.Context(), h, length))
		<-h.blocked
	}
	if limiter.sem.TryAcquire(1) {
		t.Error("capacity is left while two bodies of the maximum size are held")
	}

	third := newBlockingBody(large)
	close(third.resume)
	ctx, cancel := context.WithCancel(t.Context())
	rejected := send(ctx, third, largest)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1"))))
	cancel()
	if w := <-rejected; w.Code != http.StatusServiceUnavailable ||
		!strings.Contains(w.Body.String(), `"code":"timeout"`) || third.read > maxPrealloc+1 {
		t.Errorf("at the limit: %d %s, %d bytes were read", w.Code, w.Body, third.read)
	}

	next := newBlockingBody(large)
	close(next.resume)
	waiting := send(t.Context(), next, largest)
	for i, h := range holders {
		close(h.resume)
		if w := <-responses[i]; w.Code != http.StatusCreated {
			t.Errorf("%d %s", w.Code, w.Body)
		}
	}
	if w := <-waiting; w.Code != http.StatusCreated {
		t.Errorf("after a wait: %d %s", w.Code, w.Body)
	}
	for _, bad := range []string{strings.Repeat("[", largest), strings.Repeat("x", largest+1)} {
		for _, length := range []int64{int64(len(bad)), -1} {
			if w := <-send(t.Context(), strings.NewReader(bad), length); w.Code < 400 || w.Code > 499 {
				t.Errorf("%d %.100s", w.Code, w.Body)
			}
		}
	}
	if !limiter.sem.TryAcquire(limiter.capacity) || len(limiter.held) > 0 {
		t.Error("capacity was not released after all requests completed")
	}
}

// A body of unknown length reserves only its real length once that is known.
func TestReservationShrinksToBodyLength(t *testing.T) {
	limiter := newBodyLimiter(0, 1000)
	r := httptest.NewRequest("POST", "/", nil)
	if err := limiter.acquire(r, 1000); err != nil {
		t.Fatal(err)
	}
	limiter.shrink(r, 10)
	if !limiter.sem.TryAcquire(1990) || limiter.sem.TryAcquire(1) {
		t.Error("the reservation is not 10 bytes")
	}
}

// TestBodyIsReadOnce checks that a body is not copied repeatedly while it is read.
func TestBodyIsReadOnce(t *testing.T) {
	f := newFixture(t, nil)
	body := []byte(`{"operations":"` + strings.Repeat("x", 16<<20) + `"}`)
	hostile.Bounded(t, len(body)+maxPrealloc, 1, func() {
		r := httptest.NewRequest("POST", "/", bytes.NewReader(body))
		if got, err := f.handler.(*server).readBody(httptest.NewRecorder(), r); err != nil || !bytes.Equal(got, body) {
			t.Errorf("%d bytes, %v", len(got), err)
		}
		f.handler.(*server).limiter.release(r)
	})
}
