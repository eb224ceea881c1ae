package sink

import (
	"context"
	"errors"
	"sync"
	"time"

	"queen/internal/record"
	"queen/upload"
)

// leastLimit is the lag up to which a queue is always healthy, however short its windows are.
const leastLimit = 30 * time.Second

// health is the verdict of contract S12: not ok when a queue that runs here lags by more than three
// times the longest window, or by more than 30 s if that is longer. Time in which discovery could
// not look counts as lag, and so does the time before anything is known of a queue.
func (s *Sink) health() (verdict map[string]any, ok bool) {
	limit := max(3*s.cfg.MaxWindow, leastLimit)
	watched := 0
	for _, q := range s.all() {
		stale, counts := q.stale()
		if !counts {
			continue
		}
		watched++
		if stale > limit {
			return map[string]any{
				"ok":      false,
				"queue":   q.name,
				"staleMs": stale.Milliseconds(),
				"limitMs": limit.Milliseconds(),
			}, false
		}
	}
	return map[string]any{"ok": true, "queues": watched}, true
}

// stale returns how far the lake is behind a queue, including the time in which discovery could not
// look. counts is false when the queue does not run here.
func (q *queueRunner) stale() (stale time.Duration, counts bool) {
	q.mu.Lock()
	lag, known := q.lag()
	q.mu.Unlock()
	q.status.mu.Lock()
	counts = q.status.watched
	since := q.status.since
	q.status.mu.Unlock()
	now := q.s.o.Now()
	if !known {
		return now.Sub(since), counts
	}
	return lag + max(0, now.Sub(q.s.bucket.lookedAt(since))-2*q.s.cfg.DiscoveryInterval), counts
}

// lag updates the time through which the lake is complete for the queue, and returns how far that
// is behind this node's safe time; ok is false while nothing is known. The caller holds the queue's
// lock.
func (q *queueRunner) lag() (lag time.Duration, ok bool) {
	through, known := q.through()
	safe := q.s.o.Log.SafeTime()
	q.status.mu.Lock()
	defer q.status.mu.Unlock()
	if known && q.status.watched {
		q.status.raiseThrough(through)
	}
	if q.status.through == record.Beginning {
		return 0, false
	}
	return max(0, safe.Sub(q.status.through)), true
}

// through returns the time up to which the lake has all records of the queue; ok is false while
// some are known that it lacks. The caller holds the queue's lock.
func (q *queueRunner) through() (through record.Micros, ok bool) {
	a := q.current()
	if a == nil || a.at.Redo != nil {
		return 0, false
	}
	// Discovery fills the window concurrently, so the feed is asked first: what it hands over after
	// that shows in the cutter.
	through, quiet := a.feed.Through()
	st := a.cutter.Status()
	if st.Appends != 0 || st.K != a.at.K+1 { // between cut and commit, the cutter is ahead of the committed windows
		return 0, false
	}
	if !quiet {
		through = st.Ceiling
	}
	// This is checked last: if the queue is recreated after the check, its new records have later
	// timestamps, and none is read before it is adopted.
	now, there := q.s.o.Queues.Find(q.name)
	return through, there && now.ID == a.info.ID && through != record.Beginning
}

// bucketStatus is the status of the sink as a whole: of the bucket, and when discovery last looked.
type bucketStatus struct {
	mu      sync.Mutex
	checked time.Time
	err     error
	mute    chan struct{} // closed by the next probe that gets an answer; nil if the last one did
	looked  time.Time
}

func (b *bucketStatus) hear(event any, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch e := event.(type) {
	case probed:
		b.checked = now
		b.err = e.err
		b.setMute(silent(e.err))
	case seen:
		b.looked = now
	}
}

// silent reports whether the store gave no answer at all. After any answer, even an error, a window
// may still get through.
func silent(err error) bool {
	e, ok := errors.AsType[*upload.Error](err)
	return ok && e.Status == 0
}

// setMute notes whether the last probe had no answer. The caller holds the lock.
func (b *bucketStatus) setMute(mute bool) {
	switch {
	case mute && b.mute == nil:
		b.mute = make(chan struct{})
	case !mute && b.mute != nil:
		close(b.mute)
		b.mute = nil
	}
}

// answering waits while the bucket does not answer: a window that held memory while it waited for
// such a store would slow down all other buckets.
func (b *bucketStatus) answering(ctx context.Context) error {
	b.mu.Lock()
	mute := b.mute
	b.mu.Unlock()
	if mute == nil {
		return nil
	}
	select {
	case <-mute:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// lookedAt returns when discovery last succeeded, or since if that is later.
func (b *bucketStatus) lookedAt(since time.Time) time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.looked.After(since) {
		return b.looked
	}
	return since
}

// report returns the block `bucket`; reachable is false only after a probe that failed.
func (b *bucketStatus) report() (block map[string]any, reachable bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	block = map[string]any{"reachable": nil, "error": nil, "checkedAt": nil}
	if !b.checked.IsZero() {
		block["checkedAt"], block["reachable"] = iso(b.checked), b.err == nil
	}
	if b.err != nil {
		block["error"] = b.err.Error()
	}
	return block, b.err == nil
}
