package status

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/stages/record"
)

// Family is the definition of one metric.
type Family struct {
	Name    string
	Type    dto.MetricType
	Labels  []string // without tenantLabel
	Buckets []float64
	Help    string
}

// tenantLabel is on every series of a tenant's sink, except for the two gauges of the node (see
// Merge). The default tenant has no such label.
const tenantLabel = "tenant"

// Families returns the definitions of all metrics of a sink. A scrape has only the families that
// have a series.
func Families() []Family {
	const (
		counter, gauge, histogram = dto.MetricType_COUNTER, dto.MetricType_GAUGE, dto.MetricType_HISTOGRAM
		mib                       = 1 << 20
	)
	queue := []string{"queue"}

	return []Family{
		{
			Name: "queen_s3_lag_seconds", Type: gauge, Labels: queue,
			Help: "Seconds by which the lake trails the log.",
		},
		{
			Name: "queen_s3_safe_lag_seconds", Type: gauge,
			Help: "Seconds by which the log that the sink can read on this node trails the clock. Add it to " +
				"queen_s3_lag_seconds to get the age of the lake.",
		},
		{
			Name: "queen_s3_windows_committed_total", Type: counter, Labels: queue,
			Help: "Windows that this node has written to the lake and committed.",
		},
		{
			Name: "queen_s3_records_written_total", Type: counter, Labels: queue,
			Help: "Records in the windows that this node has committed.",
		},
		{
			Name: "queen_s3_bytes_written_total", Type: counter, Labels: []string{"queue", "format"},
			Help: "Bytes of the data objects that this node has committed, after compression.",
		},
		{
			Name: "queen_s3_records_lost_total", Type: counter, Labels: queue,
			Help: "Records that were removed from the log before the sink read them, and so are missing from the " +
				"lake.",
		},
		{
			Name: "queen_s3_column_mismatches_total", Type: counter, Labels: []string{"queue", "column"},
			Help: "Values that are NULL in a typed column because it does not accept them, in the windows " +
				"that this node has committed. The payload still has them.",
		},
		{
			Name: "queen_s3_window_records", Type: histogram,
			Buckets: []float64{1, 10, 100, 1e3, 1e4, 1e5, 1e6, 1e7},
			Help:    "Records per committed window.",
		},
		{
			Name: "queen_s3_window_bytes", Type: histogram,
			Buckets: []float64{mib, 4 * mib, 16 * mib, 64 * mib, 128 * mib, 256 * mib, 512 * mib, 1024 * mib},
			Help:    "Bytes of data objects per committed window, after compression.",
		},
		{
			Name: "queen_s3_buffer_bytes", Type: gauge,
			Help: "Approximate bytes of the records in the open windows of this node, over all queues and " +
				"tenants. The records stay in the log, so this is not memory in use.",
		},
		{
			Name: "queen_s3_fetch_calls_total", Type: counter, Labels: []string{"queue", "result"},
			Help: "Reads of the log by the sink. The result is ok or error.",
		},
		{
			Name: "queen_s3_discovery_partitions", Type: gauge, Labels: queue,
			Help: "Partitions that the sink found when it last listed the whole queue. Only the node that mirrors " +
				"the queue reports this.",
		},
		{
			Name: "queen_s3_s3_requests_total", Type: counter, Labels: []string{"op", "code"},
			Help: "Requests that the sink and the history have sent to S3, by operation and HTTP status code.",
		},
		{
			Name: "queen_s3_saturated_link_bytes_per_second", Type: gauge,
			Help: "Bytes per second that the link to the bucket carries. The series exists only while that link " +
				"limits the uploads.",
		},
		{
			Name: "queen_s3_commit_precondition_lost_total", Type: counter,
			Help: "Writes of an intent or a commit pointer that the broker rejected because this node had " +
				"lost the sink lease of the queue.",
		},
		{
			Name: "queen_s3_checkpoint_age_windows", Type: gauge, Labels: queue,
			Help: "Windows that were committed since the sink last wrote a checkpoint object.",
		},
		{
			Name: "queen_s3_queues_given_back_total", Type: counter,
			Help: "Times that this node gave up the sink lease of a queue, to spread the queues evenly over the " +
				"nodes.",
		},
		{
			Name: "queen_s3_healthy", Type: gauge,
			Help: "1 if the sink is healthy, otherwise 0. GET /status gives the reason.",
		},
		{
			Name: "queen_s3_queue_healthy", Type: gauge, Labels: queue,
			Help: "0 if the queue is not being mirrored or its lake lag is too high, otherwise 1.",
		},
		{
			Name: "queen_s3_queue_missing", Type: gauge, Labels: queue,
			Help: "1 if the sink's settings name a queue that does not exist.",
		},
		{
			Name: "queen_s3_settings_applied", Type: gauge,
			Help: "0 if the latest sink settings of a tenant could not be applied, otherwise 1.",
		},
		{
			Name: "queen_s3_iceberg_lag_seconds", Type: gauge, Labels: queue,
			Help: "Table lag: seconds for which the Iceberg table has been behind the lake.",
		},
		{
			Name: "queen_s3_iceberg_lag_windows", Type: gauge, Labels: queue,
			Help: "Table lag: committed windows that are not in the Iceberg table yet.",
		},
		{
			Name: "queen_s3_iceberg_failing", Type: gauge, Labels: queue,
			Help: "1 if the last attempt to update the Iceberg table failed, otherwise 0.",
		},
		{
			Name: "queen_s3_iceberg_excluded_records", Type: gauge, Labels: queue,
			Help: "Records that are in the lake but cannot be added to the Iceberg table, for example because " +
				"they were written as JSONL.",
		},
		{
			Name: "queen_s3_iceberg_missing_windows", Type: gauge, Labels: queue,
			Help: "Windows that the Iceberg table lacks because their manifests are missing from the bucket.",
		},
		{
			Name: "queen_s3_iceberg_compactions", Type: gauge, Labels: queue,
			Help: "Compacted files that were added to the Iceberg table.",
		},
		{
			Name: "queen_s3_iceberg_compaction_failing", Type: gauge, Labels: queue,
			Help: "1 if the last attempt to compact the Iceberg table failed, otherwise 0.",
		},
		{
			Name: "queen_s3_glue_lag_seconds", Type: gauge,
			Help: "Seconds for which AWS Glue has been behind an Iceberg table, for the slowest table of this node.",
		},
		{
			Name: "queen_s3_glue_failing", Type: gauge,
			Help: "1 if the last attempt to update one of this node's tables in AWS Glue failed, otherwise 0.",
		},
	}
}

// lookupFamily returns a family by name. It panics on an unknown name, since all callers are in
// this package.
func lookupFamily(name string) Family {
	for _, f := range Families() {
		if f.Name == name {
			return f
		}
	}
	panic("no metric " + name)
}

func desc(name string) *prometheus.Desc {
	f := lookupFamily(name)
	return prometheus.NewDesc(f.Name, f.Help, f.Labels, nil)
}

func counter(name string) prometheus.Counter {
	f := lookupFamily(name)
	return prometheus.NewCounter(prometheus.CounterOpts{Name: f.Name, Help: f.Help})
}

func histogram(name string) prometheus.Histogram {
	f := lookupFamily(name)
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: f.Name, Help: f.Help, Buckets: f.Buckets})
}

// Merge gathers the metrics of all sinks of a node. If a sink fails, Merge returns the metrics of
// the other sinks together with the error.
//
// Two gauges describe the whole node and have no tenant label, but every sink reports them. Merge
// turns each gauge into a single series. It adds up the buffered bytes, and takes the safe lag from
// the first sink, because all sinks report the same value.
func Merge(sinks ...prometheus.Gatherer) ([]*dto.MetricFamily, error) {
	if len(sinks) == 1 {
		return sinks[0].Gather()
	}

	const buffer, safeLag = "queen_s3_buffer_bytes", "queen_s3_safe_lag_seconds"
	first := map[string]*dto.Gauge{}
	mergeIntoFirst := func(f *dto.MetricFamily) (merged bool) {
		name := f.GetName()
		if name != buffer && name != safeLag {
			return false
		}
		if first[name] == nil {
			first[name] = f.Metric[0].Gauge
			return false
		}
		if name == buffer {
			*first[name].Value += f.Metric[0].Gauge.GetValue()
		}
		return true
	}

	var all prometheus.Gatherers
	for _, sink := range sinks {
		all = append(all, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			families, err := sink.Gather()
			return slices.DeleteFunc(families, mergeIntoFirst), err
		}))
	}
	return all.Gather()
}

// TenantMetrics returns the metrics of a tenant's sink, whose settings come from the control plane.
// sink is nil if no sink could be started. applied says whether the latest settings are usable.
// covered is false if the latest settings select a queue that the running sink does not mirror. In
// that case, the sink is reported as unhealthy.
func TenantMetrics(tenant record.TenantID, sink prometheus.Gatherer, applied, covered bool) prometheus.Gatherer {
	gauge := func(name string, value bool) *dto.MetricFamily {
		f := lookupFamily(name)
		return &dto.MetricFamily{Name: &f.Name, Help: &f.Help, Type: &f.Type, Metric: []*dto.Metric{{
			Label: []*dto.LabelPair{{Name: new(tenantLabel), Value: new(tenant.String())}},
			Gauge: &dto.Gauge{Value: new(oneIf(value))},
		}}}
	}

	return prometheus.GathererFunc(func() (all []*dto.MetricFamily, err error) {
		if sink != nil {
			all, err = sink.Gather()
		}
		if sink == nil || !covered {
			all = slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return f.GetName() == "queen_s3_healthy" })
			all = append(all, gauge("queen_s3_healthy", false))
		}
		return append(all, gauge("queen_s3_settings_applied", applied)), err
	})
}
