package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// A hold keeps the expired records that a sink has not mirrored. Every sink that mirrors a queue has
// one, which never ends unless the queue sets retentionSinkHoldMaxSeconds. A sink that is paused or
// unregistered may never come back, so it has a hold only if the queue asks for one, and that hold
// always ends. A pause does not end the hold of records that were mirrored once, and may now have no
// other copy: those that the bucket has lost (owed.go), and those that wait for a remirror.

const (
	// defaultHoldSeconds is the limit of a hold that must end, if the queue sets none: seven days.
	defaultHoldSeconds = 604_800
	// version8Margin is how long before the commit pointer a hold begins at cluster version 8.
	version8Margin = record.Micros(60_000_000)
)

// holdLimit returns retentionSinkHoldMaxSeconds, or fallback if that option is not set.
func (q *QueueConfig) holdLimit(fallback int64) int64 {
	return cmp.Or(q.Int(command.OptRetentionSinkHoldMaxSeconds), fallback)
}

// namedHold returns the sink that retentionSinkHold names, or "" if that option is not in force.
func (q *QueueConfig) namedHold() string {
	if !q.Bool(command.OptRetentionEnabled) {
		return ""
	}
	return q.Option(command.OptRetentionSinkHold).Str
}

// newHold returns a hold that keeps the records from a timestamp on, until they are limit seconds old. With
// a history, the limit of an age counts from the expiry, so a long retention cannot use it up.
func (q *QueueConfig) newHold(from record.Micros, limit int64, forHistory bool) retention.Hold {
	h := retention.Hold{From: from, AgeLimit: limit, SizeLimit: limit}
	if forHistory {
		rules := q.retentionRules()
		h.AgeLimit += min(max(rules.Seconds, rules.Completed, 0), retention.Unlimited)
	}
	return h
}

// holds returns the holds of a queue, whose sinks are given. named is the sink of retentionSinkHold, or "".
// A record is removed only if every hold allows it.
func (r sinkReader) holds(
	queue *queue, named string, sinks []retention.Sink, flags command.RetainFlags,
) (holds []retention.Hold, _ error) {
	q := queue.config
	requests, err := r.holdRequests(q, named)
	if err != nil {
		return nil, err
	}
	if r.s.meta.clusterVersion < command.Version9 {
		return q.version8Holds(requests, flags), nil
	}

	untilMirrored := q.holdLimit(retention.Unlimited)
	for _, sink := range sinks {
		if !sink.Retired {
			holds = append(holds, q.newHold(sink.Position, untilMirrored, q.HasHistory()))
			requests = slices.DeleteFunc(requests, func(h holdRequest) bool { return h.sink == sink.Name })
		}
		if r.s.meta.clusterVersion < command.Version10 {
			continue
		}

		d, err := r.debtOf(queue, sink)
		if err != nil {
			return nil, err
		}
		if d.emptied != retention.Forever {
			holds = append(holds, q.newHold(d.emptied, untilMirrored, q.HasHistory()))
		}
		if sink.Paused && sink.Rewound {
			holds = append(holds, q.newHold(sink.Position, q.holdLimit(defaultHoldSeconds), q.HasHistory()))
		}
	}
	for _, h := range requests {
		holds = append(holds, q.newHold(h.committed, q.holdLimit(defaultHoldSeconds), h.forHistory))
	}
	return holds, nil
}

// version8Holds is holds for the commands of a cluster at version 8, which must keep their effect. Only
// the requested holds exist there.
func (q *QueueConfig) version8Holds(requests []holdRequest, flags command.RetainFlags) (holds []retention.Hold) {
	for _, request := range requests {
		forHistory := request.forHistory && flags&command.RetainHistoryHold != 0
		h := q.newHold(request.committed, q.holdLimit(defaultHoldSeconds), forHistory)
		h.SizeLimit = h.AgeLimit
		if !forHistory {
			h.Margin = version8Margin
		}
		holds = append(holds, h)
	}
	return holds
}

// holdRequest is a hold that a queue's options ask for, even while the sink does not mirror the queue.
type holdRequest struct {
	sink       string
	forHistory bool
	committed  record.Micros // where the sink's last window ends, or 0 if that is unknown
}

// holdRequests returns the hold that retentionSinkHold names and, with a history, a hold for each sink that
// mirrors the queue or is paused. A sink may have both.
func (r sinkReader) holdRequests(q *QueueConfig, named string) (requests []holdRequest, _ error) {
	if named != "" {
		requests = append(requests, holdRequest{sink: named})
	}
	if q.HasHistory() {
		registered, err := r.readRegistrations()
		if err != nil {
			return nil, err
		}
		for _, sink := range q.mirroredBy(registered.sinks, q.SinkOptions().Unpaused()) {
			requests = append(requests, holdRequest{sink: sink, forHistory: true})
		}
	}

	for i, h := range requests {
		end, known, err := r.readPointer(sinkKeyPrefix(h.sink, q.Name))
		if err != nil {
			return nil, err
		}
		if known {
			requests[i].committed = end
		}
	}
	return requests, nil
}
