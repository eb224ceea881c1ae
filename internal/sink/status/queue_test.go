package status

import (
	"testing"
	"time"

	"queen/internal/config"
	"queen/stages/record"
)

// caughtUp is a queue that is always complete through the current safeTime.
type caughtUp struct{ safeTime record.Micros }

func (c *caughtUp) Progress() Progress {
	return Progress{LeaseValid: true, CompleteThrough: c.safeTime}
}

// In a status report, completeThrough is never later than safeTime. That holds even if the
// goroutine that builds the report is delayed after it has read safeTime.
func TestCompleteThroughIsBelowTheSafeTime(t *testing.T) {
	queue := &caughtUp{safeTime: 1}
	var q *Queue
	safeTime := func() record.Micros {
		result := queue.safeTime
		if q != nil && q.mu.TryLock() { // the caller lacks the lock, so simulate a concurrent scrape
			q.mu.Unlock()
			queue.safeTime = result.Add(time.Minute)
			q.Lag(queue.Progress())
		}
		return result
	}
	q = NewReporter(Options{Config: &config.Sink{}, Now: time.Now, SafeTime: safeTime}).NewQueue("orders", queue)
	q.Claimed()
	if got := q.snapshot(); got.CompleteThrough == "" || got.CompleteThrough > got.SafeTime {
		t.Errorf("complete through %q at a safeTime of %q", got.CompleteThrough, got.SafeTime)
	}
}

func (*caughtUp) UnreportedLosses() int64 { return 0 }

func (*caughtUp) Table() *TableProgress { return nil }
