package api

import (
	"fmt"
	"math"
	"net/http"
	"os"
	"syscall"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/raftnode"
	"queen/internal/exposition"
	"queen/stages/record"
)

// metric is one time series of the broker. Its value is computed from existing state at each
// scrape.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(raftnode.Status) float64 // NaN: not known yet, there is no sample
}

func newMetric(kind prometheus.ValueType, name, help string, value func(raftnode.Status) float64) metric {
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
	return collector{status: s.opts.Broker.Status, metrics: []metric{
		index("log", func(st raftnode.Status) uint64 { return st.LastLog }),
		index("committed", func(st raftnode.Status) uint64 { return st.Commit }),
		index("applied", func(st raftnode.Status) uint64 { return st.Applied }),
		newMetric(prometheus.GaugeValue, "queen_raft_inflight", "Commands that wait for raft or are in flight.",
			func(st raftnode.Status) float64 { return float64(st.Pending) }),
		newMetric(prometheus.GaugeValue, "queen_raft_storage_full",
			"1 while pushes are rejected because the disk is nearly full.",
			func(st raftnode.Status) float64 { return boolToFloat(st.DiskFull) }),
	}}
}

// lastMetrics returns the metrics that a scrape ends with, after those of the sink.
func (s *server) lastMetrics() collector {
	return collector{status: s.opts.Broker.Status, metrics: []metric{
		newMetric(prometheus.CounterValue, "queen_http_requests_total",
			"HTTP requests that this node has received, of every kind.",
			func(raftnode.Status) float64 { return float64(s.requests.Load()) }),
		newMetric(prometheus.CounterValue, "queen_http_overloaded_total", "HTTP requests that were rejected with 429.",
			func(raftnode.Status) float64 { return float64(s.overloaded.Load()) }),
		newMetric(prometheus.CounterValue, "queen_http_denied_total",
			"HTTP requests that were denied for their token, access level, tenant, origin or host.",
			func(raftnode.Status) float64 { return float64(s.denied.Load()) }),
		newMetric(prometheus.GaugeValue, "queen_http_body_bytes", "Bytes of the budget for request bodies in use.",
			func(raftnode.Status) float64 { return float64(s.bodies.usedBytes()) }),
		newMetric(prometheus.CounterValue, "queen_messages_pushed_total",
			"Messages stored by pushes to this node, without duplicates.",
			func(raftnode.Status) float64 { return float64(s.messages.Load()) }),
		newMetric(prometheus.CounterValue, "queen_messages_popped_total",
			"Messages that this node has delivered to consumers, including redeliveries.",
			func(raftnode.Status) float64 { return float64(s.delivered.Load()) }),
		newMetric(prometheus.GaugeValue, "queen_raft_leader", "1 while this node leads the cluster.",
			func(st raftnode.Status) float64 { return boolToFloat(st.Role == "leader") }),
		newMetric(prometheus.GaugeValue, "queen_raft_safe_lag_seconds",
			"Wall clock minus the safe time of this node, up to which it has applied the log.",
			func(raftnode.Status) float64 { return s.safeLag() }),
		newMetric(prometheus.GaugeValue, "queen_raft_clock_ahead_seconds",
			"Seconds by which the log clock is ahead of this node's wall clock, or 0.",
			func(raftnode.Status) float64 { return s.clockAhead() }),
	}}
}

// safeLag returns how old the safe time of this node is, in seconds. Before the first entry is
// applied there is none.
func (s *server) safeLag() float64 {
	safe := s.opts.Broker.State().Now()
	if safe == 0 {
		return math.NaN()
	}
	return record.MicrosOf(s.opts.Now()).Sub(safe).Seconds()
}

func (s *server) clockAhead() float64 {
	return max(0, s.opts.Broker.State().Now().Sub(record.MicrosOf(s.opts.Now())).Seconds())
}

func boolToFloat(b bool) float64 {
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

// handlePrometheus serves GET /metrics/prometheus. It always uses text format 0.0.4, whatever the
// scraper prefers.
func (s *server) handlePrometheus(w http.ResponseWriter, r *http.Request, _ []string) error {
	anonymous := s.opts.Security.isAnonymous(w, r)
	text, err := loadReserved(s, r, func() ([]byte, int, error) {
		text, err := s.scraper.scrape(anonymous)
		return text, cap(text), err
	})
	if err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	w.Header().Set("Content-Type", exposition.ContentType)
	w.Write(text)
	return nil
}

// handleMetrics serves GET /metrics: basic process statistics as JSON.
func (s *server) handleMetrics(w http.ResponseWriter, _ *http.Request, _ []string) error {
	uptime := s.opts.Now().Sub(s.started).Seconds()
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	return writeJSON(w, http.StatusOK, MetricsResponse{
		Uptime:   Decimal(uptime),
		Requests: newCounter(s.requests.Load(), uptime),
		Messages: newCounter(s.messages.Load(), uptime),
		Memory:   MemoryUsage{RSS: residentBytes()},
		CPU:      CPUUsage{User: usage.Utime.Nano() / 1000, System: usage.Stime.Nano() / 1000},
		Engine:   "raft",
		Raft:     s.raftStatus(s.opts.Broker.Status()),
	})
}

func newCounter(total int64, seconds float64) Counter {
	c := Counter{Total: total}
	if seconds > 0 {
		c.Rate = Decimal(float64(total) / seconds)
	}
	return c
}

// residentBytes returns the resident memory of this process in bytes, or 0 if the system does not
// report it.
func residentBytes() int64 {
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	var size, pages int64
	if _, err := fmt.Sscan(string(text), &size, &pages); err != nil {
		return 0
	}
	return pages * int64(os.Getpagesize())
}
