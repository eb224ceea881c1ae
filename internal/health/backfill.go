package health

import (
	"cmp"
	"math"
	"time"

	"queen/broker/segment"
	"queen/internal/sink/status"
)

// backlog is the part of a queue's log that is not mirrored yet.
//
// Users know their data by its payload, but the log knows only the size after compression. Its index adds
// the weight of each append, which is the payload plus an overhead for each record (record.Weight). So the
// payload of a backlog is estimated from a sample of the index, and the overhead that the sink has measured.
type backlog struct {
	stored          int64   // bytes in the log
	weight, records float64 // estimates
	sampled         int64   // the value of stored when the index was read
}

// maxBackfillPause is how long a backlog may stay the same, or grow, before it no longer counts as shrinking.
// A backfill raises no critical alert, so a queue that is stuck halfway must not pass for one.
const maxBackfillPause = 10 * time.Minute

// backfill follows a queue that is behind. It is zero for any other queue.
type backfill struct {
	backlog backlog // at the last sample
	// start is the sink's counter of mirrored payload (status.QueueReport.PayloadBytes) before the queue fell behind.
	start int64

	peak       int64 // the largest backlog.stored since the last pause
	peakAt     time.Time
	shrunkAt   time.Time // when a sample was last smaller than the previous one
	shrinkRate float64   // stored bytes per second, since peakAt
}

// update adds a sample. mirrored is the sink's counter at the previous sample.
func (b *backfill) update(now time.Time, current backlog, mirrored int64) {
	if b.peak == 0 || mirrored < b.start {
		b.start = mirrored
	}

	if current.stored < b.backlog.stored {
		b.shrunkAt = now
	}

	b.backlog = current
	switch {
	case current.stored == 0:
		*b = backfill{}
	case current.stored >= b.peak || now.Sub(b.shrunkAt) > maxBackfillPause:
		b.peak = current.stored
		b.peakAt = now
		b.shrinkRate = 0
	default:
		b.shrinkRate = float64(b.peak-current.stored) / max(now.Sub(b.peakAt), time.Second).Seconds()
	}
}

// progress describes the backfill in bytes of payload. The part that is done is exact, and the rest is an
// estimate. stored is the current size of the backlog in the log, and pushRate is in records per second.
func (b *backfill) progress(stored int64, q *status.QueueReport, pushRate float64) *Backfill {
	// Until the sink has encoded a window, assume records without a transaction id.
	overhead := cmp.Or(q.RecordOverhead, float64(segment.Weight(0, 0, 1)-1))
	payload := max(b.backlog.weight-b.backlog.records*overhead, b.backlog.records, 1)
	scale := payload / float64(b.backlog.stored)
	remaining := int64(math.Ceil(float64(stored) * scale))

	// Prefer the current rate to the average, so that the time left follows a change of the concurrency.
	rate := b.shrinkRate * scale
	current := q.PayloadMBPerSecond*1e6 - pushRate*payload/max(b.backlog.records, 1)
	if rate > 0 && current > 0 {
		rate = current
	}
	return newBackfill(max(0, q.PayloadBytes-b.start)+remaining, remaining, rate)
}

// keepFinished adds to each sink's backfill what was mirrored of the queues that have left it. Otherwise its
// progress would go back whenever a queue finishes. earlier is the previous snapshot, or nil.
func (s *Snapshot) keepFinished(earlier *Snapshot) {
	if earlier == nil || s.taken.Sub(earlier.taken) > time.Minute { // it may have shown another backfill
		return
	}

	for _, sink := range s.Sinks {
		if sink.Backfill == nil {
			continue
		}
		for _, before := range earlier.Sinks {
			if before.Tenant == sink.Tenant && before.Backfill != nil {
				sink.Backfill.finished = before.Backfill.finished
			}
		}
		for name, before := range earlier.mirrors[sink.Tenant] {
			m := s.mirrors[sink.Tenant][name]
			if before.Backfill == nil || (m != nil && m.Backfill != nil) {
				continue
			}

			sink.Backfill.finished += before.Backfill.TotalBytes
			if m == nil || m.State == status.Paused || m.OwnerNode != before.OwnerNode { // it has not caught up
				sink.Backfill.finished -= before.Backfill.RemainingBytes
			}
		}
		sink.Backfill.TotalBytes += sink.Backfill.finished
	}
}

func newBackfill(total, remaining int64, bytesPerSecond float64) *Backfill {
	b := &Backfill{TotalBytes: total, RemainingBytes: remaining, BytesPerSecond: math.Round(bytesPerSecond)}
	if b.BytesPerSecond > 0 {
		b.ETASeconds = new(math.Ceil(float64(remaining) / b.BytesPerSecond))
	}
	return b
}
