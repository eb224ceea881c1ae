package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// An exemption keeps the expired records that a sink owes (owed.go). It never ends, unless the queue sets
// retentionSinkHoldMaxSeconds. A sink that owes nothing has an exemption only if the queue asks for one, with a
// hold (the option retentionSinkHold). That exemption always ends, because the sink may never come back.
//
// The commands of a log below cluster version 11 must keep their effect. There, a paused sink has only an
// exemption that ends, for a hold, a history or a remirror.

const (
	// defaultHoldSeconds is the limit of a hold, and of any other exemption that must end, if the
	// queue sets none: seven days.
	defaultHoldSeconds = 604_800
	// version8Margin is how long before the commit pointer an exemption begins at cluster version 8.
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

// newExemption returns an exemption for the records from a timestamp on, until they are limit
// seconds old. With a history, the limit of an age counts from the expiry, so a long retention
// cannot use it up.
func (q *QueueConfig) newExemption(from record.Micros, limit int64, forHistory bool) retention.Exemption {
	e := retention.Exemption{From: from, AgeLimit: limit, SizeLimit: limit}
	if forHistory {
		rules := q.retentionRules()
		e.AgeLimit += min(max(rules.Seconds, rules.Completed, 0), retention.Unlimited)
	}
	return e
}

// exemptions returns the exemptions of a queue, whose sinks are given. named is the sink of
// retentionSinkHold, or "". A record is removed only if every exemption allows it.
func (r sinkReader) exemptions(
	queue *queue, named string, sinks []retention.Sink, flags command.RetainFlags,
) (exemptions []retention.Exemption, _ error) {
	q := queue.config
	requests, err := r.exemptionRequests(q, named)
	if err != nil {
		return nil, err
	}
	if r.s.meta.clusterVersion < command.Version9 {
		return q.version8Exemptions(requests, flags), nil
	}

	untilMirrored := q.holdLimit(retention.Unlimited)
	for _, sink := range sinks {
		if r.s.waitsFor(sink) {
			exemptions = append(exemptions, q.newExemption(sink.Position, untilMirrored, q.HasHistory()))
			requests = slices.DeleteFunc(requests, func(e exemptionRequest) bool { return e.sink == sink.Name })
		}
		if r.s.meta.clusterVersion < command.Version10 {
			continue
		}

		d, err := r.debtOf(queue, sink)
		if err != nil {
			return nil, err
		}
		if d.emptied != retention.Forever {
			exemptions = append(exemptions, q.newExemption(d.emptied, untilMirrored, q.HasHistory()))
		}
		if sink.Rewound && sink.Relation.Owes() && !r.s.waitsFor(sink) {
			limit := q.holdLimit(defaultHoldSeconds)
			exemptions = append(exemptions, q.newExemption(sink.Position, limit, q.HasHistory()))
		}
	}
	for _, e := range requests {
		exemptions = append(exemptions, q.newExemption(e.committed, q.holdLimit(defaultHoldSeconds), e.forHistory))
	}
	return exemptions, nil
}

// version8Exemptions is exemptions for the commands of a cluster at version 8, which must keep
// their effect. Only the requested exemptions exist there.
func (q *QueueConfig) version8Exemptions(
	requests []exemptionRequest, flags command.RetainFlags,
) (exemptions []retention.Exemption) {
	for _, request := range requests {
		forHistory := request.forHistory && flags&command.RetainHistoryExemption != 0
		e := q.newExemption(request.committed, q.holdLimit(defaultHoldSeconds), forHistory)
		e.SizeLimit = e.AgeLimit
		if !forHistory {
			e.Margin = version8Margin
		}
		exemptions = append(exemptions, e)
	}
	return exemptions
}

// exemptionRequest is an exemption that a queue's options ask for, even while the sink does not
// mirror the queue.
type exemptionRequest struct {
	sink       string
	forHistory bool
	committed  record.Micros // where the sink's last window ends, or 0 if that is unknown
}

// exemptionRequests returns a request for the sink that retentionSinkHold names. Below cluster version 11, a
// history also requests one for each sink that would mirror the queue. A sink may have both.
func (r sinkReader) exemptionRequests(q *QueueConfig, named string) (requests []exemptionRequest, _ error) {
	if named != "" {
		requests = append(requests, exemptionRequest{sink: named})
	}
	if q.HasHistory() && r.s.meta.clusterVersion < command.Version11 {
		registered, err := r.readRegistrations()
		if err != nil {
			return nil, err
		}
		for _, sink := range q.sinksOnceEnabled(registered.sinks) {
			requests = append(requests, exemptionRequest{sink: sink, forHistory: true})
		}
	}

	for i, e := range requests {
		end, known, err := r.readPointer(sinkKeyPrefix(e.sink, q.Name))
		if err != nil {
			return nil, err
		}
		if known {
			requests[i].committed = end
		}
	}
	return requests, nil
}
