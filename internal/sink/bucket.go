package sink

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"queen/internal/base/retry"
	"queen/internal/sink/placement"
	"queen/internal/sink/status"
	"queen/upload/s3client"
)

// Mirroring resumes within 10 s after an outage. While the bucket is down, the queues back off and
// only the probes are frequent. The first probe that succeeds in time ends all delays.
const (
	// maxProbeInterval is the time between two probes of a working bucket. The
	// interval is also at most one TTL of the sink leases.
	maxProbeInterval = time.Minute
	// maxProbeDelay is the time between two probes of a bucket that is down or under suspicion. The
	// delay is also at most a third of the TTL.
	maxProbeDelay = 3 * time.Second
	// probeTimeout is how long a probe may take before the bucket counts as down.
	probeTimeout = 5 * time.Second
	// A bucket that has worked counts as down when this many probes in a row have failed, because every
	// store fails a request now and then. confirmDelay is the time between those probes.
	failuresForOutage = 3
	confirmDelay      = 200 * time.Millisecond
	// silenceTimeout is how long a probe may wait, while no request of the sink gets a response, before the
	// status reports the bucket as unreachable. The requests themselves keep waiting.
	silenceTimeout = 15 * time.Second
	// maxRetryDelay limits the backoff after a transient error that the probes do not see.
	maxRetryDelay = 5 * time.Second
)

// bucketMonitor probes the bucket, and knows whether this node can use it. A periodic probe only
// reads. A probe that follows a failed probe also writes. So does a probe that was requested, unless a
// PUT of the sink has succeeded since the request.
type bucketMonitor struct {
	*env
	client    *s3client.Client // has its own connections, see s3client.Client.ForProbes
	link      func() s3client.LinkStatus
	reporter  *status.Reporter
	requested chan struct{}

	last probeOutcome // only the goroutine that probes uses it
	// outages grows while the bucket is down, and when it comes back. A refused connection counts too,
	// because a store can restart between two probes.
	outages atomic.Uint64

	mu sync.Mutex
	// responded is nil if the last probe got a response. Otherwise the channel is open, and the
	// next probe that gets a response closes it.
	responded   chan struct{}
	respondedAt time.Time        // when any request, including a probe, last got a response
	result      placement.Access // of the last probe
	recoveries  int              // how often the bucket has come back
	uploadedAt  time.Time        // when an object or a part was last uploaded
	putWorks    bool             // a PUT has succeeded since a probe was last requested
}

func (m *bucketMonitor) probeDelay() time.Duration { return min(maxProbeDelay, m.renewInterval()) }

// waitForBucket probes until the bucket is reachable and check has passed, and calls onFailure after each
// failure. It returns false if the sink stops first.
func (m *bucketMonitor) waitForBucket(ctx context.Context, check func(context.Context) error, onFailure func()) bool {
	stopping := m.lifecycle.isStopping
	isReachable := false
	for n := 0; ; n++ {
		// A further probe would succeed, and clear the error of the roster in the status.
		isReachable = isReachable || m.probe(ctx, m.client.Probe).err == nil
		if isReachable && m.mayWrite(ctx, check) {
			break
		}

		m.setResult(placement.AccessFailing)
		onFailure()
		if stopping() || m.backoff.Wait(ctx, min(m.backoff.Delay(n), maxProbeDelay)) != nil || stopping() {
			return false
		}
	}
	m.setResult(placement.AccessUnknown)
	return !stopping()
}

// mayWrite reports whether check lets the sink begin.
func (m *bucketMonitor) mayWrite(ctx context.Context, check func(context.Context) error) bool {
	err := check(ctx)
	switch {
	case refusalReason(err) != "" || ctx.Err() != nil: // watchBinding handles a refusal
	case isSinkUnconfirmed(err):
		m.reporter.Probed(nil)
		m.reporter.Refused(status.ReasonUnconfirmed, err)
	default:
		m.reporter.Probed(err)
		m.reporter.Refused("", nil)
	}
	return err == nil
}

// run probes until ctx ends. It calls onRecovery when the bucket works again after it was down.
func (m *bucketMonitor) run(ctx context.Context, onRecovery func()) {
	for {
		send, result := m.client.ProbeWrite, placement.AccessWorking
		select {
		case <-ctx.Done():
			return
		case <-m.requested:
			if !m.needsWriteProbe() {
				send = m.client.Probe
			}
		case <-time.After(min(maxProbeInterval, m.leaseTTL()) - m.probeDelay()):
			send, result = m.client.Probe, placement.AccessUnknown
		}

		outcome := m.probe(ctx, send)
		if ctx.Err() != nil {
			return
		}

		if outcome.err != nil || (outcome.isLate() && !m.link().Saturated) {
			result = placement.AccessFailing
			m.RequestProbe()
		}
		if m.setResult(result) {
			onRecovery()
		}

		if retry.Sleep(ctx, m.probeDelay()) != nil {
			return
		}
	}
}

// RequestProbe asks for a probe soon. It is called when a request fails or is slow, because the
// cause may be the bucket, which all queues share.
func (m *bucketMonitor) RequestProbe() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.putWorks = false
	notify(m.requested)
}

func (m *bucketMonitor) needsWriteProbe() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.result == placement.AccessFailing || !m.putWorks
}

// probeFunc is Probe or ProbeWrite of an s3client.Client.
type probeFunc func(ctx context.Context, prefix string) error

type probeOutcome struct {
	err  error
	took time.Duration
}

func (o probeOutcome) isLate() bool { return o.took >= probeTimeout }

// timedOut reports whether the probe has waited in vain, and with it the further probes of hedge.
func (o probeOutcome) timedOut() bool { return o.isLate() && s3client.IsNoResponse(o.err) }

// probe probes the bucket and reports the outcome. It confirms a failure first, unless the previous probe
// has failed too, or this one has timed out.
func (m *bucketMonitor) probe(ctx context.Context, send probeFunc) probeOutcome {
	outcome := m.hedge(ctx, send)
	for failures := 1; outcome.err != nil && failures < failuresForOutage; failures++ {
		if m.last.err != nil || outcome.timedOut() || retry.Sleep(ctx, confirmDelay) != nil {
			break
		}
		outcome = m.hedge(ctx, send)
	}
	if outcome.err != nil && ctx.Err() != nil {
		return outcome
	}

	m.last = outcome

	// After any response, even an error, an upload may still succeed.
	noResponse := s3client.IsNoResponse(outcome.err)
	m.mu.Lock()
	switch {
	case noResponse && m.responded == nil:
		m.responded = make(chan struct{})
	case !noResponse && m.responded != nil:
		close(m.responded)
		m.responded = nil
	}
	m.mu.Unlock()

	m.reporter.Probed(outcome.err)
	return outcome
}

// hedge sends a probe, which may wait a minute for a slow bucket. But a probe that was sent during
// an outage may never get a response. So hedge sends a further, short probe every probeTimeout, and
// returns the first outcome. One more is sent halfway to the first probeTimeout, so that a single request
// that hangs does not count as an outage.
func (m *bucketMonitor) hedge(ctx context.Context, send probeFunc) probeOutcome {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	outcomes := make(chan probeOutcome, 1)
	attempt := func(ctx context.Context) {
		started := m.now()
		var err error
		m.lifecycle.abortOnPanic("probe", func() { err = send(ctx, m.cfg.Prefix) })
		if ctx.Err() != nil {
			return
		}
		select {
		case outcomes <- probeOutcome{err: err, took: m.now().Sub(started)}:
		default:
		}
	}

	started := m.now()
	probes.Go(func() { attempt(ctx) })
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return probeOutcome{err: context.Cause(ctx)}
		case outcome := <-outcomes:
			return outcome
		case <-time.After(hedgeDelay(n)):
		}

		if m.link().Saturated { // the probe shares the link with uploads that make progress
			continue
		}
		if n > 0 {
			m.setResult(placement.AccessFailing)
		}
		m.reportSilence(started)

		probes.Go(func() {
			short, cancel := context.WithTimeout(ctx, hedgeDelay(n+1))
			defer cancel()
			attempt(short)
		})
	}
}

// reportSilence reports the bucket as unreachable if a probe has been waiting for silenceTimeout, and no
// request has had a response in that time.
func (m *bucketMonitor) reportSilence(probeStarted time.Time) {
	if m.last.err != nil { // the status already shows an error, which says more
		return
	}
	if m.last.took >= silenceTimeout { // the store is slow, but answers; wait until the probe times out
		return
	}

	m.mu.Lock()
	silence := min(m.now().Sub(probeStarted), m.now().Sub(m.respondedAt))
	m.mu.Unlock()
	if silence < silenceTimeout {
		return
	}

	m.reporter.Probed(&s3client.Error{
		Op:        s3client.OpHead,
		Bucket:    m.cfg.Bucket,
		Key:       m.cfg.Prefix + "/",
		Retryable: true,
		Err:       fmt.Errorf("the store has not answered any request for %v", silenceTimeout),
		Hint:      "check that the endpoint " + m.cfg.Endpoint + " is running and can be reached from here",
	})
}

// observeResponse is called with the HTTP status of every request, or with 0 if there was no response.
func (m *bucketMonitor) observeResponse(op s3client.Op, code int) {
	m.reporter.CountRequest(string(op), code)
	if code == 0 {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.respondedAt = m.now()
}

// hedgeDelay returns the time between the probes n and n+1 of hedge, counted from 0.
func hedgeDelay(n int) time.Duration {
	if n < 2 {
		return probeTimeout / 2
	}
	return probeTimeout
}

// setResult records the result of a probe, and reports whether the bucket has come back.
func (m *bucketMonitor) setResult(result placement.Access) (recovered bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	recovered = m.result == placement.AccessFailing && result != placement.AccessFailing
	if recovered {
		m.recoveries++
	}
	if recovered || result == placement.AccessFailing {
		m.outages.Add(1)
	}
	m.result = result
	return recovered
}

// State returns whether the bucket is down, and how often it has come back.
func (m *bucketMonitor) State() (down bool, recoveries int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.result == placement.AccessFailing, m.recoveries
}

// watchAttempt is called before each attempt at a request, except for probes. It requests a probe
// if the attempt fails with a transient error, or is slow although the link is not saturated.
func (m *bucketMonitor) watchAttempt(op s3client.Op) (done func(*s3client.Error)) {
	slow := time.AfterFunc(stallTimeout, func() {
		if !m.link().Saturated {
			m.RequestProbe()
		}
	})

	return func(err *s3client.Error) {
		slow.Stop()
		if err != nil && errors.Is(err, syscall.ECONNREFUSED) {
			m.outages.Add(1)
		}
		switch {
		case err != nil && err.Retryable && !errors.Is(err, context.Canceled):
			m.RequestProbe()
		case err == nil && (op == s3client.OpPut || op == s3client.OpMultipartPart):
			m.mu.Lock()
			defer m.mu.Unlock()
			m.uploadedAt = m.now()
			m.putWorks = m.putWorks || op == s3client.OpPut
		}
	}
}

// access returns what this node tells the other nodes. A node whose uploads succeed is not failing,
// even if its probes are: the uploads may saturate the network.
func (m *bucketMonitor) access() placement.Access {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.result == placement.AccessFailing && m.now().Sub(m.uploadedAt) < m.probeDelay() {
		return placement.AccessUnknown
	}
	return m.result
}

// RetryDelay returns the delay after a request has failed with err, given the number of earlier
// failures. The delay may be long if the bucket is down, because a recovery ends the delay. It also
// grows if the store loses upload after upload, because each attempt then sends a whole object.
func (m *bucketMonitor) RetryDelay(err *s3client.Error, failures int) time.Duration {
	delay := m.backoff.Delay(failures)
	if down, _ := m.State(); !down && err.Retryable && !err.UploadLost() {
		delay = min(delay, maxRetryDelay)
	}
	return max(delay, err.RetryAfter)
}

// WaitUntilResponsive blocks while probes get no response. Callers wait here before they reserve
// memory, because memory that is held for a silent bucket would delay all other sinks.
func (m *bucketMonitor) WaitUntilResponsive(ctx context.Context) error {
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

// resumeAfterOutage ends every wait that the outage of the bucket has caused.
func (s *Sink) resumeAfterOutage() {
	s.output.client.RetryNow()
	for _, q := range s.queues.all() {
		q.onBucketRecovered()
		q.table.OnBucketRecovered()
	}
}
