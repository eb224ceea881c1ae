package health

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sink/status"
	"queen/stages/record"
)

// On a slow link, neither the lag nor the size of the backlog says whether a sink is gaining. The lag of
// the queue whose turn is last grows until the end. The backlog grows for minutes, and then falls by a whole
// window. So a linkMeter compares two rates instead: what the link carries, and what the arriving records
// will need once they are encoded. It learns the size of encoded records from the committed windows.

const (
	// linkPeriod is the time over which both rates are averaged. It is also how long a linkMeter outlives the
	// saturation, so that a pause between two windows does not start the measurement over.
	linkPeriod = 5 * time.Minute
	// The measurement starts over when the link's rate of the last minute differs from the average by this factor.
	changeFactor = 1.5
	// A new trend is reported once it has been measured for trendDelay without a break.
	trendDelay = time.Minute
	// A sink starts to gain when new records need less than gainingShare of the link, and stops when they
	// need all of it.
	gainingShare = 0.97
	// Above estimateShare, a small error in either rate makes a large error in the time left.
	estimateShare = 0.8
	// Records that need less than trickleShare of the link without compression do not decide the trend.
	trickleShare = 0.05
	// A smaller object is mostly headers, so it says little about the windows of other queues.
	minTypicalBytes = 64 << 10
)

// The causes of records that are overdue because of the link.
const (
	CauseLinkTooSlow Cause = "link_too_slow"
	CauseSlowLink    Cause = "slow_link"
)

var linkTooSlow = causeSpec{CauseLinkTooSlow, SeverityWarning, "Link too slow",
	"Records arrive faster than the link to the bucket carries them",
	"Get a faster link, compress more (docs/tuning.md#slow-links), or mirror fewer queues. More workers or memory " +
		"do not help. " + holdAdvice, "#slow-link"}

var slowLink = causeSpec{CauseSlowLink, SeverityWarning, "Slow link", "A backlog waits for the link to the bucket",
	"Wait: the uploads make progress, and more workers or memory do not help. " + holdAdvice, "#slow-link"}

const holdAdvice = "Retention waits for the sink only for a limited time, so give each queue that has a retention " +
	"a hold: `queen queue configure QUEUE retentionSinkHold=%s`."

// Link is the link from one node to a sink's bucket, while that link limits the uploads.
type Link struct {
	Node           int     `json:"node,omitempty"` // shown only to operators
	BytesPerSecond float64 `json:"bytesPerSecond"` // what the link carries, averaged over up to 5 minutes
	// NeededBytesPerSecond is what the link has to carry for the records that have arrived in the same
	// time, after compression. It is null while the trend is unknown.
	NeededBytesPerSecond *float64 `json:"neededBytesPerSecond"`
	Trend                Trend    `json:"trend"`
	// ETASeconds is the time until the node has uploaded its backlog. It is null unless the sink is clearly
	// gaining, and a window has been committed over the saturated link.
	ETASeconds *float64 `json:"etaSeconds"`
}

// Trend says whether a backlog shrinks.
type Trend string

// The trends.
const (
	TrendUnknown       Trend = "unknown" // for a minute, or until a commit shows how new records compress
	TrendGaining       Trend = "gaining"
	TrendFallingBehind Trend = "falling_behind"
)

// String returns a text like "carries 500 kB/s; the sink is gaining, about 5 min left".
func (l Link) String() string {
	text := "carries " + formatBytesPerSecond(l.BytesPerSecond)
	if needed := l.NeededBytesPerSecond; needed != nil && *needed > 0 {
		text += ", and new records need " + formatBytesPerSecond(*needed)
	}
	switch {
	case l.Trend == TrendFallingBehind:
		return text + "; the sink is falling behind"
	case l.Trend == TrendUnknown:
		return text + "; it is too early to tell whether the sink is gaining"
	case l.ETASeconds == nil:
		return text + "; the sink is gaining"
	case *l.ETASeconds > 2*time.Hour.Seconds():
		return text + fmt.Sprintf("; the sink is gaining, about %.0f hours left", *l.ETASeconds/3600)
	}
	return text + fmt.Sprintf("; the sink is gaining, about %.0f min left", math.Ceil(*l.ETASeconds/60))
}

func formatBytesPerSecond(rate float64) string {
	if rate < 1e6 {
		return fmt.Sprintf("%.0f kB/s", math.Ceil(rate/1e3))
	}
	return fmt.Sprintf("%.2f MB/s", rate/1e6)
}

// link returns the saturated link that a queue waits for, or nil. A queue without an owner, which may be
// a deleted one, waits for a worker of any node.
func (r *runningSink) link(b state.Backlog) *Link {
	m := r.mirror(b.Queue)
	if m == nil && !r.selects(b.Queue, b.Options) {
		return nil
	}
	unowned := m == nil || m.State == status.Claiming || m.State == status.Missing
	i := slices.IndexFunc(r.links, func(l Link) bool { return unowned || l.Node == m.OwnerNode })
	if i < 0 {
		return nil
	}
	return &r.links[i]
}

// problem returns the problem of a queue that is overdue because of the link. overdue describes that queue.
func (l Link) problem(sink, overdue string) *Problem {
	cause := CauseSlowLink
	if l.Trend == TrendFallingBehind {
		cause = CauseLinkTooSlow
	}
	p := newProblem(cause, "The link %v. %s", l, overdue)
	p.Sink = sink
	p.Advice = fmt.Sprintf(p.Advice, argument(sink, "SINK"))
	return p
}

// unmirrored returns the timestamp of the oldest record that a sink has to mirror, for each queue that has one.
func (l *lakeCheck) unmirrored(key sinkKey) map[string]record.Micros {
	oldest := map[string]record.Micros{}
	for _, sink := range l.sinks {
		if sink.sinkKey != key {
			continue
		}
		for _, b := range sink.backlogs {
			if b.Lake != retention.Forever && !sink.exempts(b) {
				oldest[b.Queue] = b.Lake
			}
		}
	}
	return oldest
}

// linkMeter measures the trend of one sink on this node. It is not safe for concurrent use.
type linkMeter struct {
	queues  map[string]meteredQueue
	typical compression // of all queues, for a queue that has not committed a window yet

	rate        float64 // of the link, when it was last saturated
	saturatedAt time.Time
	totals      []linkTotals // of the last linkPeriod, oldest first
	// uncommitted is roughly the bytes that were sent of the windows that are not committed yet. It is NaN
	// from a change of the rate until the next commit.
	uncommitted float64

	trend, measured Trend
	measuredSince   time.Time
}

// meteredQueue is a queue at the time of the last sample.
type meteredQueue struct {
	through, safeTime record.Micros
	lakeBytes         int64 // see status.QueueReport.Bytes
	compression       compression
}

// linkTotals counts bytes from the start of a linkMeter up to a time.
type linkTotals struct {
	at       time.Time
	capacity float64 // what the link could carry
	needed   float64 // what has arrived for queues whose compression was known, as it will be in the lake
	plain    float64 // what has arrived for the other queues, uncompressed
}

// compression compares the size of committed windows in the lake with the size of their records. The size
// in the log would mislead, because the log compresses large pushes much better than small ones.
type compression struct{ lake, plain float64 }

// add halves the weight of the earlier windows.
func (c *compression) add(lake, plain float64) {
	c.lake = c.lake/2 + lake
	c.plain = c.plain/2 + plain
}

// ratio returns the bytes in the lake per uncompressed byte, or 0 if that is unknown.
func (c compression) ratio() float64 { return c.lake / max(c.plain, 1) }

// sample returns the link, or nil if no backlog waits for it. maxWindow is the age at which windows close.
// oldest is the result of lakeCheck.unmirrored, and is modified.
func (m *linkMeter) sample(
	now time.Time, sink *status.SinkReport, maxWindow time.Duration, oldest map[string]record.Micros,
	logOf func(queue string) segment.View,
) *Link {
	if sink.Link != nil {
		m.rate = sink.Link.BytesPerSecond
		m.saturatedAt = now
	}
	totals := linkTotals{at: now}
	if len(m.totals) > 0 {
		totals = m.totals[len(m.totals)-1]
	}
	carried := m.rate * now.Sub(totals.at).Seconds()
	totals.at = now
	totals.capacity += carried
	backlog, committed := m.measureQueues(sink.Queues, oldest, logOf, &totals)
	m.uncommitted = max(0, m.uncommitted+carried-committed)
	if committed > 0 && math.IsNaN(m.uncommitted) {
		m.uncommitted = 0
	} else if committed > 0 {
		m.uncommitted /= 2 // or bytes that were sent in vain would count as progress for ever
	}
	needed, rate := m.average(totals)
	if max(rate, m.rate) > changeFactor*min(rate, m.rate) {
		m.totals = nil
		m.uncommitted = math.NaN()
		m.trend = TrendUnknown
		needed, rate = m.average(totals)
	}
	m.updateTrend(now, needed, rate)
	if sink.Link == nil || backlog == 0 {
		return nil
	}
	link := &Link{BytesPerSecond: math.Round(rate), Trend: m.trend}
	if m.trend != TrendUnknown && !math.IsNaN(needed) {
		link.NeededBytesPerSecond = new(math.Round(needed))
	}
	// A sink that has caught up still has the records of an open window.
	left := backlog - m.uncommitted - needed*maxWindow.Seconds()
	rate = min(rate, m.rate) // the link may still be slowing down
	if m.trend == TrendGaining && needed < estimateShare*rate && left > 0 {
		link.ETASeconds = new(math.Ceil(left / (rate - needed)))
	}
	return link
}

// measureQueues adds the records that have arrived since the last call to totals. It returns the backlog of
// this node's queues, and what they have committed since the last call, in bytes of the lake. The backlog is
// NaN if its size is unknown: no committed window tells how it compresses, it has records of a deleted queue,
// or a queue has no owner yet.
func (m *linkMeter) measureQueues(
	reports []status.QueueReport, oldest map[string]record.Micros, logOf func(queue string) segment.View,
	totals *linkTotals,
) (backlog, committed float64) {
	queues := make(map[string]meteredQueue, len(m.queues))
	for _, report := range reports {
		if report.State == status.Held || report.Reason == status.ReasonFailed {
			delete(oldest, report.Name) // it does not wait for this link
			continue
		}
		safeTime, err := record.ParseISO(string(report.SafeTime))
		if err != nil || !report.OwnedHere {
			continue
		}
		log := logOf(report.Name)
		first, waits := oldest[report.Name]
		if waits && plainSize(log, first, first+1) > 0 { // otherwise the record is of a deleted queue
			delete(oldest, report.Name)
		}
		through, err := record.ParseISO(string(report.CompleteThrough))
		if err != nil { // for example, while the first window is redone
			if !waits {
				continue
			}
			through = first
		}
		last, known := m.queues[report.Name]
		q := meteredQueue{through: through, safeTime: safeTime, lakeBytes: report.Bytes, compression: last.compression}
		if !known {
			last = q
		}
		if lake := float64(q.lakeBytes - last.lakeBytes); lake > 0 {
			committed += lake
			m.addWindows(&q, lake, plainSize(log, last.through, through))
		}
		if arrived := plainSize(log, last.safeTime, safeTime); q.compression.ratio() > 0 {
			totals.needed += q.compression.ratio() * arrived
		} else {
			totals.plain += arrived
		}
		if _, plain, _ := log.SizeFrom(through); plain > 0 {
			backlog += cmp.Or(q.compression.ratio(), m.typical.ratio(), math.NaN()) * float64(plain)
		}
		queues[report.Name] = q
	}
	m.queues = queues
	if len(oldest) > 0 { // these queues could not be measured
		backlog = math.NaN()
	}
	return backlog, committed
}

func (m *linkMeter) addWindows(q *meteredQueue, lake, plain float64) {
	if plain == 0 { // retention has removed the records already
		return
	}
	q.compression.add(lake, plain)
	if lake >= minTypicalBytes {
		m.typical.add(lake, plain)
	}
}

// plainSize returns the uncompressed size of the appends in [from, before). It reads only their headers.
func plainSize(log segment.View, from, before record.Micros) (size float64) {
	for header, err := range log.Headers(from, before) {
		if err == nil { // the sink reports a log that cannot be read
			size += float64(header.PlainSize())
		}
	}
	return size
}

// average adds a sample, and returns the bytes per second that new records need and that the link carries.
// needed is NaN if it is unknown.
func (m *linkMeter) average(last linkTotals) (needed, rate float64) {
	m.totals = append(m.totals, last)
	for len(m.totals) > 2 && last.at.Sub(m.totals[0].at) > linkPeriod {
		m.totals = m.totals[1:]
	}
	first := m.totals[0]
	seconds := last.at.Sub(first.at).Seconds()
	if seconds <= 0 {
		return math.NaN(), m.rate
	}
	rate = (last.capacity - first.capacity) / seconds
	plain := (last.plain - first.plain) / seconds
	guess := math.NaN()
	if plain < trickleShare*rate {
		guess = 1
	}
	return (last.needed-first.needed)/seconds + cmp.Or(m.typical.ratio(), guess)*plain, rate
}

func (m *linkMeter) updateTrend(now time.Time, needed, rate float64) {
	measured := TrendFallingBehind
	switch {
	case math.IsNaN(needed):
		measured = TrendUnknown
	case needed < gainingShare*rate, needed < rate && m.trend == TrendGaining:
		measured = TrendGaining
	}
	if measured != m.measured {
		m.measured = measured
		m.measuredSince = now
	}
	if now.Sub(m.measuredSince) >= trendDelay {
		m.trend = measured
	}
}
