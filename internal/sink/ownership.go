package sink

// ownership is this node's role for one queue, and decides what the queue's runner does next. The
// exactly-once guarantee does not depend on this state. If a node wrongly believes that it owns a
// queue, the broker rejects the node's commit (see the fence in package commit).
//
// The usual cycle is unowned, claimable, owned, handingOff, unowned. To claim a queue is to acquire
// its sink lease. The placer (placer.go) decides when this node claims a queue, and when it hands a
// queue off to another node.
type ownership uint8

const (
	unowned    ownership = iota // waits until the placer grants a claim
	claimable                   // may acquire the lease
	owned                       // held the lease at the last check, and may reacquire it at once
	handingOff                  // finishes its open window, then releases the lease
	abandoning                  // releases the lease at once; the next owner redoes the open window
	draining                    // owned while the sink shuts down
	stopped                     // not owned while the sink shuts down
)

// ownershipEvent is an input of the ownership state machine.
type ownershipEvent uint8

const (
	claimGranted   ownershipEvent = iota // it is this node's turn to claim the queue
	claimPostponed                       // the queue cannot run here for a while
	leaseAcquired
	leaseGone        // released, or held by another process
	handoffRequested // this node holds more than its share of the queues, or cannot use the bucket
	handoffForced    // the open window cannot be finished in time
	handoffCancelled // the lease was lost, so there is nothing to hand off
	handoffFinished
	shutdownBegun
)

// transitions lists every change of ownership. The runner, the placer and the drain send events
// concurrently, so an event may be outdated when it arrives. A state therefore ignores every event
// that it does not list.
var transitions = map[ownership]map[ownershipEvent]ownership{
	unowned: {
		claimGranted:  claimable,
		shutdownBegun: stopped,
	},
	claimable: {
		leaseAcquired:  owned,
		leaseGone:      unowned,
		claimPostponed: unowned,
		shutdownBegun:  stopped,
	},
	owned: {
		leaseGone:        unowned,
		handoffRequested: handingOff,
		shutdownBegun:    draining,
	},
	handingOff: {
		handoffForced:    abandoning,
		handoffCancelled: owned,
		handoffFinished:  unowned,
		leaseGone:        unowned,
		shutdownBegun:    draining,
	},
	abandoning: {
		handoffCancelled: owned,
		handoffFinished:  unowned,
		leaseGone:        unowned,
		shutdownBegun:    draining,
	},
	draining: {
		leaseGone: stopped,
	},
	stopped: {
		leaseAcquired: draining, // a claim was still in flight when the shutdown began
	},
}

// next returns the state after an event.
func (o ownership) next(event ownershipEvent) ownership {
	if to, ok := transitions[o][event]; ok {
		return to
	}
	return o
}

func (o ownership) inHandoff() bool { return o == handingOff || o == abandoning }

func (o ownership) isOwner() bool { return o == owned || o == draining || o.inHandoff() }
