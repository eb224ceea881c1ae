package state_test

import (
	"testing"

	"queen/broker/command"
	"queen/broker/consume"
	"queen/broker/state"
	"queen/stages/record"
)

// newRetainingNode returns a replayNode with the groups a, b and n, of which n has conflation. Its
// leases last 1 s.
func newRetainingNode(t *testing.T, options string) *replayNode {
	n := newReplayNode(t, 5, append(groupPops("a", "b"), consume.Pop{Group: "n", Conflation: true})...)
	options = "leaseTime 1\nmaxWaitTimeSeconds 1\n" + options
	n.apply(0, configureCmd(command.Configure{Queue: "q", Options: parseOptions(options)}))
	return n
}

// removeOldest lets retention remove the oldest appends of q, which must be more than 1 s old.
func (n *replayNode) removeOldest(appends uint64) {
	n.t.Helper()
	body := command.Retain{MaxAppends: appends, Queues: []record.QueueID{1}}.Append(nil)
	result := n.apply(0, command.Command{Kind: command.KindRetain, Body: body})[0].(state.RetainResult)
	if len(result) != 1 || result[0].Records != int64(appends) {
		n.t.Fatalf("retention removed %+v, want %d records", result, appends)
	}
}

// leaseNext pops from q with a new lease.
func (n *replayNode) leaseNext(group string) consume.Claim {
	n.t.Helper()
	n.next++
	pop := consume.Pop{Group: group, Batch: 10, Lease: messageID(n.next)}
	claims := n.apply(0, popCmd("q", pop))[0].(*state.PopResult).Claims
	if len(claims) != 1 {
		n.t.Fatalf("group %s got %+v", group, claims)
	}
	return claims[0]
}

func TestRemovedSuspectsDoNotCountAgainstTheNextMessage(t *testing.T) {
	n := newRetainingNode(t, "deliveryLimit 2")
	n.appendRecords("..")
	n.leaseNext("a")
	n.tickSeconds(2)
	n.appendRecords(".")
	suspect := n.leaseNext("a")
	n.removeOldest(2)
	n.apply(0, ackCmd(command.CursorAcks{Group: "a", Partition: suspect.Partition.ID, Acks: []consume.Ack{{Offset: 0}}}))
	for attempt := 1; attempt <= 2; attempt++ {
		if claim := n.leaseNext("a"); claim.From != 2 || claim.Attempt != attempt || claim.Exhausted {
			t.Errorf("delivery %d: %+v", attempt, claim)
		}
		n.tickSeconds(2)
	}
}

func TestRemovalOfReplacedMessagesKeepsTheDeliveryCount(t *testing.T) {
	n := newRetainingNode(t, "deliveryLimit 2")
	n.appendRecords("...")
	for range 2 {
		n.leaseNext("n")
		n.tickSeconds(2)
		n.removeOldest(1)
	}
	if claim := n.leaseNext("n"); claim.From != 2 || !claim.Exhausted {
		t.Errorf("after two deliveries: %+v", claim)
	}
}
