package deploy

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"queen/test/harness"
)

const prometheusURL = "http://127.0.0.1:9090"

var (
	metricName      = regexp.MustCompile(`\bqueen_\w+`)
	histogramSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)
	labelValues     = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
)

// testMonitoring checks the rules and the dashboard against a healthy cluster that has committed a
// window.
func testMonitoring(t *testing.T, brokerURL, token string) {
	rules := readFile(t, "deploy/prometheus/alerts.yaml")
	dashboard := readFile(t, "deploy/grafana/queen.json")
	// The panels about consumers need a group.
	const pop = "/api/v1/pop/queue/orders?consumerGroup=monitoring&subscriptionMode=all&batch=100&autoAck=true"
	status, popped := request(t, "GET", brokerURL+pop, token, "")
	if status != http.StatusOK {
		t.Fatalf("pop: %d %s", status, popped)
	}
	status, metrics := request(t, "GET", brokerURL+"/metrics/prometheus", token, "")
	if status != http.StatusOK {
		t.Fatalf("metrics: %d %s", status, metrics)
	}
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
	config := filepath.Join(dir, "prometheus.yaml")
	writeFile(t, config, strings.Replace(readFile(t, "deploy/prometheus/prometheus.yaml"), "15s", "1s", 1), 0o644)
	writeFile(t, filepath.Join(dir, "alerts.yaml"), rules, 0o644)
	writeFile(t, filepath.Join(dir, "queen-token"), token, 0o600)
	server := harness.Start(t, exec.Command(tool("prometheus"), "--config.file", config, "--storage.tsdb.path", dir))
	waitStatus(t, server, prometheusURL+"/-/ready", http.StatusOK)
	waitQuery(t, "sum(up) == 3", true)
	for _, query := range dashboardQueries(t, dashboard) {
		waitQuery(t, query, true)
	}

	var loaded struct {
		Groups []struct{ Rules []struct{ Query string } }
	}
	prometheusAPI(t, "rules", &loaded)
	if len(loaded.Groups) == 0 {
		t.Error("Prometheus has loaded no rules")
	}
	for _, group := range loaded.Groups {
		for _, rule := range group.Rules {
			waitQuery(t, rule.Query, false)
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

// waitQuery waits until a query returns some series, or none. An invalid query fails at once.
func waitQuery(t *testing.T, query string, wantSeries bool) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		var data struct{ Result []any }
		body := prometheusAPI(t, "query?query="+url.QueryEscape(query), &data)
		return (len(data.Result) > 0) == wantSeries, query + " returns " + body
	})
}

// prometheusAPI decodes the field "data" of a response, and returns the whole body.
func prometheusAPI(t *testing.T, path string, data any) string {
	t.Helper()
	status, body := request(t, "GET", prometheusURL+"/api/v1/"+path, "", "")
	if status != http.StatusOK {
		t.Fatalf("Prometheus %s: %d %s", path, status, body)
	}
	check(t, json.Unmarshal([]byte(body), &struct{ Data any }{Data: data}))
	return body
}
