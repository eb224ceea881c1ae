package health

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/broker/command"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Gather implements prometheus.Gatherer, with the metrics of the sinks that are registered or have
// losses. Every node has these metrics, whether or not it runs a sink. They have no series per
// queue, because the status names the queues. Ages are measured on the log clock, so a node that is
// cut off repeats its last values. The leader adds the problems of the status.
func (mon *Monitor) Gather() ([]*dto.MetricFamily, error) {
	select {
	case <-mon.opts.Broker.Ready():
	default:
		return nil, nil
	}

	check := mon.lakes.check()
	registry := prometheus.NewRegistry()
	gauge := func(name, help string) *prometheus.GaugeVec {
		vec := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, []string{"sink", "tenant"})
		registry.MustRegister(vec)
		return vec
	}

	lag := gauge("queen_sink_lag_seconds",
		"Age in seconds of the oldest record that a registered sink has not mirrored, or 0.")
	allowed := gauge("queen_sink_allowed_lag_seconds",
		"Age in seconds at which a record has to be in the lake of a registered sink.")
	overdue := gauge("queen_sink_overdue_queues",
		"Registered queues whose lake lacks a record that is older than the allowed lag. "+
			"0 for a paused sink.")
	overdueTables := gauge("queen_sink_overdue_tables",
		"Registered Iceberg tables that lack a mirrored record that is older than the allowed lag. "+
			"0 for a paused sink.")
	lost := gauge("queen_sink_unacknowledged_lost_records",
		"Records that a sink has lost, and whose loss no operator has acknowledged yet.")

	for _, sink := range check.sinks {
		labels := []string{sink.name, sink.tenant.String()}
		lost.WithLabelValues(labels...).Set(float64(countRecords(sink.losses)))
		if sink.registration == nil {
			continue
		}

		var oldest time.Duration
		var queues, tables float64
		for _, b := range sink.backlogs {
			if b.Relation != sinkstate.Paused {
				oldest = max(oldest, age(b.Lake, check.at))
			}
			lake, table := sink.overdue(b, check.at)
			if lake {
				queues++
			}
			if table {
				tables++
			}
		}

		lag.WithLabelValues(labels...).Set(oldest.Seconds())
		allowed.WithLabelValues(labels...).Set(sink.allowedLag().Seconds())
		overdue.WithLabelValues(labels...).Set(queues)
		overdueTables.WithLabelValues(labels...).Set(tables)
	}

	unconfirmed := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "queen_cluster_unconfirmed",
		Help: "1 while the cluster waits for `queen cluster confirm`, otherwise 0.",
	})
	registry.MustRegister(unconfirmed)
	if mon.opts.Broker.State().Recovery().Unconfirmed() {
		unconfirmed.Set(1)
	}

	version := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "queen_cluster_version",
		Help: "The cluster version, which decides the rules that the cluster follows.",
	})
	version.Set(float64(mon.opts.Broker.State().ClusterVersion()))
	supported := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "queen_cluster_version_supported",
		Help: "The highest cluster version of this node's build. While queen_cluster_version is lower, " +
			"an upgrade is unfinished.",
	})
	supported.Set(command.MaxClusterVersion)
	registry.MustRegister(version, supported)

	limits := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "queen_limit_usage_ratio",
		Help: "Highest use of a limit on a count by the cluster, a tenant or a queue. 1 is the limit.",
	}, []string{"limit"})
	registry.MustRegister(limits)
	for kind, text := range countLimits {
		limits.WithLabelValues(text.label).Set(mon.limits.Load().highest(countLimit(kind)))
	}

	mon.registerProblems(registry)

	families, err := registry.Gather()
	for _, family := range families {
		for _, series := range family.Metric {
			series.Label = slices.DeleteFunc(series.Label, isDefaultTenant) // as in all other metrics
		}
	}
	return families, cmp.Or(check.err, err)
}

func isDefaultTenant(label *dto.LabelPair) bool {
	return label.GetName() == "tenant" && label.GetValue() == record.DefaultTenant.String()
}
