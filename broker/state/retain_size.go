package state

import "queen/broker/state/retention"

// Under retentionBytes, a record expires with the push that leaves no room for the record. Even if
// no exemption keeps the record, retention waits for a sink until the sink's Wait has passed since that
// push. To find the records whose wait is over, measureExcess applies the limit to the queue as it
// was one Wait ago. That needs no stored state, and the wait also ends if no more pushes arrive.

// measureExcess sets the fields of rules and sinks that depend on the size of a queue.
func (s *State) measureExcess(q *queue, rules *retention.Rules, sinks []retention.Sink) (err error) {
	if rules.Bytes <= 0 {
		return nil
	}
	view := s.segments.View(q.config.ID)
	rules.ExcessBelow, err = view.ExcessBelow(rules.Bytes, q.removed.Below, s.meta.now)
	for i := 0; i < len(sinks) && err == nil; i++ {
		if sinks[i].Position < rules.ExcessBelow {
			waitBegan := s.retentionClock().Rewind(sinks[i].Wait).Now
			sinks[i].OverdueBelow, err = view.ExcessBelow(rules.Bytes, q.removed.Below, waitBegan)
		}
	}
	return err
}
