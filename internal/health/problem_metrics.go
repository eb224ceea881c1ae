package health

import (
	"cmp"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"queen/stages/record"
)

// exportInterval is the time between two refreshes of the status that the leader exports.
const exportInterval = 10 * time.Second

// exportedStatus is the part of a snapshot that scrapes need. It is immutable.
type exportedStatus struct {
	taken    time.Time
	problems []Problem
}

// exportStatus refreshes the exported status until stop is closed. A snapshot may wait for other
// nodes, so a scrape never takes one. Only the leader does, so that each node writes one report per
// interval, however large the cluster is.
//
// The snapshots are not shared with Monitor.Snapshot. Otherwise `queen status` could show the state
// from before a command that has just finished, even if nobody else asks for the status.
func (mon *Monitor) exportStatus(stop <-chan struct{}) {
	for {
		if mon.isLeader() {
			s := mon.takeSnapshot()
			mon.exported.Store(&exportedStatus{taken: s.taken, problems: s.Problems})
		} else {
			mon.exported.Store(nil)
		}

		select {
		case <-time.After(exportInterval):
		case <-stop:
			return
		}
	}
}

func (mon *Monitor) isLeader() bool { return mon.opts.Broker.Status().Role == "leader" }

// registerProblems adds the metrics of the exported status to a registry, if this node is the leader.
// If the refresh hangs, the problems stay as they were, and the age of the status raises an alert.
func (mon *Monitor) registerProblems(registry *prometheus.Registry) {
	exported := mon.exported.Load()
	if exported == nil || !mon.isLeader() {
		return
	}

	age := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "queen_status_age_seconds",
		Help: "Seconds since the leader last refreshed queen_problem, normally up to 10. Only the leader has it.",
	})
	age.Set(mon.opts.Now().Sub(exported.taken).Seconds())

	problems := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "queen_problem",
		Help: "1 for each problem that `queen status` shows. The severity is error, warning or info. " +
			"Only the leader has it. Alert on this.",
	}, []string{"cause", "severity", "tenant"})
	for _, p := range exported.problems {
		tenant := cmp.Or(p.Tenant, record.DefaultTenant) // problems of the cluster get no tenant label either
		problems.WithLabelValues(string(p.Cause), string(p.metricSeverity()), tenant.String()).Set(1)
	}
	registry.MustRegister(age, problems)
}

// metricSeverity returns the label severity of a problem's series.
func (p Problem) metricSeverity() Severity {
	// A node of a later release may report a cause that this node does not know.
	if i := p.Cause.rank(); i >= 0 && causes[i].severity == severityInfo && p.Severity != SeverityError {
		return severityInfo
	}
	return p.Severity
}
