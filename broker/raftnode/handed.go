package raftnode

import (
	"context"
	"fmt"
	"sync"
)

// pendingForwards tracks the commands that this node has forwarded to a leader and that are not
// answered yet. If that leader hangs, the others elect a new one; without this, callers would wait
// for the old one until proposeTimeout. Nobody can say yet whether such a command is in the log, so
// its outcome is unknown.
type pendingForwards struct {
	mu    sync.Mutex
	calls map[*pendingForward]struct{}
}

type pendingForward struct {
	leader string
	cancel context.CancelCauseFunc
}

// register registers a call to a leader. end is called when another node becomes leader, unless
// done was called before.
func (p *pendingForwards) register(leader string, cancel context.CancelCauseFunc) (done func()) {
	c := &pendingForward{leader: leader, cancel: cancel}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.calls == nil {
		p.calls = map[*pendingForward]struct{}{}
	}
	p.calls[c] = struct{}{}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.calls, c)
	}
}

// onLeaderChange cancels the calls to every node except the new leader.
func (p *pendingForwards) onLeaderChange(leader string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.calls {
		if c.leader != leader {
			c.cancel(fmt.Errorf("node %s leads now", leader))
		}
	}
}
