package consume

import "queen/stages/record"

// A handler that fails for a few seconds would use up all retries of a message within milliseconds.
// So with Rules.RetryDelay, a failed message waits. Its partition waits too, which keeps the order.
//
// The cursor stores when the message failed, and the end of the delay is computed from the current
// Rules. So EndDelays may end any delay: the next pop delays the partition again if the message is
// not due, and a changed RetryDelay also applies to the messages that are already waiting.

// retryDelay returns how long a message waits after it has failed a number of times. For example,
// a RetryDelay of 1 s and a RetryDelayMax of 5 s give 1 s, 2 s, 4 s, 5 s, 5 s and so on.
func (r Rules) retryDelay(failures int32) record.Micros {
	delay := r.RetryDelay
	for ; failures > 1 && 0 < delay && delay < r.RetryDelayMax; failures-- {
		delay = min(2*delay, r.RetryDelayMax) // cannot overflow, because of MaxDuration
	}
	return delay
}

// retryAt returns when the message that failed last is due again. It returns 0 if there is no such
// message, or if its offset is below low, the lowest offset that the group can still get.
func (s *cursorState) retryAt(rules Rules, low int64) record.Micros {
	if s.failedAt == 0 || s.failed < low {
		return 0
	}
	return s.failedAt + rules.retryDelay(s.failures)
}

// updateRetryDelay begins, keeps or ends the retry delay of a cursor after a call's acks. The delay
// ends early if a late ack has completed the failed message.
func (s *cursorState) updateRetryDelay(rules Rules, low int64, now record.Micros) {
	switch at := s.retryAt(rules, low); {
	case at == 0:
		s.endRetryDelay()
	case at > now && s.lease.deadline == 0:
		s.wakeAt = at
	}
}

// endRetryDelay forgets when a message failed. If the partition also has another kind of delay, the
// next pop delays the partition again.
func (s *cursorState) endRetryDelay() {
	if s.failedAt != 0 {
		s.failedAt = 0
		s.wakeAt = 0
	}
}
