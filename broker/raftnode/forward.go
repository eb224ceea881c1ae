package raftnode

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
)

// forward sends a command to the leader and waits until it is applied on this node.
func (n *Node) forward(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	if 1+command.HeaderSize+len(body) > command.MaxEntry {
		return nil, ErrTooLarge
	}
	_, leader := n.raft.LeaderWithID()
	if leader == "" || string(leader) == n.opts.NodeID || n.hasFailed() {
		return nil, ErrNoLeader
	}
	// A large command would hang. Small commands would renew the leases of a sink that cannot finish a window.
	if n.links.get(string(leader)).dropsLargePackets() {
		return nil, fmt.Errorf("%w (large packets are lost between this node and node %s)", ErrNoLeader, leader)
	}

	request, err := n.newRequestID()
	if err != nil {
		return nil, err
	}
	waitCtx, cancel := context.WithTimeoutCause(ctx, proposeTimeout, fmt.Errorf("no response within %s",
		proposeTimeout))
	defer cancel()

	result := n.fsm.addWaiter(request)
	defer n.fsm.removeWaiter(request)
	if err := n.sendToLeader(waitCtx, leader, kind, request, body); err != nil {
		select {
		case r := <-result: // applied here although the leader's response was lost
			return r, nil
		default:
			return nil, err
		}
	}

	select {
	case r := <-result:
		return r, nil
	case <-waitCtx.Done():
		return nil, fmt.Errorf("%w (applied on node %s but not yet locally: %w)",
			ErrOutcomeUnknown, leader, context.Cause(waitCtx))
	case <-n.Outage():
		return nil, fmt.Errorf("%w (applied on node %s, but this node has lost its leader)", ErrOutcomeUnknown, leader)
	case <-n.failed:
		return nil, fmt.Errorf("%w (applied on node %s, but this node has failed)", ErrOutcomeUnknown, leader)
	case <-n.closed:
		return nil, fmt.Errorf("%w (applied on node %s, but this node is shutting down)", ErrOutcomeUnknown, leader)
	}
}

// sendToLeader sends a command to the leader and waits for the response. If another node becomes
// the leader, the wait ends after responseGrace.
func (n *Node) sendToLeader(
	ctx context.Context, leader raft.ServerID, kind command.Kind, request [16]byte, body []byte,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer n.forwards.register(string(leader), cancel)()
	if _, current := n.raft.LeaderWithID(); current != leader { // the leader changed before the call was registered
		return ErrNoLeader
	}
	return n.forwarder.send(ctx, string(leader), kind, request, body)
}

// newRequestID creates a random command ID.
func (n *Node) newRequestID() (id [16]byte, err error) {
	if _, err := io.ReadFull(n.opts.Rand, id[:]); err != nil {
		return id, fmt.Errorf("generate request ID: %w", err)
	}
	return id, nil
}

// pendingForwards tracks forwarded commands that await the leader's response, so that the commands
// fail soon after a new leader is elected, or when an outage begins. Otherwise they would wait
// proposeTimeout for a leader that hangs. The outcome of such a command is unknown.
type pendingForwards struct {
	mu    sync.Mutex
	calls map[*pendingForward]struct{}
}

type pendingForward struct {
	leader string
	cancel context.CancelCauseFunc
}

// register tracks a request to leader until done is called. If another node becomes leader first,
// cancel is called.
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

// onLeaderChange waits for responseGrace, and then cancels the calls that went to any node other
// than the new leader. The wait happens in the background.
func (p *pendingForwards) onLeaderChange(leader string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.calls {
		if c.leader != leader {
			time.AfterFunc(responseGrace, func() { c.cancel(fmt.Errorf("leader changed to node %s", leader)) })
		}
	}
}

// cancelAll cancels every call at once.
func (p *pendingForwards) cancelAll(cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.calls {
		c.cancel(cause)
	}
}
