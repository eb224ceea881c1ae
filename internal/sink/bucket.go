package sink

import (
	"context"
	"time"
)

// bucketPeriod is how often a bucket that answers is probed again (contract B8).
const bucketPeriod = 60 * time.Second

// nudgedWait is how soon the bucket is probed after a queue's request has failed.
const nudgedWait = time.Second

// probe asks the bucket once, and notes the answer.
func (s *Sink) probe(ctx context.Context) bool {
	err := s.client.Probe(ctx, s.cfg.Prefix)
	if err != nil && ctx.Err() != nil {
		return false
	}
	s.emit(nil, probed{err: err})
	return err == nil
}

// waitForBucket probes until the bucket answers, with waits that double from 1 s to 60 s. It
// returns false when the sink stops first. No queue is claimed before the bucket answers.
func (s *Sink) waitForBucket(ctx context.Context) bool {
	for n := 0; !s.probe(ctx); n++ {
		if s.stopping() || s.backoff.Wait(ctx, s.backoff.Delay(n)) != nil || s.stopping() {
			return false
		}
	}
	return !s.stopping()
}

// nudge makes the next probe come soon: what failed for one queue may affect all of them, and then
// status has to say so.
func (s *Sink) nudge() {
	select {
	case s.nudged <- struct{}{}:
	default:
	}
}

// watchBucket probes the bucket periodically: more often while it does not answer, and soon after a
// queue's request has failed, but at most once a second.
func (s *Sink) watchBucket(ctx context.Context) {
	for n := 0; ; {
		wait := bucketPeriod
		if n > 0 {
			wait = s.backoff.Delay(n - 1)
		}
		if !s.untilProbe(ctx, wait) {
			return
		}
		if s.probe(ctx) {
			n = 0
		} else {
			n++
		}
	}
}

// untilProbe waits until the next probe is due. It returns false when ctx ends.
func (s *Sink) untilProbe(ctx context.Context, wait time.Duration) bool {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	case <-s.nudged:
	}
	soon := time.NewTimer(min(wait, nudgedWait))
	defer soon.Stop()
	select {
	case <-soon.C:
		return true
	case <-ctx.Done():
		return false
	}
}
