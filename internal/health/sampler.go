package health

import (
	"math"
	"sync"
	"time"

	"github.com/google/uuid"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/stages/record"
)

// The more queues there are, the less often samples are taken and the fewer are kept. That bounds
// CPU time and memory: with 10,000 queues, a sample is taken every 33 s and 9 are kept.
const (
	sampleInterval         = 3 * time.Second
	sampleIntervalPerQueue = 3 * time.Millisecond
	// sampleIntervalPerVisit is added for each group and partition that the consumerChecker has
	// visited. A stuck group with 500,000 partitions adds 5 s.
	sampleIntervalPerVisit = 10 * time.Microsecond
	maxSamples             = 200 // per queue
	maxSamplesTotal        = 100_000
	rateSamples            = 3 // samples that are averaged for a current rate
	// backfillSlack is how much a queue's lake lag may exceed the normal delay of a window before
	// the queue counts as behind.
	backfillSlack = 10 * time.Second
)

// QueueKey names a queue. An empty name stands for all queues of the tenant.
type QueueKey struct {
	Tenant uuid.UUID
	Queue  string
}

type sample struct {
	unixMilli        int64
	pushed, consumed float32 // per second, since the previous sample
	lag              float32 // lake lag in seconds; NaN unless this node owns the queue
}

// timeline has the samples of one queue.
type timeline struct {
	samples          []sample // oldest first
	pushed, consumed int64    // counters at the last sample

	backfill *Backfill // nil unless the queue is behind; replaced, never modified
	peakAt   time.Time // when the queue's backlog was largest
}

// observation is what one round of sampling finds for a queue.
type observation struct {
	pushed, consumed int64
	lag              float32
	backlog          int64 // bytes; 0 unless the queue is behind
}

// sampler keeps the recent history of this node, in memory.
type sampler struct {
	state *state.State
	sinks Sinks

	mu        sync.Mutex
	timelines map[QueueKey]*timeline
	sampledAt time.Time
}

// sample takes a sample of every queue, and returns the delay until the next sample.
func (s *sampler) sample(now time.Time, kafkaConsumed map[record.QueueID]int64) time.Duration {
	observations := s.observe(kafkaConsumed)
	s.record(now, observations)
	return sampleInterval + time.Duration(len(observations))*sampleIntervalPerQueue
}

func (s *sampler) observe(kafkaConsumed map[record.QueueID]int64) map[QueueKey]observation {
	observations := map[QueueKey]observation{}
	_ = s.state.Read(func(rd *state.Reader) error { // a state that has failed has no queues
		for _, id := range rd.QueueIDs() {
			if queue, _ := rd.QueueByID(id); !rd.IsHidden(id) {
				observations[QueueKey{Tenant: queue.Tenant, Queue: queue.Name}] = observation{
					pushed:   rd.Pushed(id),
					consumed: rd.Consumers(id).Consumed() + kafkaConsumed[id],
					lag:      float32(math.NaN()),
				}
			}
		}
		return nil
	})

	for _, sink := range s.sinks.Status("").Sinks {
		tenant, _ := uuid.Parse(sink.Tenant)
		cfg, _ := s.sinks.Bucket(sink.Tenant)
		for _, q := range sink.Queues {
			key := QueueKey{Tenant: tenant, Queue: q.Name}
			if o, exists := observations[key]; exists && q.LagSeconds != nil && cfg != nil {
				o.lag = float32(*q.LagSeconds)
				o.backlog = s.backlog(key, q, cfg)
				observations[key] = o
			}
		}
	}
	return observations
}

// backlog returns how many bytes of a queue are not mirrored yet. It returns 0 if the lake lag and
// the number of bytes are both normal for a window that is still filling.
func (s *sampler) backlog(key QueueKey, q status.QueueReport, cfg *config.Sink) int64 {
	through, err := record.ParseISO(string(q.CompleteThrough))
	if err != nil || q.LagSeconds == nil {
		return 0
	}
	log, maxWindow := s.log(key)
	size, plain, _ := log.SizeFrom(through) // the sink reports a log that cannot be read
	normalLag := max(maxWindow, cfg.MaxWindow) + cfg.SafeGuard + cfg.DiscoveryInterval + backfillSlack
	if *q.LagSeconds <= normalLag.Seconds() && plain <= 2*cfg.TargetBytes {
		return 0
	}
	return size
}

// log returns the log of a queue, and its option sinkMaxWindowMs. Both are zero if there is no such queue.
func (s *sampler) log(key QueueKey) (log segment.View, maxWindow time.Duration) {
	_ = s.state.Read(func(rd *state.Reader) error {
		if queue, ok := rd.Queue(key.Tenant, key.Queue); ok {
			log = rd.Segments(queue.ID)
			maxWindow = queue.SinkOptions().MaxWindow()
		}
		return nil
	})
	return log, maxWindow
}

// record adds the observations to the timelines, and forgets the queues that were not observed.
func (s *sampler) record(now time.Time, observations map[QueueKey]observation) {
	s.mu.Lock()
	defer s.mu.Unlock()

	first := s.timelines == nil
	elapsed := max(now.Sub(s.sampledAt), time.Millisecond).Seconds()
	keep := max(rateSamples, min(maxSamples, maxSamplesTotal/(len(observations)+1)))
	timelines := make(map[QueueKey]*timeline, len(s.timelines))

	add := func(key QueueKey, next sample) *timeline {
		t := s.timelines[key]
		if t == nil {
			t = &timeline{}
		}
		if extra := len(t.samples) + 1 - keep; extra > 0 {
			t.samples = t.samples[extra:]
		}
		t.samples = append(t.samples, next)
		timelines[key] = t
		return t
	}

	totals := map[uuid.UUID]sample{}
	for key, o := range observations {
		next := sample{unixMilli: now.UnixMilli(), lag: o.lag}
		// The first sample has no rates, because its counters include the replay of the log.
		if !first {
			var previous timeline
			if t := s.timelines[key]; t != nil {
				previous = *t
			}
			next.pushed = float32(float64(max(0, o.pushed-previous.pushed)) / elapsed)
			next.consumed = float32(float64(max(0, o.consumed-previous.consumed)) / elapsed)
		}

		t := add(key, next)
		t.pushed = o.pushed
		t.consumed = o.consumed
		t.updateBackfill(now, o.backlog)

		if total, ok := totals[key.Tenant]; ok {
			next.pushed += total.pushed
			next.consumed += total.consumed
			if isNaN(next.lag) || total.lag > next.lag {
				next.lag = total.lag
			}
		}
		totals[key.Tenant] = next
	}

	for tenant, total := range totals {
		add(QueueKey{Tenant: tenant}, total)
	}

	s.timelines = timelines
	s.sampledAt = now
}

func (t *timeline) updateBackfill(now time.Time, backlog int64) {
	switch {
	case backlog == 0:
		t.backfill = nil
	case t.backfill == nil || backlog >= t.backfill.TotalBytes:
		t.backfill = newBackfill(backlog, backlog, 0)
		t.peakAt = now
	default:
		total := t.backfill.TotalBytes
		t.backfill = newBackfill(total, backlog, float64(total-backlog)/max(now.Sub(t.peakAt), time.Second).Seconds())
	}
}

func newBackfill(total, remaining int64, bytesPerSecond float64) *Backfill {
	b := &Backfill{TotalBytes: total, RemainingBytes: remaining, BytesPerSecond: math.Round(bytesPerSecond)}
	if b.BytesPerSecond > 0 {
		b.ETASeconds = new(math.Ceil(float64(remaining) / b.BytesPerSecond))
	}
	return b
}

// rates returns the current messages per second.
func (s *sampler) rates(key QueueKey) (pushed, consumed float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.timelines[key]
	if t == nil {
		return 0, 0
	}
	recent := t.samples[max(0, len(t.samples)-rateSamples):]
	for _, sample := range recent {
		pushed += float64(sample.pushed)
		consumed += float64(sample.consumed)
	}
	average := func(sum float64) float64 { return math.Round(sum/float64(len(recent))*100) / 100 }
	return average(pushed), average(consumed)
}

// backfill returns the progress of a queue that this node owns, or nil if it is not behind.
func (s *sampler) backfill(key QueueKey) *Backfill {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.timelines[key]; t != nil {
		return t.backfill
	}
	return nil
}

// series returns a queue's samples as a time series. value selects the field of each sample.
func (s *sampler) series(key QueueKey, node int, value func(sample) float32) Series {
	s.mu.Lock()
	defer s.mu.Unlock()

	out := Series{Node: node, Times: []float64{}, Values: []*float32{}}
	if t := s.timelines[key]; t != nil {
		for _, sample := range t.samples {
			v := new(value(sample))
			if isNaN(*v) {
				v = nil
			}
			out.Times = append(out.Times, float64(sample.unixMilli)/1000)
			out.Values = append(out.Values, v)
		}
	}
	return out
}

func isNaN(f float32) bool { return math.IsNaN(float64(f)) }
