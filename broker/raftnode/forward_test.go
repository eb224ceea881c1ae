package raftnode

import (
	"bytes"
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/internal/testutil/hostile"
	"queen/stages/sinkapi"
)

// TestForwardedBodyIsNotCopied checks that a large forwarded command is not copied while it is
// read. The limit is 2.5 times the body's size. The handler allocates twice that size under the
// race detector, and io.ReadAll would allocate five times that size.
func TestForwardedBodyIsNotCopied(t *testing.T) {
	got := 0
	c := &forwarder{
		node: &Node{
			opts: Options{Admit: func(_ context.Context, _ command.Kind, body []byte) (func(), error) {
				got = len(body)
				return nil, ErrUnknownCommand
			}},
		},
	}
	body := make([]byte, 8<<20)
	hostile.Bounded(t, 5*len(body)/2, 1, func() {
		r := httptest.NewRequest("POST", proposePath, bytes.NewReader(body))
		r.Header.Set(headerKind, "3")
		r.Header.Set(headerRequest, strings.Repeat("00", requestIDLen))
		w := httptest.NewRecorder()
		c.handlePropose(w, r)
		if w.Code != statusUnknownCommand || got != len(body) {
			t.Errorf("%d %s, %d bytes", w.Code, w.Body, got)
		}
	})
}

// TestForwardToHungLeaderEndsAtElection checks a command that was forwarded to a leader that no
// longer responds. Soon after the next election, and well before the command's deadline, the caller
// must learn that the outcome is unknown. The next command succeeds.
func TestForwardToHungLeaderEndsAtElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		others := c.others(leader)
		for _, id := range c.ids() { // so that the streams are open
			if err := c.push(id, "before, from "+id); err != nil {
				t.Fatal(err)
			}
		}
		c.partition(leader, others, true)
		results := make(chan error, len(others))
		for _, id := range others {
			go func() {
				_, err := c.nodes[id].Propose(t.Context(), command.KindPush, []byte("to a hung leader, from "+id))
				results <- err
			}()
		}
		now := c.waitForLeader(others...)
		start := time.Now()
		for range others {
			if err := <-results; !errors.Is(err, sinkapi.ErrOutcomeUnknown) || time.Since(start) > responseGrace {
				t.Errorf("returned after %s: %v", time.Since(start), err)
			}
		}
		if err := c.push(now, "after"); err != nil {
			t.Error(err)
		}
		c.partition(leader, others, false)
		time.Sleep(2 * rpcTimeout)
		for _, id := range c.ids() {
			if err := c.push(id, "after healing, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}
	})
}
