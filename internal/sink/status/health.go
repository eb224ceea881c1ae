package status

import (
	"slices"
	"time"

	"queen/upload/s3client"
)

// minLagLimit is the lowest limit for the lake lag of a healthy queue (see limitOf).
const minLagLimit = 30 * time.Second

// Health is the verdict on a sink. A healthy verdict has the number of owned queues. An unhealthy
// verdict has the reason and the first affected queue, if the sink has any queue.
//
// ReasonMissing is the only reason that comes with a healthy verdict, because the missing queue may
// be created at any time.
type Health struct {
	LimitMs int64  `json:"limitMs,omitempty"`
	OK      bool   `json:"ok"`
	Queue   string `json:"queue,omitempty"`
	Queues  *int   `json:"queues,omitempty"`
	Reason  Reason `json:"reason,omitempty"`
	StaleMs *int64 `json:"staleMs,omitempty"`
}

// Reason says why a queue is not being mirrored; docs/reference/status.md says what to do.
type Reason string

// The reasons. Those up to ReasonStalled affect a sink as a whole.
const (
	ReasonUnconfirmed  Reason = "unconfirmed"   // no operator has confirmed the cluster or the sink
	ReasonOriginalLake Reason = "original_lake" // the cluster is a copy, and the settings name the original's lake

	ReasonSettings  Reason = "settings"  // PhaseError, or unusable settings that add queues
	ReasonMismatch  Reason = "mismatch"  // the cluster has another lake for this name, or another name for this lake
	ReasonBucket    Reason = "bucket"    // the probes of the bucket fail, or it does not accept a window
	ReasonCrashed   Reason = "crashed"   // the sink is waiting to restart after a panic
	ReasonStalled   Reason = "stalled"   // safeTime does not advance on this node
	ReasonFailed    Reason = "failed"    // an error has stopped the queue
	ReasonUnclaimed Reason = "unclaimed" // no node has owned the queue for longer than the limit
	ReasonLag       Reason = "lag"       // the lag exceeds the limit
	ReasonMissing   Reason = "missing"   // the settings name a queue that does not exist
)

// healthCheck computes the verdict for one status report or one scrape.
type healthCheck struct {
	now        time.Time
	maxWindow  time.Duration // of the sink
	guard      time.Duration
	sinkReason Reason        // "" unless something affects every queue
	sincePoll  time.Duration // time since discovery last polled the log successfully
	pollSlack  time.Duration // the part of sincePoll that is normal, and does not count as lag
	named      []string      // the names in QUEEN_S3_QUEUES; any other missing queue has simply been deleted
	verdict    Health        // on the queues added so far
}

func (r *Reporter) newHealthCheck() *healthCheck {
	isLinkSaturated := r.opts.Link() != nil

	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.opts.Now()
	c := &healthCheck{
		now:       now,
		maxWindow: r.opts.Config.MaxWindow,
		guard:     r.opts.Config.SafeGuard,
		sincePoll: now.Sub(r.polledAt),
		pollSlack: 2 * r.opts.Config.DiscoveryInterval,
		named:     r.opts.Config.Queues,
		verdict:   Health{OK: true, Queues: new(0)},
	}

	// A probe may get no response because it shares the link with uploads, which the bucket accepts.
	isCongestion := isLinkSaturated && s3client.IsNoResponse(r.probeErr)

	r.observeSafeTimeLocked()
	switch {
	case r.phase == PhaseBackoff:
		c.sinkReason = ReasonCrashed
	case r.refusal != nil:
		c.sinkReason = r.refusalReason
	case now.Sub(r.advancedAt) > minLagLimit:
		c.sinkReason = ReasonStalled
	case r.probeErr != nil && !isCongestion:
		c.sinkReason = ReasonBucket
	}
	if c.sinkReason != "" {
		c.verdict = Health{Reason: c.sinkReason}
	}
	return c
}

// awaitsBucket reports whether the sink has tried to reach its bucket, and has never succeeded.
func (r *Reporter) awaitsBucket() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.phase == PhaseStarting && r.probeErr != nil
}

func (r *Reporter) observeSafeTimeLocked() {
	if safe := r.opts.SafeTime(); safe != r.safeTime {
		r.safeTime = safe
		r.advancedAt = r.opts.Now()
	}
}

// add includes a queue in the verdict, and reports whether that queue is healthy.
func (c *healthCheck) add(q queueSnapshot) (healthy bool) {
	reason := c.reason(q)
	switch {
	case reason != "" && (c.verdict.OK || c.verdict.Queue == ""):
		c.verdict = Health{
			LimitMs: c.limitOf(q).Milliseconds(),
			Queue:   q.Name,
			Reason:  reason,
			StaleMs: new(c.staleness(q).Milliseconds()),
		}
	case c.verdict.OK && q.owned:
		*c.verdict.Queues++
	case c.verdict.Reason == "" && c.isMissing(q):
		c.verdict.Queue = q.Name
		c.verdict.Reason = ReasonMissing
	}
	return reason == ""
}

func (c *healthCheck) isMissing(q queueSnapshot) bool {
	return q.State == Missing && slices.Contains(c.named, q.Name)
}

// limitOf returns the limit for the lake lag of a queue, which may have longer windows than its sink.
// The limit is three windows, plus the lag that the guard and the polls of discovery always cause.
func (c *healthCheck) limitOf(q queueSnapshot) time.Duration {
	return max(3*c.maxWindow, 3*q.maxWindow, minLagLimit) + c.guard + c.pollSlack
}

func (c *healthCheck) reason(q queueSnapshot) Reason {
	switch {
	case c.sinkReason != "" && c.sinkReason != ReasonBucket:
		return c.sinkReason
	case q.stopped:
		return ReasonFailed
	case q.State.exempt(): // for example, another node that can use the bucket mirrors the queue
		return ""
	case c.sinkReason == ReasonBucket, q.Stuck != nil:
		return ReasonBucket
	case c.staleness(q) <= c.limitOf(q):
		return ""
	case q.owned:
		return ReasonLag
	}
	return ReasonUnclaimed
}

// staleness returns the lake lag of a queue, plus the time for which discovery has been failing.
// While the lake lag is unknown, it returns the time since the queue was claimed or began to wait
// for an owner.
func (c *healthCheck) staleness(q queueSnapshot) time.Duration {
	if q.LagSeconds == nil {
		return c.now.Sub(q.since)
	}
	return q.lag + max(0, min(c.sincePoll, c.now.Sub(q.since))-c.pollSlack)
}
