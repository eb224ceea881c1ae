package quota

import (
	"fmt"
	"time"

	"golang.org/x/time/rate"
)

// ratePeriod is the time over which Rates averages, in seconds.
const ratePeriod = 10

// RateError means that a tenant is over one of its rates.
type RateError struct {
	Unit      string // "requests" or "bytes"
	PerSecond int64
	// RetryAfter is the wait until the request would be admitted, unless other requests of the
	// tenant come first.
	RetryAfter time.Duration
}

func (e *RateError) Error() string {
	return fmt.Sprintf("the quota of %d %s per second is used up: slow down, or ask for a higher quota",
		e.PerSecond, e.Unit)
}

// AdmitRequest counts a request, or fails with a *RateError. If the request has a body that
// AdmitBytes would reject, AdmitRequest fails too. That saves reading the body.
func (t *Tenant) AdmitRequest(limits Limits, hasBody bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := t.limiter.now()
	t.lastRequest = now
	requestWait := t.requests.timeUntil(now, limits.RequestsPerSecond, 1)
	if hasBody {
		if err := t.checkBytes(now, limits, requestWait); err != nil {
			return err
		}
	}
	if requestWait > 0 {
		return &RateError{Unit: "requests", PerSecond: limits.RequestsPerSecond, RetryAfter: requestWait}
	}

	t.requests.take(now, limits.RequestsPerSecond, 1)
	return nil
}

// AdmitBytes counts a body of n bytes, or fails with a *RateError.
//
// A single body may be larger than the quota for one second. So a body is admitted even if it puts
// the tenant in debt, and further bodies are rejected until the debt is paid. At 1 MB/s, a body of
// 11 MB blocks the next body for 10 s.
func (t *Tenant) AdmitBytes(limits Limits, n int64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.limiter.now()
	if err := t.checkBytes(now, limits, 0); err != nil {
		return err
	}
	t.bytes.take(now, limits.BytesPerSecond, n)
	return nil
}

// ChargeBytes counts n bytes even if the tenant is in debt, such as those of a failed request.
func (t *Tenant) ChargeBytes(limits Limits, n int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.bytes.take(t.limiter.now(), limits.BytesPerSecond, n)
}

// checkBytes fails if the tenant will still be in debt after the given time.
func (t *Tenant) checkBytes(now time.Time, limits Limits, after time.Duration) error {
	wait := t.bytes.timeUntil(now, limits.BytesPerSecond, 0)
	if wait <= after {
		return nil
	}
	return &RateError{Unit: "bytes", PerSecond: limits.BytesPerSecond, RetryAfter: wait}
}

// Rates returns the requests and bytes per second that were counted in the last complete period of
// ten seconds.
func (t *Tenant) Rates() (requests, bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.limiter.now()
	return t.requests.average(now), t.bytes.average(now)
}

// tokenBucket holds up to one second of tokens, and may go into debt. The quota can change at any
// time, so it is passed to the methods as perSecond. 0 means no limit.
type tokenBucket struct {
	perSecond int64
	limiter   *rate.Limiter // nil if perSecond is 0

	period            int64 // Unix time divided by ratePeriod
	current, previous int64 // tokens taken in that period, and in the period before
}

// update starts a full bucket if the quota has changed, and a new period if the current period is
// over.
func (b *tokenBucket) update(now time.Time, perSecond int64) {
	if perSecond != b.perSecond {
		b.perSecond = perSecond
		b.limiter = nil
		if perSecond > 0 {
			b.limiter = rate.NewLimiter(rate.Limit(perSecond), int(perSecond))
		}
	}

	period := now.Unix() / ratePeriod
	if period == b.period {
		return
	}
	b.previous = 0
	if period == b.period+1 {
		b.previous = b.current
	}
	b.period = period
	b.current = 0
}

// timeUntil returns how long it takes until the bucket has this many tokens.
func (b *tokenBucket) timeUntil(now time.Time, perSecond int64, tokens float64) time.Duration {
	b.update(now, perSecond)
	if b.limiter == nil {
		return 0
	}
	missing := max(tokens-b.limiter.TokensAt(now), 0)
	return time.Duration(min(missing/float64(perSecond), maxWaitSeconds) * float64(time.Second))
}

// maxWaitSeconds keeps a wait within the range of time.Duration.
const maxWaitSeconds = 1 << 31

// take removes n tokens, whether the bucket has them or not.
func (b *tokenBucket) take(now time.Time, perSecond, n int64) {
	b.update(now, perSecond)
	b.current += n
	if b.limiter == nil {
		return
	}
	if n > perSecond { // ReserveN refuses more than the burst
		b.limiter.SetBurstAt(now, int(n))
		defer b.limiter.SetBurstAt(now, int(perSecond))
	}
	b.limiter.ReserveN(now, int(n))
}

func (b *tokenBucket) average(now time.Time) int64 {
	b.update(now, b.perSecond)
	return (b.previous + ratePeriod - 1) / ratePeriod
}
