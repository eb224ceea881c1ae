package raftnode

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/internal/testutil/hostile"
)

// TestForwardedBodyIsNotCopied checks that a large forwarded command is not copied while it is
// read. (With the race detector there are two buffers; io.ReadAll makes five.)
func TestForwardedBodyIsNotCopied(t *testing.T) {
	got := 0
	c := &forwarder{
		node: &Node{
			opts: Options{Admit: func(_ command.Kind, body []byte) error { got = len(body); return ErrUnknownCommand }},
		},
	}
	body := make([]byte, 8<<20)
	hostile.Bounded(t, 5*len(body)/2, 1, func() {
		r := httptest.NewRequest("POST", proposePath, bytes.NewReader(body))
		r.Header.Set(headerKind, "3")
		r.Header.Set(headerRequest, strings.Repeat("00", requestIDLen))
		w := httptest.NewRecorder()
		if c.handlePropose(w, r); w.Code != statusUnknownCommand || got != len(body) {
			t.Errorf("%d %s, %d bytes", w.Code, w.Body, got)
		}
	})
}
