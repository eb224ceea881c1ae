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

// backfill follows a queue that is behind. It is zero for any other queue.
type backfill struct {
	peak       backlog // the largest backlog that was sampled
	peakAt     time.Time
	shrinkRate float64 // stored bytes per second, since peakAt
	// unsampled is the payload that the sink had mirrored before the first sample found the backlog.
	unsampled int64
}

// update adds a sample. mirrored is the payload that was committed since the previous sample.
func (b *backfill) update(now time.Time, current backlog, mirrored int64) {
	if b.peak.stored == 0 {
		b.unsampled = mirrored
	}

	switch {
	case current.stored == 0:
		*b = backfill{}
	case current.stored >= b.peak.stored:
		*b = backfill{peak: current, peakAt: now, unsampled: b.unsampled}
	default:
		b.shrinkRate = float64(b.peak.stored-current.stored) / max(now.Sub(b.peakAt), time.Second).Seconds()
	}
}

// progress describes the backfill in bytes of payload. stored is the current size of the backlog in the
// log, and pushRate is in records per second.
func (b *backfill) progress(stored int64, q *status.QueueReport, pushRate float64) *Backfill {
	// Until the sink has encoded a window, assume records without a transaction id.
	overhead := cmp.Or(q.RecordOverhead, float64(segment.Weight(0, 0, 1)-1))
	peak := max(b.peak.weight-b.peak.records*overhead, b.peak.records, 1)
	scale := peak / float64(b.peak.stored)
	remaining := math.Ceil(float64(stored) * scale)

	// Prefer the current rate to the average, so that the time left follows a change of the concurrency.
	rate := b.shrinkRate * scale
	current := q.PayloadMBPerSecond*1e6 - pushRate*peak/max(b.peak.records, 1)
	if rate > 0 && current > 0 {
		rate = current
	}
	return newBackfill(int64(max(peak, remaining))+b.unsampled, int64(remaining), rate)
}

func newBackfill(total, remaining int64, bytesPerSecond float64) *Backfill {
	b := &Backfill{TotalBytes: total, RemainingBytes: remaining, BytesPerSecond: math.Round(bytesPerSecond)}
	if b.BytesPerSecond > 0 {
		b.ETASeconds = new(math.Ceil(float64(remaining) / b.BytesPerSecond))
	}
	return b
}
