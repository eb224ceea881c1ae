package raftnode

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/internal/testutil/hostile"
)

// TestForwardedIsReadOnce checks that a large forwarded command is not copied while it is read.
// (With the race detector there are two buffers; io.ReadAll makes five.)
func TestForwardedIsReadOnce(t *testing.T) {
	got := 0
	c := &forwarder{
		node: &Node{o: Options{Admit: func(_ command.Kind, body []byte) error { got = len(body); return ErrUnknown }}},
	}
	body := make([]byte, 8<<20)
	hostile.Bounded(t, 5*len(body)/2, 1, func() {
		r := httptest.NewRequest("POST", proposePath, bytes.NewReader(body))
		r.Header.Set(headerKind, "3")
		r.Header.Set(headerRequest, strings.Repeat("00", requestBytes))
		w := httptest.NewRecorder()
		if c.take(w, r); w.Code != statusUnknown || got != len(body) {
			t.Errorf("%d %s, %d bytes", w.Code, w.Body, got)
		}
	})
}
