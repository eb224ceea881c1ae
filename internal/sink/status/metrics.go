package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"queen/stages/record"
)

// counters are the families without a queue label. When a sink is restarted after a panic, the new
// sink keeps these counters.
type counters struct {
	requests                   *prometheus.CounterVec
	precondition, givenBack    prometheus.Counter
	windowRecords, windowBytes prometheus.Histogram
}

func newCounters() *counters {
	f := lookupFamily("queen_s3_s3_requests_total")
	return &counters{
		requests:      prometheus.NewCounterVec(prometheus.CounterOpts{Name: f.Name, Help: f.Help}, f.Labels),
		precondition:  counter("queen_s3_commit_precondition_lost_total"),
		givenBack:     counter("queen_s3_queues_given_back_total"),
		windowRecords: histogram("queen_s3_window_records"),
		windowBytes:   histogram("queen_s3_window_bytes"),
	}
}

func newRegistry(r *Reporter) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	var labelled prometheus.Registerer = registry
	if tenant := r.opts.Config.Tenant; tenant != record.DefaultTenant {
		labelled = prometheus.WrapRegistererWith(prometheus.Labels{tenantLabel: tenant.String()}, registry)
	}

	c := r.counters
	labelled.MustRegister(c.windowRecords, c.windowBytes, c.requests, c.precondition, c.givenBack)
	labelled.MustRegister(newQueueMetrics(r))
	registry.MustRegister(&nodeGauges{
		opts:   r.opts,
		safe:   desc("queen_s3_safe_lag_seconds"),
		buffer: desc("queen_s3_buffer_bytes"),
	})
	return registry
}

// queueMetrics are the families with a queue label, and the health verdict. They are computed at
// each scrape, so a series takes no memory and does not outlive its queue.
type queueMetrics struct {
	reporter *Reporter
	descs    map[string]*prometheus.Desc // by name
}

var _ prometheus.Collector = (*queueMetrics)(nil)

func newQueueMetrics(r *Reporter) *queueMetrics {
	g := &queueMetrics{reporter: r, descs: map[string]*prometheus.Desc{}}
	for _, f := range Families() {
		g.descs[f.Name] = desc(f.Name)
	}
	return g
}

// Describe implements prometheus.Collector. It sends nothing, because Families lists the metrics.
func (g *queueMetrics) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (g *queueMetrics) Collect(ch chan<- prometheus.Metric) {
	gauge := func(name string, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(g.descs[name], prometheus.GaugeValue, value, labels...)
	}

	health := g.reporter.newHealthCheck()
	var mismatches mismatchLimit
	for queue := range g.reporter.opts.Queues {
		q := queue.snapshot()
		g.collectCounters(ch, q.Name, q.stats)
		for column, n := range mismatches.take(q.stats.mismatches) {
			ch <- prometheus.MustNewConstMetric(g.descs["queen_s3_column_mismatches_total"],
				prometheus.CounterValue, float64(n), q.Name, column)
		}

		healthy := health.add(q)
		if q.owned || !healthy {
			gauge("queen_s3_queue_healthy", oneIf(healthy), q.Name)
		}
		if health.isMissing(q) {
			gauge("queen_s3_queue_missing", 1, q.Name)
		}
		if q.owned && q.LagSeconds != nil {
			gauge("queen_s3_lag_seconds", *q.LagSeconds, q.Name)
		} else if !healthy && !q.State.exempt() { // export an estimate, so that an alert on the lag still fires
			gauge("queen_s3_lag_seconds", seconds(health.staleness(q)), q.Name)
		}

		if table := queue.tableReport(q); table != nil {
			gauge("queen_s3_iceberg_lag_seconds", table.LagSeconds, q.Name)
			gauge("queen_s3_iceberg_lag_windows", float64(table.LagWindows), q.Name)
			gauge("queen_s3_iceberg_failing", oneIf(table.LastError != ""), q.Name)
			gauge("queen_s3_iceberg_excluded_records", float64(table.ExcludedRecords), q.Name)
			gauge("queen_s3_iceberg_missing_windows", float64(table.MissingWindows), q.Name)
			gauge("queen_s3_iceberg_compactions", float64(table.Compactions), q.Name)
			gauge("queen_s3_iceberg_compaction_failing", oneIf(table.CompactionError != ""), q.Name)
		}

		if !q.hasGauges() {
			continue
		}
		gauge("queen_s3_discovery_partitions", float64(q.Partitions), q.Name)
		if q.K > 0 || q.checkpointK > 0 {
			gauge("queen_s3_checkpoint_age_windows", float64(q.K-min(q.K, q.checkpointK)), q.Name)
		}
	}

	gauge("queen_s3_healthy", oneIf(health.verdict.OK))
	if link := g.reporter.opts.Link(); link != nil {
		gauge("queen_s3_saturated_link_bytes_per_second", link.BytesPerSecond)
	}
	if glue := g.reporter.opts.Glue(); glue != nil {
		gauge("queen_s3_glue_lag_seconds", glue.LagSeconds)
		gauge("queen_s3_glue_failing", oneIf(glue.LastError != ""))
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func (q queueSnapshot) hasGauges() bool { return q.owned && q.State != Crashed }

// collectCounters sends the counters of a queue. A counter that is still 0 has no sample. The
// exception is the counter of lost records, because an alert on its increase needs to see the 0
// first.
func (g *queueMetrics) collectCounters(ch chan<- prometheus.Metric, queue string, stats queueStats) {
	count := func(name string, n int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(g.descs[name], prometheus.CounterValue, float64(n),
			append([]string{queue}, labels...)...)
	}

	if stats.windows > 0 {
		count("queen_s3_windows_committed_total", stats.windows)
		count("queen_s3_records_written_total", stats.records)
	}
	for _, b := range stats.bytes {
		count("queen_s3_bytes_written_total", b.n, b.format)
	}
	count("queen_s3_records_lost_total", stats.lost)
	if stats.fetches > 0 {
		count("queen_s3_fetch_calls_total", stats.fetches, "ok")
	}
	if stats.fetchErrors > 0 {
		count("queen_s3_fetch_calls_total", stats.fetchErrors, "error")
	}
}

// nodeGauges are the two gauges that describe the whole node and have no tenant label (see Merge).
type nodeGauges struct {
	opts         Options
	safe, buffer *prometheus.Desc
}

var _ prometheus.Collector = (*nodeGauges)(nil)

// Describe implements prometheus.Collector.
func (g *nodeGauges) Describe(ch chan<- *prometheus.Desc) {
	ch <- g.safe
	ch <- g.buffer
}

// Collect implements prometheus.Collector.
func (g *nodeGauges) Collect(ch chan<- prometheus.Metric) {
	var buffered int64
	running := false
	for queue := range g.opts.Queues {
		buffered += queue.source.Progress().Buffered
		running = running || queue.snapshot().hasGauges()
	}
	ch <- prometheus.MustNewConstMetric(g.buffer, prometheus.GaugeValue, float64(buffered))
	if running {
		lag := record.MicrosOf(g.opts.Now()).Sub(g.opts.SafeTime())
		ch <- prometheus.MustNewConstMetric(g.safe, prometheus.GaugeValue, seconds(lag))
	}
}
