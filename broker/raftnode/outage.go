package raftnode

import (
	"sync"
	"time"
)

// outageAfter is how long a node may know no leader before requests stop waiting. An election
// takes less. A node that is cut off learns of no new records, so its clients need an error that
// sends them to another node.
const outageAfter = 5 * time.Second

// Outage returns a channel that is closed once this node has known no leader for 5 s. After the
// node has found a leader again, Outage returns a new channel. Whatever waits for the cluster
// should also wait for this channel, and then fail with ErrNoLeader.
func (n *Node) Outage() <-chan struct{} { return n.outage.channel() }

// outageSignal is the state behind Node.Outage. The zero value means that there is no outage.
type outageSignal struct {
	mu     sync.Mutex
	began  chan struct{}
	active bool // began is closed
}

func (o *outageSignal) channel() chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.channelLocked()
}

func (o *outageSignal) channelLocked() chan struct{} {
	if o.began == nil {
		o.began = make(chan struct{})
	}
	return o.began
}

// set begins or ends an outage.
func (o *outageSignal) set(active bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case active == o.active:
	case active:
		close(o.channelLocked())
	default:
		o.began = nil
	}
	o.active = active
}
