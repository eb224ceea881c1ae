package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

var (
	metricName      = regexp.MustCompile(`\bqueen_\w+`)
	histogramSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)
	labelValues     = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
)

// testMonitoring checks the rules and the dashboard against a healthy cluster.
func testMonitoring(t *testing.T, r release) {
	rules := readFile(t, "deploy/chart/files/alerts.yaml")
	dashboard := readFile(t, "deploy/chart/files/dashboard.json")
	// The panels need a committed window and a consumer group.
	output(t, r.queen("sink", "flush"))
	output(t, r.queen("consume", "orders", "--limit=1"))
	defer func() { output(t, r.queen("group", "delete", "queen-cli", "--yes")) }() // or it would be reported as stuck
	// Look the metrics up in the reference, because a healthy cluster does not export all of them.
	// TestDocMetrics checks that the reference is complete.
	reference := readFile(t, "docs/reference/metrics.md")
	for _, name := range metricName.FindAllString(rules+dashboard, -1) {
		if !strings.Contains(reference, "| `"+name+"` |") &&
			!strings.Contains(reference, "| `"+histogramSuffix.ReplaceAllString(name, "")+"` | histogram") {
			t.Errorf("the broker has no metric %s", name)
		}
	}

	dir := t.TempDir()
	changes := []string{"15s", "1s", "../chart/files/", ""}
	for i := range 3 {
		changes = append(changes, fmt.Sprintf("queen-%d.queen-peers.queen.svc:6632", i), r.forward(t, r.pod(i), 6632))
	}
	config := strings.NewReplacer(changes...).Replace(readFile(t, "deploy/prometheus/prometheus.yaml"))
	writeFile(t, dir, "alerts.yaml", rules)
	writeFile(t, dir, "queen-token", r.token(t, "metrics"))
	p := startPrometheus(t, dir, config)
	p.waitQuery(t, "sum(up) == 3", true)
	for _, query := range dashboardQueries(t, dashboard) {
		p.waitQuery(t, query, true)
	}

	var loaded struct {
		Groups []struct{ Rules []struct{ Query string } }
	}
	p.get(t, "rules", &loaded)
	if len(loaded.Groups) == 0 {
		t.Error("Prometheus has loaded no rules")
	}
	for _, group := range loaded.Groups {
		for _, rule := range group.Rules {
			p.waitQuery(t, rule.Query, false)
		}
	}
}

// dashboardQueries returns the PromQL of all panels and variables, with "All" selected.
func dashboardQueries(t *testing.T, text string) []string {
	t.Helper()
	var dashboard struct {
		Panels     []struct{ Targets []struct{ Expr string } }
		Templating struct {
			List []struct{ Type, Query string }
		}
	}
	text = strings.NewReplacer("$job", "queen", "$tenant", ".*", "$queue", ".*", "$__rate_interval", "1m").Replace(text)
	check(t, json.Unmarshal([]byte(text), &dashboard))

	var queries []string
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, target.Expr)
		}
	}
	if len(queries) == 0 {
		t.Error("the dashboard has no queries")
	}

	for _, variable := range dashboard.Templating.List {
		if variable.Type == "query" {
			queries = append(queries, labelValues.ReplaceAllString(variable.Query, "count by ($2) ($1)"))
		}
	}
	return queries
}

// prometheus is the address of a Prometheus server.
type prometheus string

// startPrometheus starts a server in dir, which has the files that config names.
func startPrometheus(t *testing.T, dir, config string) prometheus {
	t.Helper()
	p := prometheus(freeport.Address(t))
	server := harness.Start(t, exec.Command(tool("prometheus"), "--storage.tsdb.path", dir,
		"--config.file", writeFile(t, dir, "prometheus.yaml", config), "--web.listen-address", string(p)))
	_, err := server.WaitLine("Server is ready", timeout)
	check(t, err)
	return p
}

// waitQuery waits until a query returns some series, or none. An invalid query fails at once.
func (p prometheus) waitQuery(t *testing.T, query string, wantSeries bool) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		var data struct{ Result []any }
		body := p.get(t, "query?query="+url.QueryEscape(query), &data)
		return (len(data.Result) > 0) == wantSeries, query + " returns " + body
	})
}

// get decodes the field "data" of a response, and returns the whole body.
func (p prometheus) get(t *testing.T, path string, data any) string {
	t.Helper()
	status, body := request(t, "GET", "http://"+string(p)+"/api/v1/"+path, "", "")
	if status != http.StatusOK {
		t.Fatalf("Prometheus %s: %d %s", path, status, body)
	}
	check(t, json.Unmarshal([]byte(body), &struct{ Data any }{Data: data}))
	return body
}
