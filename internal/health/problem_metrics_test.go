package health

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"queen/broker/raftnode"
	"queen/stages/record"
)

// controlledBroker lets a test take the leadership away, and make a refresh hang.
type controlledBroker struct {
	Broker
	isFollower, hangs atomic.Bool
	refreshes         atomic.Int64
	released          <-chan struct{}
}

func (b *controlledBroker) Status() raftnode.Status {
	s := b.Broker.Status()
	if b.isFollower.Load() {
		s.Role = "follower"
	}
	return s
}

func (b *controlledBroker) CatchUp(ctx context.Context) error {
	b.refreshes.Add(1)
	if b.hangs.Load() {
		<-b.released
	}
	return b.Broker.CatchUp(ctx)
}

// runMonitor runs a further monitor of the node, and waits for its first refresh.
func (n *testNode) runMonitor() (*Monitor, *controlledBroker) {
	b := &controlledBroker{Broker: n.broker, released: n.t.Context().Done()}
	mon := New(Options{Broker: b, Now: n.now})
	var running sync.WaitGroup
	running.Go(func() { mon.Run(n.t.Context().Done()) })
	n.t.Cleanup(running.Wait)
	time.Sleep(time.Second)
	return mon, b
}

// scrape returns the series of one metric, such as "cause=lag severity=warning 1".
func (n *testNode) scrape(mon *Monitor, name string) (lines []string) {
	n.t.Helper()
	families, err := mon.Gather()
	n.must(err)
	for _, family := range families {
		if family.GetName() != name {
			continue
		}
		for _, series := range family.Metric {
			line := ""
			for _, label := range series.Label {
				line += label.GetName() + "=" + label.GetValue() + " "
			}
			lines = append(lines, fmt.Sprintf("%s%.0f", line, series.Gauge.GetValue()))
		}
	}
	return lines
}

func (n *testNode) expectSeries(mon *Monitor, name string, want ...string) {
	n.t.Helper()
	if diff := cmp.Diff(want, n.scrape(mon, name)); diff != "" {
		n.t.Errorf("%s (-want +got):\n%s", name, diff)
	}
}

func TestLeaderExportsTheProblemsOfTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.expectSeries(n.monitor, "queen_problem")

		n.register(testRegistration())
		n.do("POST", "/api/v1/configure", `{"queue":"q","options":{"retentionSeconds":30}}`)
		n.lose("lost", 1)
		n.disk.used.Store(99 * gib)
		time.Sleep(2 * exportInterval)
		n.expectSeries(n.monitor, "queen_problem",
			"cause=disk_low severity=warning 1",
			"cause=queue_option severity=info 1",
			"cause=records_lost severity=error 1")
		for _, p := range n.overview(operatorRequest()).Problems {
			if p.Cause == CauseQueueOption && p.Severity != SeverityWarning {
				t.Errorf("the status shows the severity %s", p.Severity)
			}
		}

		n.disk.used.Store(0)
		n.acknowledge(n.overview(operatorRequest()).Problems[0].Through)
		time.Sleep(2 * exportInterval)
		n.expectSeries(n.monitor, "queen_problem", "cause=queue_option severity=info 1")
	})
}

// Package api keeps series with a tenant label from scrapes that lack the role metrics.
func TestOnlyProblemsOfOtherTenantsHaveATenantLabel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.monitor.exported.Store(&exportedStatus{problems: []Problem{
			{Cause: CauseStale, Severity: SeverityError},
			{Cause: CauseStale, Severity: SeverityError, Tenant: record.DefaultTenant},
			{Cause: CauseStale, Severity: SeverityError, Tenant: otherTenant},
			{Cause: "of_a_later_release", Severity: SeverityWarning},
		}})
		n.expectSeries(n.monitor, "queen_problem",
			"cause=of_a_later_release severity=warning 1",
			"cause=stale severity=error 1",
			"cause=stale severity=error tenant="+otherTenant.String()+" 1")
	})
}

func TestFollowerNeitherExportsNorRefreshesTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.lose("q", 1)
		mon, b := n.runMonitor()
		n.expectSeries(mon, "queen_problem", "cause=records_lost severity=error 1")

		b.isFollower.Store(true)
		n.expectSeries(mon, "queen_problem")
		n.expectSeries(mon, "queen_status_age_seconds")
		time.Sleep(2 * exportInterval)
		if got := b.refreshes.Load(); got != 1 {
			t.Errorf("%d refreshes, want only the one as the leader", got)
		}

		b.isFollower.Store(false)
		n.expectSeries(mon, "queen_problem") // the status of its last term is out of date
		time.Sleep(exportInterval)
		n.expectSeries(mon, "queen_problem", "cause=records_lost severity=error 1")
	})
}

func TestScrapeDoesNotWaitForARefreshThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.lose("q", 1)
		mon, b := n.runMonitor()
		n.expectSeries(mon, "queen_status_age_seconds", "1")

		b.hangs.Store(true)
		time.Sleep(3 * exportInterval)
		n.expectSeries(mon, "queen_status_age_seconds", "31")
		n.expectSeries(mon, "queen_problem", "cause=records_lost severity=error 1")
	})
}

// alertRule is a rule of deploy/chart/files/alerts.yaml.
type alertRule struct {
	Record, Alert, Expr string
	Labels              map[string]string
}

var (
	problemSelector = regexp.MustCompile(`queen_problem[\w:]*\{(.*?)\}`)
	labelMatcher    = regexp.MustCompile(`(\w+)(=~|!~|!=|=)"(.*?)"`)
)

// selects reports whether the rule has a selector of problems that matches a series with these labels.
func (r alertRule) selects(labels map[string]string) bool {
	selector := problemSelector.FindStringSubmatch(r.Expr)
	if selector == nil {
		return false
	}
	for _, m := range labelMatcher.FindAllStringSubmatch(selector[1], -1) {
		matches := regexp.MustCompile("^(" + m[3] + ")$").MatchString(labels[m[1]])
		if matches == strings.HasPrefix(m[2], "!") {
			return false
		}
	}
	return true
}

// This test needs no Prometheus, so it checks only which series the rules select. The tests in
// deploy/prometheus check when the rules fire.
func TestEveryCauseHasAnAlert(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/files/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct{ Groups []struct{ Rules []alertRule } }
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	var rules []alertRule
	for _, group := range file.Groups {
		rules = append(rules, group.Rules...)
	}

	for _, spec := range causes {
		for _, severity := range []Severity{SeverityError, SeverityWarning} { // some causes have both
			p := Problem{Cause: spec.cause, Severity: severity}
			labels := map[string]string{"cause": string(p.Cause), "severity": string(p.metricSeverity())}
			var isRecorded, isSelected, hasOwn bool
			for _, r := range rules {
				isRecorded = isRecorded || (r.Record != "" && r.selects(labels))
				isSelected = isSelected || (r.Alert != "" && r.selects(labels))
				hasOwn = hasOwn || r.Labels["cause"] == string(p.Cause)
			}

			switch hasGeneral := isRecorded && isSelected; {
			case !hasGeneral && !hasOwn:
				t.Errorf("%v raises no alert", labels)
			case hasGeneral && hasOwn && p.Cause != CauseLag: // lag begins as a warning
				t.Errorf("%v raises both its own alert and the general one", labels)
			}
		}
	}
}
