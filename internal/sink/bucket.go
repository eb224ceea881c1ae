package sink

import (
	"context"
	"errors"
	"sync"
	"time"

	"queen/internal/retry"
	"queen/internal/sink/status"
	"queen/upload/s3client"
)

const (
	probeInterval       = time.Minute // while the bucket is reachable (contract B8)
	requestedProbeDelay = time.Second
)

// bucketMonitor probes the bucket and reports whether it is reachable.
type bucketMonitor struct {
	*env
	client    *s3client.Client
	reporter  *status.Reporter
	requested chan struct{}

	mu sync.Mutex
	// responded is nil if the last probe got a response. Otherwise the channel is open, and the
	// next probe that gets a response closes it.
	responded chan struct{}
}

// waitForBucket probes until the bucket is reachable, and calls onFailure after each failed probe.
// It returns false if the sink stops first.
func (m *bucketMonitor) waitForBucket(ctx context.Context, onFailure func()) bool {
	stopping := m.lifecycle.isStopping
	for n := 0; !m.probe(ctx); n++ {
		onFailure()
		if stopping() || m.backoff.Wait(ctx, m.backoff.Delay(n)) != nil || stopping() {
			return false
		}
	}
	return !stopping()
}

// run probes periodically until ctx ends, and more often while the bucket is unreachable.
func (m *bucketMonitor) run(ctx context.Context) {
	for failures := 0; ; {
		delay := probeInterval
		if failures > 0 {
			delay = m.backoff.Delay(failures - 1)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		case <-m.requested:
			if retry.Sleep(ctx, min(delay, requestedProbeDelay)) != nil {
				return
			}
		}
		if m.probe(ctx) {
			failures = 0
		} else {
			failures++
		}
	}
}

// requestProbe asks for a probe soon. A queue calls it after an error, because the cause may be the
// bucket, which all queues share.
func (m *bucketMonitor) requestProbe() { notify(m.requested) }

func (m *bucketMonitor) probe(ctx context.Context) (reachable bool) {
	err := m.client.Probe(ctx, m.cfg.Prefix)
	if err != nil && ctx.Err() != nil {
		return false
	}
	// After any response, even an error, an upload may still succeed.
	s3Err, ok := errors.AsType[*s3client.Error](err)
	noResponse := ok && s3Err.Status == 0
	m.mu.Lock()
	switch {
	case noResponse && m.responded == nil:
		m.responded = make(chan struct{})
	case !noResponse && m.responded != nil:
		close(m.responded)
		m.responded = nil
	}
	m.mu.Unlock()
	m.reporter.Probed(err)
	return err == nil
}

// waitUntilResponsive blocks while probes get no response. Callers wait here before they reserve
// memory, because memory that is held for a silent bucket would delay all other sinks.
func (m *bucketMonitor) waitUntilResponsive(ctx context.Context) error {
	m.mu.Lock()
	responded := m.responded
	m.mu.Unlock()
	if responded == nil {
		return nil
	}
	select {
	case <-responded:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
