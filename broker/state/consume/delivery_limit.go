package consume

// A message that crashes its consumer is never acked, so only Rules.DeliveryLimit can stop it from
// blocking its partition. But an expired lease does not say which message was at fault. The pop may
// have delivered a hundred messages, from several partitions. So a message is blamed only if a pop
// has delivered it alone:
//
//   - When a lease expires, its uncompleted messages become suspects. A message is also a suspect
//     if it has been delivered before, and its next delivery is the last that the limit allows.
//   - A pop that delivers a suspect delivers nothing else. The harmless suspects are completed
//     without delay, so finding the bad message of a batch takes only one more lease time.
//   - A message is exhausted once it has reached the limit and its last delivery was alone.
//
// A pop never stores a dead letter, because a dead letter needs disk space and quota, which only an
// ack reserves. The pop leases an exhausted message like any other, and sets Claim.Exhausted. The
// node that proposed the pop then acks the message itself instead of delivering it. If that ack
// never comes, the lease expires, and a later pop gets the same claim.

// leaseKind says what the lease of a cursor means for Rules.DeliveryLimit. The values are stored.
type leaseKind uint8

const (
	leaseShared    leaseKind = iota // the pop may have delivered other messages; always used without a limit
	leaseAlone                      // the pop delivered only one message
	leaseExhausted                  // the pop delivered nothing, and leased one message to give it up
)

// limitsDeliveries reports whether the limit applies to a pop. A pop without a lease completes its
// messages at once, so no message can block such a pop.
func (r Rules) limitsDeliveries(pop *Pop) bool {
	return r.DeliveryLimit > 0 && pop.Lease != (LeaseID{})
}

// isSuspect reports whether the next message of the cursor must be delivered alone.
func (s *cursorState) isSuspect(rules Rules) bool {
	return s.next < s.suspectEnd || int64(s.attempts) >= max(rules.DeliveryLimit-1, 1)
}

// isExhausted reports whether the message at an offset must not be delivered again.
func (s *cursorState) isExhausted(rules Rules, offset int64) bool {
	wasAlone := s.lease.kind != leaseShared && s.lease.from == offset
	return wasAlone && rules.DeliveryLimit > 0 && int64(s.attempts) >= rules.DeliveryLimit
}

// expireLease ends a lease whose time is up.
func (s *cursorState) expireLease(rules Rules) {
	s.lease.deadline = 0
	if rules.DeliveryLimit > 0 {
		s.suspectEnd = max(s.suspectEnd, s.lease.end)
	}
}

// releaseLease ends a lease whose messages did not reach the consumer.
func (s *cursorState) releaseLease() {
	s.lease.deadline = 0
	if s.lease.kind != leaseExhausted {
		s.lease.kind = leaseShared
		s.attempts--
	}
}

// updateSuspects is called after a call's acks. next is the offset that the group gets next.
func (s *cursorState) updateSuspects(next int64) {
	if next < s.suspectEnd {
		s.attempts = max(s.attempts, 1) // the message at next was delivered under the expired lease
	} else {
		s.suspectEnd = 0
	}
}

// needsOwnPop reports whether a pop that claims from a partition may claim from no other partition.
func (g *Group) needsOwnPop(pop *Pop, partition int) bool {
	c := g.findCursor(partition)
	rules := g.queue.source.Rules()
	return c != nil && rules.limitsDeliveries(pop) && c.isSuspect(rules)
}

// countDelivery counts the delivery of a claim, and returns the kind of its lease. The claim of a
// suspect is shortened to that message. isFirst says that the pop has no other claim so far.
func (g *Group) countDelivery(pop *Pop, s *cursorState, claim *Claim, isFirst bool) leaseKind {
	kind := leaseShared
	if rules := g.queue.source.Rules(); rules.limitsDeliveries(pop) {
		if g.Conflation && claim.From != s.lease.from { // a newer message has replaced the delivered message
			s.attempts = 0
		}
		isLast := pop.Batch == 1 || pop.Partitions == 1 || g.ready.count == 1
		switch {
		case s.isExhausted(rules, claim.From):
			kind = leaseExhausted
		case s.isSuspect(rules), isFirst && isLast && claim.End == claim.From+1:
			kind = leaseAlone
		}
	}

	if kind != leaseShared {
		claim.End = claim.From + 1
	}
	claim.Exhausted = kind == leaseExhausted
	if !claim.Exhausted {
		s.attempts++
	}
	claim.Attempt = int(s.attempts)
	return kind
}
