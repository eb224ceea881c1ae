package api

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/raftnode"
	"queen/internal/exposition"
	"queen/internal/record"
)

// metric is one series of the broker. Its value is read at each scrape, so that nothing is counted
// for it alone.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(raftnode.Status) float64 // NaN: not known yet, there is no sample
}

func series(kind prometheus.ValueType, name, help string, value func(raftnode.Status) float64) metric {
	return metric{desc: prometheus.NewDesc(name, help, nil, nil), kind: kind, value: value}
}

// firstMetrics returns the metrics that a scrape begins with.
func (s *server) firstMetrics() collector {
	index := func(kind string, value func(raftnode.Status) uint64) metric {
		const help = "Index of the newest raft entry in the log, committed, and applied."
		return metric{
			desc:  prometheus.NewDesc("queen_raft_index", help, nil, prometheus.Labels{"kind": kind}),
			kind:  prometheus.GaugeValue,
			value: func(st raftnode.Status) float64 { return float64(value(st)) },
		}
	}
	return collector{status: s.o.Broker.Status, metrics: []metric{
		index("log", func(st raftnode.Status) uint64 { return st.LastLog }),
		index("committed", func(st raftnode.Status) uint64 { return st.Commit }),
		index("applied", func(st raftnode.Status) uint64 { return st.Applied }),
		series(prometheus.GaugeValue, "queen_raft_inflight", "Commands that wait for raft or are in flight.",
			func(st raftnode.Status) float64 { return float64(st.Waiting) }),
		series(prometheus.GaugeValue, "queen_raft_storage_full",
			"1 while pushes are refused because the disk is nearly full.",
			func(st raftnode.Status) float64 { return truth(st.Full) }),
	}}
}

// lastMetrics returns the metrics that a scrape ends with, after those of the sink.
func (s *server) lastMetrics() collector {
	return collector{status: s.o.Broker.Status, metrics: []metric{
		series(prometheus.CounterValue, "queen_http_requests_total",
			"HTTP requests that this node has received, of every kind.",
			func(raftnode.Status) float64 { return float64(s.requests.Load()) }),
		series(prometheus.CounterValue, "queen_messages_pushed_total",
			"Messages stored by pushes to this node, without duplicates.",
			func(raftnode.Status) float64 { return float64(s.messages.Load()) }),
		series(prometheus.GaugeValue, "queen_raft_leader", "1 while this node leads the cluster.",
			func(st raftnode.Status) float64 { return truth(st.Role == "leader") }),
		series(prometheus.GaugeValue, "queen_raft_safe_lag_seconds",
			"Wall clock minus the safe time of this node, up to which it has applied the log.",
			func(raftnode.Status) float64 { return s.safeLag() }),
	}}
}

// safeLag returns how old the safe time of this node is, in seconds. Before the first entry is
// applied there is none.
func (s *server) safeLag() float64 {
	safe := s.o.Broker.State().Now()
	if safe == 0 {
		return math.NaN()
	}
	return record.MicrosOf(s.o.Now()).Sub(safe).Seconds()
}

func truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// collector reads the status once for all its metrics.
type collector struct {
	status  func() raftnode.Status
	metrics []metric
}

var _ prometheus.Collector = collector{}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range c.metrics {
		ch <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	st := c.status()
	for _, m := range c.metrics {
		if v := m.value(st); !math.IsNaN(v) {
			ch <- prometheus.MustNewConstMetric(m.desc, m.kind, v)
		}
	}
}

// gatherers returns what a scrape consists of, in its order: the registries from the options are in
// the middle.
func (s *server) gatherers() ([]prometheus.Gatherer, error) {
	first := prometheus.NewRegistry()
	last := prometheus.NewRegistry()
	if err := errors.Join(first.Register(s.firstMetrics()), last.Register(s.lastMetrics())); err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	return slices.Concat([]prometheus.Gatherer{first}, s.o.Gatherers, []prometheus.Gatherer{last}), nil
}

// prometheus is GET /metrics/prometheus. It always uses text format 0.0.4, whatever the scraper
// prefers.
func (s *server) prometheus(w http.ResponseWriter, _ *http.Request, _ []string) error {
	var text bytes.Buffer
	if err := exposition.Write(&text, s.metrics); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	w.Header().Set("Content-Type", exposition.ContentType)
	w.Write(text.Bytes())
	return nil
}
