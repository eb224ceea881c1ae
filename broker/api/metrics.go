package api

import (
	"fmt"
	"math"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/stages/record"
)

// metric is one time series of the broker. Its value is computed from existing state at each
// scrape.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(raftnode.Status) float64 // returns NaN if the value is not known yet; the scrape then omits it
}

func newMetric(kind prometheus.ValueType, name, help string, value func(raftnode.Status) float64) metric {
	return metric{desc: prometheus.NewDesc(name, help, nil, nil), kind: kind, value: value}
}

// brokerMetrics returns the metrics of raft and the counters of the server.
func (s *server) brokerMetrics() collector {
	const counter, gauge = prometheus.CounterValue, prometheus.GaugeValue
	index := func(kind string, value func(raftnode.Status) uint64) metric {
		const help = "Index of the newest raft entry that this node has stored (kind log), " +
			"knows to be committed (committed), or has applied (applied)."
		return metric{
			desc:  prometheus.NewDesc("queen_raft_index", help, nil, prometheus.Labels{"kind": kind}),
			kind:  gauge,
			value: func(st raftnode.Status) float64 { return float64(value(st)) },
		}
	}

	disk := func(name, help string, value func(raftnode.DiskStatus) int64) metric {
		return newMetric(gauge, name, help, func(st raftnode.Status) float64 {
			if st.Disk == (raftnode.DiskStatus{}) {
				return math.NaN()
			}
			return float64(value(st.Disk))
		})
	}

	return collector{status: s.opts.Broker.Status, metrics: []metric{
		index("log", func(st raftnode.Status) uint64 { return st.LastLog }),
		index("committed", func(st raftnode.Status) uint64 { return st.Commit }),
		index("applied", func(st raftnode.Status) uint64 { return st.Applied }),
		newMetric(gauge, "queen_raft_inflight",
			"Writes, such as pushes and acks, that are waiting for raft to commit them.",
			func(st raftnode.Status) float64 { return float64(st.Pending) }),
		newMetric(gauge, "queen_raft_storage_full",
			"1 while pushes are rejected because the disk is nearly full, otherwise 0.",
			func(st raftnode.Status) float64 { return boolToFloat(st.DiskFull) }),
		newMetric(gauge, "queen_disk_damaged_files",
			"Files of the data directory that are damaged and not repaired yet.",
			func(st raftnode.Status) float64 { return float64(len(st.Damage)) }),
		disk("queen_disk_free_bytes", "Free bytes of the file system that holds the data directory.",
			func(d raftnode.DiskStatus) int64 { return d.Free }),
		disk("queen_disk_used_bytes",
			"Used bytes of the file system that holds the data directory, including the files of other programs.",
			func(d raftnode.DiskStatus) int64 { return d.Used }),
		disk("queen_disk_reserve_bytes", "Pushes are rejected while fewer bytes than this are free.",
			func(d raftnode.DiskStatus) int64 { return d.Reserve }),
		disk("queen_disk_growth_bytes_per_second",
			"How fast the used bytes grow, without the rise and fall that snapshots and retention cause. "+
				"0 unless the growth is steady.",
			func(d raftnode.DiskStatus) int64 { return d.GrowthPerSecond }),
		newMetric(gauge, "queen_raft_leader", "1 while this node is the leader of the cluster, otherwise 0.",
			func(st raftnode.Status) float64 { return boolToFloat(st.Role == "leader") }),
		newMetric(gauge, "queen_raft_safe_lag_seconds",
			"Replication lag: the age in seconds of the newest raft entry that this node has applied.",
			func(raftnode.Status) float64 { return s.safeLag() }),
		newMetric(gauge, "queen_raft_clock_ahead_seconds",
			"Seconds by which the timestamps in the log are ahead of this node's clock. Normally 0.",
			func(raftnode.Status) float64 { return s.clockAhead() }),
		newMetric(counter, "queen_http_requests_total",
			"HTTP requests that this node has received, including rejected requests.",
			func(raftnode.Status) float64 { return float64(s.requests.Load()) }),
		newMetric(counter, "queen_http_overloaded_total",
			"HTTP requests that this node rejected with 429 because it was overloaded.",
			func(raftnode.Status) float64 { return float64(s.overloaded.Load()) }),
		newMetric(counter, "queen_http_denied_total",
			"HTTP requests that were denied because of their token, access level, tenant, origin or host.",
			func(raftnode.Status) float64 { return float64(s.denied.Load()) }),
		newMetric(gauge, "queen_http_body_bytes",
			"Bytes of memory that are reserved for the bodies of requests in progress.",
			func(raftnode.Status) float64 { return float64(s.opts.Service.Stats().BodyBytes) }),
		newMetric(counter, "queen_messages_pushed_total",
			"Records that were pushed to this node and stored. Duplicates are not counted.",
			func(raftnode.Status) float64 { return float64(s.opts.Service.Stats().Pushed) }),
		newMetric(counter, "queen_messages_popped_total",
			"Messages that this node has delivered to consumers, including redeliveries.",
			func(raftnode.Status) float64 { return float64(s.delivered.Load()) }),
	}}
}

// newLatencyHistogram returns the histogram of request latency. Its labels are the method and the
// pattern of a route, so clients can neither add series nor put a name into a label.
func newLatencyHistogram() *prometheus.HistogramVec {
	return prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "queen_http_request_duration_seconds",
		Help: "Seconds that this node took to answer an authorized request. " +
			"The time that a pop or a fetch waits for new records is not counted.",
		Buckets: []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10},
	}, []string{"method", "route"})
}

// observeLatency records a request that has been answered. A long poll on an idle queue lasts as
// long as its client asks, which says nothing about the node, so the idle time is subtracted.
func (s *server) observeLatency(route *compiledRoute, r *Request, start time.Time) {
	route.latencyOnce.Do(func() { route.latency = s.latency.WithLabelValues(route.Method, route.Pattern) })
	latency := s.shared.Now().Sub(start)
	if r.Call != nil {
		latency -= r.Call.Idle()
	}
	route.latency.Observe(latency.Seconds())
}

// safeLag returns the age in seconds of this node's safeTime, the time up to which the node has
// applied the log. It returns NaN until the first entry is applied.
func (s *server) safeLag() float64 {
	safe := s.opts.Broker.State().Now()
	if safe == 0 {
		return math.NaN()
	}
	return record.MicrosOf(s.shared.Now()).Sub(safe).Seconds()
}

func (s *server) clockAhead() float64 {
	return max(0, s.opts.Broker.State().Now().Sub(record.MicrosOf(s.shared.Now())).Seconds())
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
func (s *server) handlePrometheus(w http.ResponseWriter, r *Request, _ []string) error {
	anonymous := s.opts.Security.isAnonymous(w, r.Request, service.AccessMetrics)
	text, err := LoadReserved(r, func() ([]byte, int, error) {
		text, err := s.scraper.scrape(anonymous)
		return text, cap(text), err
	})
	if err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
	w.Write(text)
	return nil
}

// handleMetrics serves GET /metrics: basic process statistics as JSON.
func (s *server) handleMetrics(w http.ResponseWriter, _ *Request, _ []string) error {
	uptime := s.shared.Now().Sub(s.started).Seconds()
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}

	return WriteJSON(w, http.StatusOK, protocol.MetricsResponse{
		Uptime:   protocol.Decimal(uptime),
		Requests: newCounter(s.requests.Load(), uptime),
		Messages: newCounter(s.opts.Service.Stats().Pushed, uptime),
		Memory:   protocol.MemoryUsage{RSS: residentBytes()},
		CPU:      protocol.CPUUsage{User: usage.Utime.Nano() / 1000, System: usage.Stime.Nano() / 1000},
		Engine:   "raft",
		Raft:     s.raftStatus(s.opts.Broker.Status()),
	})
}

func newCounter(total int64, seconds float64) protocol.Counter {
	c := protocol.Counter{Total: total}
	if seconds > 0 {
		c.Rate = protocol.Decimal(float64(total) / seconds)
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
