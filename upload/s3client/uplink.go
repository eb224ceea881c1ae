package s3client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// All uploads of a client share one link to the store. If that link is slow, they can keep each other
// from ever finishing: 50 PUTs of 3 MB need 300 s at 0.5 MB/s, so all of them time out, and so do their
// retries. An uplink prevents that by limiting the bytes in flight to what the link carries in 30 s.
//
// There is no limit at first, so a fast link loses nothing. Three observations set a limit:
//
//   - Bodies are being sent, but would need more than a minute to finish. This is known after about 10 s.
//     The uploads that exceed the new limit are interrupted, and wait for their turn.
//   - An upload has succeeded, but has needed over 15 s for its body, or nearly as long for its response
//     as a response may take.
//   - An upload has timed out, and then succeeds alone, in a trial. A proxy that buffers the bodies
//     hides their progress, so until then a slow link behind that proxy looks like a store that hangs.
//
// An upload that hangs sets no limit, and its trial delays only uploads that have timed out too. So one
// queue whose requests hang does not stall the others.
//
// Later successes raise the limit. The limit ends when it is very high, or has not mattered for a while.
type uplink struct {
	mu       sync.Mutex
	limit    int64       // bytes in flight; 0 = no limit
	neededAt time.Time   // when the limit was last set, or made an upload wait
	active   []*transfer // oldest first
	waiting  []*transfer // oldest first
	sent     int64       // sum of transfer.sent over all uploads so far

	// Until a trial succeeds, the uploads to a key that has timed out are suspects, and only one of them
	// is sent at a time.
	timedOut map[string]time.Time // the latest timeout of each such key
	suspects []*transfer
	trial    *transfer

	ticker      *time.Timer // calls measure while an upload is active
	tickedAt    time.Time
	sentAtTick  int64
	rate        float64       // bytes per second while an upload is active
	ratePeriod  time.Duration // over which rate is averaged
	saturatedAt time.Time     // when measure last found that uploads wait for the link
}

const (
	// flightTime is how long the link needs for as many bytes as the limit allows. A PUT may take four
	// times as long.
	flightTime = 30 * time.Second
	// slowUpload is a little less than the default ResponseTimeout. If a proxy buffers the body, the
	// whole upload counts as a wait for the response.
	slowUpload      = 50 * time.Second
	slowBody        = 15 * time.Second
	measureInterval = 5 * time.Second
	// A link that allows maxFlightBytes, about 9 MB/s, needs no limit.
	maxFlightBytes = 256 << 20
	limitLifetime  = 10 * time.Minute
	maxDrainTime   = 15 * time.Minute
	// A body of up to smallBody bytes, such as a manifest, never waits for the link.
	smallBody = 4 << 10
	// An upload takes at least minShare bytes of the limit. Hundreds of connections on a slow link would
	// lose so many packets that most of them stall.
	minShare = 64 << 10
	// slowSendQueue limits the bytes that wait in a socket on a slow link. A socket may otherwise take 4 MB
	// at once. The request then seems to make no progress, and its ResponseTimeout begins too early.
	slowSendQueue = 64 << 10
)

var (
	// errInterrupted ends an attempt that exceeds a new limit. The attempt has not failed.
	errInterrupted = fmt.Errorf("too many uploads for a slow link: %w", context.Canceled)
	// errTrialTimedOut fails the attempts that have waited for a trial, so that their callers learn of
	// a store that hangs.
	errTrialTimedOut = fmt.Errorf("%w, and so did an upload that was sent alone", errAttemptTimeout)
	// errNeedsParts refuses a PUT that might not finish before its deadline.
	errNeedsParts = errors.New("too large for one request on a slow link")
)

// transfer is one attempt at a request. size is the length of its body in bytes.
type transfer struct {
	op        Op
	key       string
	size      int64
	urgent    bool // goes before the waiting transfers that are not urgent
	interrupt context.CancelCauseFunc
	read      atomic.Int64 // bytes that the transport has taken from the body

	admitted chan error // gets one value: nil, or why the attempt is not sent

	// The uplink's mutex guards the remaining fields.
	started   time.Time // zero until the request is sent
	delivered int64     // bytes that other uploads have delivered since the start; see recordSuccess
	conn      net.Conn  // nil until the request has a connection
	sent      int64     // bytes that had crossed the link at the last tick
	// The first bytes may only fill buffers on the way, so the rate is measured from a later mark.
	markedAt       time.Time
	linkSentAtMark int64     // uplink.sent at the mark
	movedAt        time.Time // the last tick after the mark that found progress
}

func (t *transfer) isSmall() bool { return t.size <= smallBody }

func (t *transfer) isOld() bool { return !t.started.IsZero() && time.Since(t.started) > 2*flightTime }

// share returns how many bytes of the limit t takes.
func (t *transfer) share() int64 { return max(t.size, minShare) }

// LinkStatus describes the link to the store.
type LinkStatus struct {
	// Saturated means that the speed of the link has limited the uploads within the last minute.
	Saturated bool
	// BytesPerSecond is how fast the uploads are sent, averaged over up to a minute. It is 0 unless the
	// link is saturated.
	BytesPerSecond float64
}

// Link returns the status of the link that all copies of the client share.
func (c *Client) Link() LinkStatus {
	l := c.uplink
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isSaturated() {
		return LinkStatus{}
	}
	return LinkStatus{Saturated: true, BytesPerSecond: l.rate}
}

func (l *uplink) isSaturated() bool { return time.Since(l.saturatedAt) < time.Minute }

// isLimited reports whether the bytes in flight are limited.
func (l *uplink) isLimited() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.currentLimit() > 0
}

func (l *uplink) currentLimit() int64 {
	if l.limit >= maxFlightBytes || time.Since(l.neededAt) >= limitLifetime {
		l.limit = 0
	}
	return l.limit
}

func (l *uplink) setLimit(bytes int64) {
	l.limit = max(1, bytes)
	l.neededAt = time.Now()
}

// acquire waits until t may be sent. The wait has no timeout, because it is long on a slow link. An early
// request (see WithEarly) never waits. If acquire returns nil, the caller must call release. The error is
// errNeedsParts, errTrialTimedOut or the cause of ctx.
func (l *uplink) acquire(ctx context.Context, t *transfer, early bool) error {
	if t.isSmall() {
		return nil
	}

	t.admitted = make(chan error, 1)
	l.mu.Lock()
	_, suspect := l.timedOut[t.key]
	switch {
	case early:
		l.activate(t)
	case suspect:
		l.suspects = append(l.suspects, t)
	case t.urgent:
		firstOther := slices.IndexFunc(l.waiting, func(other *transfer) bool { return !other.urgent })
		if firstOther < 0 {
			firstOther = len(l.waiting)
		}
		l.waiting = slices.Insert(l.waiting, firstOther, t)
	default:
		l.waiting = append(l.waiting, t)
	}
	l.admitNext()
	l.mu.Unlock()

	if early {
		return nil
	}
	select {
	case err := <-t.admitted:
		return err
	case <-ctx.Done():
		l.release(t, false, false)
		return context.Cause(ctx)
	}
}

// admitNext starts a trial if one is due, and admits the waiting uploads in order while they fit. An upload
// above the limit is admitted alone.
func (l *uplink) admitNext() {
	limit := l.currentLimit()
	refuseLargePut := func(t *transfer) bool {
		refused := t.op == OpPut && limit > 0 && t.size > limit
		if refused {
			t.admitted <- errNeedsParts
		}
		return refused
	}
	l.suspects = slices.DeleteFunc(l.suspects, refuseLargePut)
	l.waiting = slices.DeleteFunc(l.waiting, refuseLargePut)
	l.startTrial()

	var inFlight, silent int64 // silent is the part of inFlight that may hang
	for _, t := range l.active {
		if l.runsAside(t) {
			continue
		}
		inFlight += t.share()
		if t.isOld() && time.Since(t.movedAt) > flightTime {
			silent += t.share()
		}
	}

	for i := 0; i < len(l.waiting); {
		t := l.waiting[i]
		ahead := inFlight
		if t.share() <= limit { // a proxy may still be passing the silent bytes on, so add at most the limit
			ahead -= silent
		}
		if limit == 0 || ahead == 0 || ahead+t.share() <= limit {
			l.waiting = slices.Delete(l.waiting, i, i+1)
			inFlight += t.share()
			l.activate(t)
			continue
		}

		l.neededAt = time.Now()
		if inFlight > silent {
			return
		}
		i++ // the link may be idle, so a smaller upload may pass
	}
}

// runsAside reports whether an active upload is exempt from the limit, because it could block all
// other uploads. The trial may hang, and an old part may have a connection that trickles on a fast
// link.
func (l *uplink) runsAside(t *transfer) bool {
	return t == l.trial || (t == l.active[0] && t.isOld())
}

// startTrial admits one of the suspects, unless a trial is running. Their keys take turns.
func (l *uplink) startTrial() {
	if l.trial != nil || len(l.suspects) == 0 {
		return
	}
	byTimeout := func(a, b *transfer) int { return l.timedOut[a.key].Compare(l.timedOut[b.key]) }
	l.trial = slices.MinFunc(l.suspects, byTimeout)
	l.suspects = slices.DeleteFunc(l.suspects, func(t *transfer) bool { return t == l.trial })
	l.activate(l.trial)
}

func (l *uplink) activate(t *transfer) {
	l.active = append(l.active, t)
	t.admitted <- nil
	if l.ticker == nil {
		l.ticker = time.AfterFunc(measureInterval, l.measure)
		l.tickedAt = time.Now()
		l.sentAtTick = l.sent
	}
}

// start is called when the request of t is sent.
func (l *uplink) start(t *transfer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t.started = time.Now()
}

// drainTime returns how much longer than usual a part may seem to make no progress. A proxy may have taken
// the whole part, and still be passing it on over the slow link, possibly beside another part.
func (l *uplink) drainTime(t *transfer) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.currentLimit()
	if t.op != OpMultipartPart || limit == 0 || t.size <= limit || !l.isSaturated() {
		return 0
	}
	return time.Duration(min(3*float64(t.size)/float64(limit)*float64(flightTime), float64(maxDrainTime)))
}

// connect is called when the request of t obtains its connection.
func (l *uplink) connect(t *transfer, conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t.conn = conn
	if !t.isSmall() && (l.currentLimit() > 0 || t == l.trial) {
		limitSendQueue(conn, slowSendQueue)
	}
}

// setSent records how many bytes of t have crossed the link, and reports whether that is progress.
func (l *uplink) setSent(t *transfer, sent int64) (moved bool) {
	if sent <= t.sent {
		return false
	}
	l.sent += sent - t.sent
	t.sent = sent
	return true
}

// release ends t, adjusts the limit, and admits further uploads.
func (l *uplink) release(t *transfer, succeeded, timedOut bool) {
	if t.isSmall() {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	isThis := func(other *transfer) bool { return other == t }
	l.active = slices.DeleteFunc(l.active, isThis)
	l.waiting = slices.DeleteFunc(l.waiting, isThis)
	l.suspects = slices.DeleteFunc(l.suspects, isThis)
	wasTrial := t == l.trial
	if wasTrial {
		l.trial = nil
	}

	switch {
	case succeeded:
		l.recordSuccess(t, wasTrial)
	case timedOut:
		l.recordTimeout(t, wasTrial)
	}

	l.admitNext()
	if len(l.active) == 0 && l.ticker != nil && l.ticker.Stop() {
		l.ticker = nil
		l.updateRate()
	}
}

// recordSuccess measures the link by the uploads that have succeeded while t was in flight. The link may
// have been partly idle, so only a slow upload lowers the limit.
func (l *uplink) recordSuccess(t *transfer, wasTrial bool) {
	took := max(time.Since(t.started), time.Second) // a link may allow short bursts at a much higher rate
	// A part of ten minutes says little about the link during an upload that began ten seconds ago. So each
	// upload counts only for the share of its time in which the other was in flight too.
	for _, other := range l.active {
		if !other.started.IsZero() {
			overlap := max(time.Since(other.started), time.Second)
			other.delivered += int64(float64(t.size) * min(1, overlap.Seconds()/took.Seconds()))
		}
	}

	measured := int64(float64(t.size+t.delivered) * flightTime.Seconds() / took.Seconds())
	bodyWasSlow := took >= slowBody && t.sent < t.size
	l.setSent(t, t.size)
	limit := l.currentLimit()
	if bodyWasSlow || (limit > 0 && took >= slowUpload) {
		l.saturatedAt = time.Now()
	}

	switch {
	case took >= slowUpload, (wasTrial || bodyWasSlow) && limit == 0:
		l.setLimit(measured)
	case limit > 0:
		l.limit = max(limit, measured)
	}

	if wasTrial {
		l.timedOut = nil
		l.waiting = append(l.waiting, l.suspects...)
		l.suspects = nil
	}
}

func (l *uplink) recordTimeout(t *transfer, wasTrial bool) {
	if l.timedOut == nil {
		l.timedOut = map[string]time.Time{}
	}
	l.timedOut[t.key] = time.Now()
	if !wasTrial {
		return
	}
	l.limit = 0 // the store seems to hang, and a limit would let uploads that hang block the others
	l.startTrial()
	for _, suspect := range l.suspects {
		suspect.admitted <- errTrialTimedOut
	}
	l.suspects = nil
}

// measure compares the progress of the active uploads with their remaining bytes.
func (l *uplink) measure() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.active) == 0 {
		l.ticker = nil
		return
	}
	l.ticker.Reset(measureInterval)

	now := time.Now()
	for _, t := range l.active {
		if l.setSent(t, t.read.Load()-unacknowledged(t.conn)) && !t.markedAt.IsZero() {
			t.movedAt = now
		}
	}

	sent := l.updateRate()
	var rate float64 // of the whole link, since the oldest mark
	var unsent int64 // of the uploads that have made progress after their mark, and recently
	for _, t := range slices.Backward(l.active) {
		switch {
		case !t.markedAt.IsZero():
			rate = float64(l.sent-t.linkSentAtMark) / now.Sub(t.markedAt).Seconds()
		case !t.started.IsZero() && now.Sub(t.started) >= time.Second:
			t.markedAt = now
			t.linkSentAtMark = l.sent
		}
		if now.Sub(t.movedAt) < flightTime {
			unsent += t.size - t.sent
		}
	}

	if limit := int64(rate * flightTime.Seconds()); sent > 0 && unsent > 2*limit {
		l.setLimit(limit)
		l.interruptExcess()
	}

	l.admitNext()
	if sent > 0 && (unsent > 0 || len(l.waiting) > 0) {
		l.saturatedAt = now
	}
}

// updateRate adds the time since the last tick to the average, and returns the bytes that were sent in that
// time. The average begins with the saturation: earlier bytes have crossed a faster link, or filled buffers.
func (l *uplink) updateRate() (sent int64) {
	sent = l.sent - l.sentAtTick
	elapsed := max(time.Since(l.tickedAt), time.Millisecond)
	l.sentAtTick += sent
	l.tickedAt = time.Now()
	if !l.isSaturated() {
		l.ratePeriod = 0
	}
	l.ratePeriod = max(elapsed, min(l.ratePeriod+elapsed, time.Minute))
	l.rate += (float64(sent) - l.rate*elapsed.Seconds()) / l.ratePeriod.Seconds()
	return sent
}

// interruptExcess keeps the oldest uploads that fit the limit, and interrupts the others. A part
// has no deadline, so it is kept even if it exceeds the limit alone. An upload that runs aside may
// use the whole limit, because an upload that is interrupted for its sake would only be admitted
// again at once.
func (l *uplink) interruptExcess() {
	var kept int64
	for _, t := range l.active {
		unsent := t.size - t.sent
		before := kept
		if l.runsAside(t) {
			before = 0
		}

		fits := unsent == 0 || before+unsent <= l.limit || (before == 0 && t.op == OpMultipartPart)
		switch {
		case !fits:
			t.interrupt(errInterrupted)
		case !l.runsAside(t):
			kept += unsent
		}
	}
}
