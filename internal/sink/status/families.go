package status

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// family is the definition of one metric.
type family struct {
	name    string
	kind    dto.MetricType
	labels  []string // after the tenant's, in output order
	buckets []float64
	help    string
}

// tenantLabel is the first label of every series, except for the two of the node. The default
// tenant has no such label.
const tenantLabel = "tenant"

// families are the 15 metrics of contract S12 and those about health and Iceberg tables, in the
// order in which a scrape has them.
func families() []family {
	const (
		counter, gauge, histogram = dto.MetricType_COUNTER, dto.MetricType_GAUGE, dto.MetricType_HISTOGRAM
		mib                       = 1 << 20
	)
	queue := []string{"queue"}
	return []family{
		{"queen_s3_lag_seconds", gauge, queue, nil, "safeTime minus the stamp the lake is complete through, the SLO"},
		{"queen_s3_safe_lag_seconds", gauge, nil, nil, "wall clock minus safeTime"},
		{"queen_s3_windows_committed_total", counter, queue, nil, "windows committed"},
		{"queen_s3_records_written_total", counter, queue, nil, "records written in objects"},
		{"queen_s3_bytes_written_total", counter, []string{"queue", "format"}, nil, "object bytes after compression"},
		{"queen_s3_records_lost_total", counter, queue, nil, "records gone before being read"},
		{"queen_s3_window_records", histogram, nil, []float64{1, 10, 100, 1e3, 1e4, 1e5, 1e6, 1e7},
			"records of a window"},
		{"queen_s3_window_bytes", histogram, nil, []float64{
			mib, 4 * mib, 16 * mib, 64 * mib, 128 * mib, 256 * mib, 512 * mib, 1024 * mib,
		},
			"object bytes of a window"},
		{"queen_s3_buffer_bytes", gauge, nil, nil, "buffered weight over all queues"},
		{"queen_s3_fetch_calls_total", counter, []string{"queue", "result"}, nil, "fetch calls"},
		{"queen_s3_discovery_partitions", gauge, queue, nil, "partitions of the last full sweep, all pages"},
		{"queen_s3_s3_requests_total", counter, []string{"op", "code"}, nil, "S3 requests"},
		{"queen_s3_commit_precondition_lost_total", counter, nil, nil, "KV batches rolled back"},
		{"queen_s3_checkpoint_age_windows", gauge, queue, nil, "windows since the last checkpoint"},
		{"queen_s3_queues_given_back_total", counter, nil, nil, "queues handed to others"},
		{"queen_s3_healthy", gauge, nil, nil, "1 if the health verdict of the sink is ok"},
		{"queen_s3_queue_healthy", gauge, queue, nil, "0 if the queue is not being mirrored or lags too far"},
		{"queen_s3_queue_missing", gauge, queue, nil, "1 if the settings name the queue and it does not exist"},
		{"queen_s3_settings_applied", gauge, nil, nil, "0 if the latest settings of a tenant's sink are unusable"},
		{"queen_s3_iceberg_lag_seconds", gauge, queue, nil, "how long the Iceberg table has been behind the lake"},
		{"queen_s3_iceberg_lag_windows", gauge, queue, nil, "committed windows that are not in the Iceberg table yet"},
		{"queen_s3_iceberg_failing", gauge, queue, nil, "1 if the last attempt to publish the Iceberg table failed"},
		{"queen_s3_iceberg_excluded_records", gauge, queue, nil, "records that cannot be in the Iceberg table"},
		{"queen_s3_iceberg_missing_windows", gauge, queue, nil, "windows without a manifest, which the table lacks"},
	}
}

// lookupFamily returns a family by name. It panics on an unknown name, since all callers are in
// this package.
func lookupFamily(name string) family {
	for _, f := range families() {
		if f.name == name {
			return f
		}
	}
	panic("no metric " + name)
}

func desc(name string) *prometheus.Desc {
	f := lookupFamily(name)
	return prometheus.NewDesc(f.name, f.help, f.labels, nil)
}

func counter(name string) prometheus.Counter {
	f := lookupFamily(name)
	return prometheus.NewCounter(prometheus.CounterOpts{Name: f.name, Help: f.help})
}

func histogram(name string) prometheus.Histogram {
	f := lookupFamily(name)
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: f.name, Help: f.help, Buckets: f.buckets})
}

// Merge gathers the metrics of sinks in the order of the table: every family, and the labels of
// each series. The library alone would sort both by name and leave out families without series.
func Merge(sinks ...prometheus.Gatherer) ([]*dto.MetricFamily, error) {
	series := map[string][]*dto.Metric{}
	for _, sink := range sinks {
		gathered, err := sink.Gather()
		if err != nil {
			return nil, err
		}
		for _, g := range gathered {
			// The two gauges of the node have one series, however many sinks report them.
			switch name := g.GetName(); {
			case name == "queen_s3_safe_lag_seconds" && len(series[name]) > 0:
			case name == "queen_s3_buffer_bytes" && len(series[name]) > 0:
				*series[name][0].Gauge.Value += g.Metric[0].Gauge.GetValue()
			default:
				series[name] = append(series[name], g.Metric...)
			}
		}
	}
	var all []*dto.MetricFamily
	for _, f := range families() {
		position := func(p *dto.LabelPair) int { return slices.Index(f.labels, p.GetName()) } // -1 is the tenant's
		for _, m := range series[f.name] {
			m.Label = slices.SortedFunc(slices.Values(m.Label), func(a, b *dto.LabelPair) int {
				return position(a) - position(b)
			})
		}
		all = append(all, &dto.MetricFamily{Name: &f.name, Help: &f.help, Type: &f.kind, Metric: series[f.name]})
	}
	return all, nil
}

// TenantMetrics returns the metrics of a sink from the control plane. sink is nil if none could be
// started. applied says whether the latest settings are usable. If covered is false, they select a
// queue that sink does not mirror, which overrides its health verdict.
func TenantMetrics(tenant string, sink prometheus.Gatherer, applied, covered bool) prometheus.Gatherer {
	gauge := func(name string, value bool) *dto.MetricFamily {
		return &dto.MetricFamily{Name: &name, Metric: []*dto.Metric{{
			Label: []*dto.LabelPair{{Name: new(tenantLabel), Value: &tenant}},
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
