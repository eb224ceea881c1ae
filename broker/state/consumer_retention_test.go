package state_test

import (
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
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
	body := command.Retain{MaxAppends: 1, Queues: []record.QueueID{1}}.Append(nil)
	for range appends {
		result := n.apply(0, command.Command{Kind: command.KindRetain, Body: body})[0].(state.RetainResult)
		if len(result) != 1 || result[0].Records != 1 {
			n.t.Fatalf("retention removed %+v, want one record", result)
		}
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
	ackFirst := command.CursorAcks{Group: "a", Partition: suspect.Partition.ID, Acks: []consume.Ack{{Offset: 0}}}
	n.apply(0, ackCmd(ackFirst))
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

func TestReplayIsMissedOnlyByItsGroup(t *testing.T) {
	for _, c := range []struct {
		records string
		removed uint64
		leased  bool     // group n holds a lease during the removal
		missed  [3]int64 // by a, b and n
	}{
		{records: ".a.ab.", removed: 6, missed: [3]int64{5, 4, 1}},
		{records: "aa", removed: 2, missed: [3]int64{2, 0, 0}},
		{records: "..aa", removed: 4, missed: [3]int64{4, 2, 1}},
		{records: ".ana", removed: 4, missed: [3]int64{3, 1, 1}},
		{records: ".ana", removed: 2, missed: [3]int64{2, 1, 0}},
		{records: ".a", removed: 1, leased: true, missed: [3]int64{1, 1, 1}},
		{records: ".a", removed: 2, leased: true, missed: [3]int64{2, 1, 1}},
	} {
		n := newRetainingNode(t, "retryLimit 3")
		n.appendRecords(c.records)
		n.tickSeconds(2)
		if c.leased {
			n.leaseNext("n")
		}
		n.removeOldest(c.removed)
		n.tickSeconds(2)

		var got [3]int64
		n.read(func(r *state.Reader) {
			for i, g := range r.Consumers(1).Groups() {
				got[i] = g.Missed().Messages
			}
		})
		if got != c.missed {
			t.Errorf("%+v: the groups have missed %v", c, got)
		}
	}
}
