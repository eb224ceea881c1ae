package status

import (
	"math"
	"time"
)

// minRateInterval is the shortest time over which a queue's throughput is averaged. A backfill
// commits several windows in that time, which evens out their differences.
const minRateInterval = 3 * time.Second

// maxRatePause is the longest pause between records that counts for the throughput. Otherwise a
// burst after an idle day would show as a trickle, for two days.
const maxRatePause = time.Minute

// Encoding describes how a window was encoded.
type Encoding struct {
	K            uint64
	PayloadBytes int64 // before compression
	// RecordOverhead is by how many bytes the weight of an average record exceeds its payload.
	RecordOverhead float64
	Workers        int // the number of workers that encoded the window's last object
}

// throughput measures how fast the payload of a queue reaches the lake.
//
// Payload counts when its window is committed, so failed attempts do not count. Commits come in
// large steps: 100 MB every ten seconds, say. A rate over a fixed period would jump with the number
// of commits in the period. So the rate is measured over intervals that begin and end with a
// commit.
type throughput struct {
	// pending has the windows that are encoded but not committed, by K modulo 2. At most one window
	// is encoded ahead of the window that is being uploaded.
	pending     [2]Encoding
	committedAt time.Time // of the last window

	start time.Time // of the open interval, which is also the end of the last interval
	bytes int64     // committed in the open interval

	lastBytes  int64 // committed in the last interval
	lastLength time.Duration
}

func (t *throughput) encoded(e Encoding) { t.pending[e.K%2] = e }

// committed adds window k to the measurement. e is the window's encoding, or zero if this process
// has not encoded the window. elapsed is the time since the previous commit, or since the claim of
// the queue or the end of a pause if that was later. oldest is the time of the first record.
func (t *throughput) committed(k uint64, claimedAt, oldest, now time.Time) (e Encoding, elapsed time.Duration) {
	t.restartAt(claimedAt)
	if oldest.Sub(t.committedAt) > maxRatePause {
		t.restartAt(now.Add(-max(now.Sub(oldest), minRateInterval)))
	}

	if t.pending[k%2].K == k {
		e = t.pending[k%2]
	}
	t.pending[k%2] = Encoding{}
	elapsed = now.Sub(t.committedAt)
	t.committedAt = now

	t.bytes += e.PayloadBytes
	if now.Sub(t.start) >= minRateInterval {
		t.lastBytes = t.bytes
		t.lastLength = now.Sub(t.start)
		t.start = now
		t.bytes = 0
	}
	return e, elapsed
}

// current returns the MB/s of the last interval. The result is 0 once the queue has committed
// nothing for twice the length of that interval.
func (t *throughput) current(claimedAt, now time.Time) float64 {
	t.restartAt(claimedAt)
	switch {
	case now.Sub(t.committedAt) >= 2*max(t.lastLength, minRateInterval):
		return 0
	case t.lastLength == 0: // the first interval is still open
		return mbPerSecond(t.bytes, t.committedAt.Sub(t.start))
	}
	return mbPerSecond(t.lastBytes, t.lastLength)
}

// restartAt forgets the measurements, unless a window was committed at or after start.
func (t *throughput) restartAt(start time.Time) {
	if start.After(t.committedAt) {
		*t = throughput{pending: t.pending, committedAt: start, start: start}
	}
}

// mbPerSecond returns a rate in 10^6 bytes per second, rounded up to whole bytes.
func mbPerSecond(bytes int64, elapsed time.Duration) float64 {
	if elapsed <= 0 {
		return 0
	}
	return math.Ceil(float64(bytes)/elapsed.Seconds()) / 1e6
}
