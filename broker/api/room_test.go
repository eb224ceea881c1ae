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

// halting is a body that reports when more of it is read than is allowed without a reservation, and
// then waits.
type halting struct {
	io.Reader
	read   int
	inside chan struct{} // closed at that moment
	going  chan struct{} // closed when it may continue
}

func halt(body []byte) *halting {
	return &halting{Reader: bytes.NewReader(body), inside: make(chan struct{}), going: make(chan struct{})}
}

func (h *halting) Read(p []byte) (int, error) {
	if h.read > prealloc {
		select {
		case <-h.inside:
		default:
			close(h.inside)
		}
		<-h.going
	}
	n, err := h.Reader.Read(p)
	h.read += n
	return n, err
}

// TestRoom checks that large bodies are read only while there is memory for them. The next one
// waits until its deadline; small ones don't wait.
func TestRoom(t *testing.T) {
	const largest = 3 << 20
	f := newFixture(t, func(o *Options) { o.MaxBody = largest })
	m := f.h.(*server).room
	large := pushBody([]byte(`"` + strings.Repeat("x", largest-len(pushBody([]byte(`""`)))) + `"`))
	send := func(ctx context.Context, body io.Reader, length int64) <-chan *httptest.ResponseRecorder {
		answered := make(chan *httptest.ResponseRecorder, 1)
		r := httptest.NewRequestWithContext(ctx, "POST", "/api/v1/push", body)
		r.ContentLength = length
		go func() {
			w := httptest.NewRecorder()
			f.h.ServeHTTP(w, r)
			answered <- w
		}()
		return answered
	}
	var holders []*halting
	var answers []<-chan *httptest.ResponseRecorder
	for _, length := range []int64{largest, -1} { // one without a known length
		h := halt(large)
		holders, answers = append(holders, h), append(answers, send(t.Context(), h, length))
		<-h.inside
	}
	if m.left.TryAcquire(1) {
		t.Error("there is room left beside two of the largest")
	}

	third := halt(large)
	close(third.going)
	ctx, cancel := context.WithCancel(t.Context())
	refused := send(ctx, third, largest)
	f.ok(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1"))))
	cancel()
	if w := <-refused; w.Code != http.StatusServiceUnavailable ||
		!strings.Contains(w.Body.String(), `"code":"timeout"`) || third.read > prealloc+1 {
		t.Errorf("without room: %d %s, %d bytes were read", w.Code, w.Body, third.read)
	}

	next := halt(large)
	close(next.going)
	waiting := send(t.Context(), next, largest)
	for i, h := range holders {
		close(h.going)
		if w := <-answers[i]; w.Code != http.StatusCreated {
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
	if !m.left.TryAcquire(m.size) || len(m.held) > 0 {
		t.Error("nobody is there, and there is less room than at first")
	}
}

// A body of unknown length reserves only its real length once that is known.
func TestRoomOfUnknownLength(t *testing.T) {
	m := newRoom(0, 1000)
	r := httptest.NewRequest("POST", "/", nil)
	if err := m.enter(r, 1000); err != nil {
		t.Fatal(err)
	}
	m.shrink(r, 10)
	if !m.left.TryAcquire(1990) || m.left.TryAcquire(1) {
		t.Error("it has other room than 10 bytes")
	}
}

// TestBodyIsReadOnce checks that a body is not copied again and again while it is read.
func TestBodyIsReadOnce(t *testing.T) {
	f := newFixture(t, nil)
	body := []byte(`{"operations":"` + strings.Repeat("x", 16<<20) + `"}`)
	hostile.Bounded(t, len(body)+prealloc, 1, func() {
		r := httptest.NewRequest("POST", "/", bytes.NewReader(body))
		if got, err := f.h.(*server).body(httptest.NewRecorder(), r); err != nil || !bytes.Equal(got, body) {
			t.Errorf("%d bytes, %v", len(got), err)
		}
		f.h.(*server).room.leave(r)
	})
}
