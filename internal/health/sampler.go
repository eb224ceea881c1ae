package health

import (
	"math"
	"sync"
	"time"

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
	Tenant record.TenantID
	Queue  string
}

type sample struct {
	unixMilli        int64
	pushed, consumed float32 // per second, since the previous sample
	lag              float32 // lake lag in seconds; NaN unless this node owns the queue
	mirrorRate       float32 // MB of payload per second; 0 unless this node owns the queue
	concurrency      float32 // the sink's fetch concurrency on this node; 0 without a sink
}

// timeline has the samples of one queue.
type timeline struct {
	samples                    []sample // oldest first
	pushed, consumed, mirrored int64    // counters at the last sample
	backfill                   backfill
}

// observation is what one round of sampling finds for a queue.
type observation struct {
	pushed, consumed             int64
	mirrored                     int64 // bytes of payload
	lag, mirrorRate, concurrency float32
	backlog                      backlog // zero unless the queue is behind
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

	for _, sink := range s.sinks.Status(record.NoTenant).Sinks {
		cfg, _ := s.sinks.Bucket(sink.Tenant)
		for _, q := range sink.Queues {
			key := QueueKey{Tenant: sink.Tenant, Queue: q.Name}
			o, exists := observations[key]
			if !exists {
				continue
			}

			o.mirrored = q.PayloadBytes
			o.mirrorRate = float32(q.PayloadMBPerSecond)
			o.concurrency = float32(sink.FetchConcurrency)
			if q.LagSeconds != nil && cfg != nil {
				o.lag = float32(*q.LagSeconds)
				o.backlog = s.weigh(key, s.backlog(key, q, cfg))
			}
			observations[key] = o
		}
	}
	return observations
}

// weigh describes the last bytes of a queue's log. During an outage, thousands of backlogs may grow with every
// sample. So it reads the index again only if a backlog has shrunk, or has grown by an eighth.
func (s *sampler) weigh(key QueueKey, stored int64) backlog {
	if stored == 0 {
		return backlog{}
	}
	if b := s.backfill(key).backlog; b.stored <= stored && stored <= b.sampled+b.sampled/8 {
		scale := float64(stored) / float64(b.stored)
		return backlog{stored: stored, weight: b.weight * scale, records: b.records * scale, sampled: b.sampled}
	}

	b := backlog{stored: stored, weight: float64(stored), sampled: stored}
	log, _ := s.log(key)
	if weight, records, err := log.EstimateLast(stored); err == nil { // the sink reports an unreadable log
		b.weight = weight
		b.records = records
	}
	return b
}

// backlog returns how many bytes of a queue's log are not mirrored yet. It returns 0 if the lake lag and
// the number of bytes are both normal for a window that is still filling.
func (s *sampler) backlog(key QueueKey, q status.QueueReport, cfg *config.Sink) int64 {
	through, err := record.ParseISO(string(q.CompleteThrough))
	if err != nil || q.LagSeconds == nil {
		return 0
	}
	log, maxWindow := s.log(key)
	size, plain, _ := log.SizeFrom(through) // the sink reports a log that cannot be read
	// The lake lag counts from the last poll before the oldest record, which may be one interval earlier.
	normalLag := cfg.NormalLag(max(maxWindow, cfg.MaxWindow)) + cfg.DiscoveryInterval + backfillSlack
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

	totals := map[record.TenantID]sample{}
	for key, o := range observations {
		next := sample{unixMilli: now.UnixMilli(), lag: o.lag, mirrorRate: o.mirrorRate, concurrency: o.concurrency}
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
		t.backfill.update(now, o.backlog, min(t.mirrored, o.mirrored))
		t.mirrored = o.mirrored

		if total, ok := totals[key.Tenant]; ok {
			next.pushed += total.pushed
			next.consumed += total.consumed
			next.mirrorRate += total.mirrorRate
			next.concurrency = max(next.concurrency, total.concurrency)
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

// backfill returns the state of the backfill of a queue that this node owns.
func (s *sampler) backfill(key QueueKey) backfill {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.timelines[key]; t != nil {
		return t.backfill
	}
	return backfill{}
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
