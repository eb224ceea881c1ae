package raftnode

import (
	"context"
	"fmt"
	"sync"
)

// pendingForwards tracks the commands that this node has forwarded to a leader and that are not
// answered yet. If that leader hangs, the others elect a new one; without this, callers would wait
// for the old one until answerLimit. Nobody can say yet whether such a command is in the log, so
// its outcome is unknown.
type pendingForwards struct {
	mu    sync.Mutex
	calls map[*handedCall]struct{}
}

type handedCall struct {
	leader string
	end    context.CancelCauseFunc
}

// to registers a call to a leader. end is called when another node becomes leader, unless done was
// called before.
func (h *pendingForwards) to(leader string, end context.CancelCauseFunc) (done func()) {
	c := &handedCall{leader: leader, end: end}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.calls == nil {
		h.calls = map[*handedCall]struct{}{}
	}
	h.calls[c] = struct{}{}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.calls, c)
	}
}

// leads cancels the calls to every node except the new leader.
func (h *pendingForwards) leads(leader string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.calls {
		if c.leader != leader {
			c.end(fmt.Errorf("node %s leads now", leader))
		}
	}
}
