package node

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"queen/internal/sink/status"
	"queen/internal/testutil/certtest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

var update = flag.Bool("update", false, "write the table of metrics in docs/reference/metrics.md")

// TestDocMetrics checks that the table in docs/reference/metrics.md lists the metrics of a node.
func TestDocMetrics(t *testing.T) {
	n, kafka := openKafka(t)
	kafka.commit("g", "orders", 0)
	err := n.broker.RegisterSink(t.Context(), record.DefaultTenant, sinkapi.SinkSpec{Name: "default", All: true})
	if err != nil {
		t.Fatal(err)
	}

	doRequest(t, "POST", n.URL()+"/api/v1/push", `{"items":[{"queue":"q","payload":1}]}`)
	doRequest(t, "GET", n.URL()+"/api/v1/pop/queue/q?consumerGroup=g", "")
	_, scrape := doRequest(t, "GET", n.URL()+"/metrics/prometheus", "")
	for _, name := range []string{"go_goroutines", "process_cpu_seconds_total"} {
		if !strings.Contains(scrape, "\n"+name+" ") {
			t.Errorf("the scrape has no %s", name)
		}
	}

	// A certificate that expires soon gives the node a problem from its start.
	cert, key := certtest.NewUntil(t, time.Now().Add(time.Hour)).Node(t, "127.0.0.1")
	optional := append(startRegistry(t), kafkaOn, "QUEEN_TLS_CERT="+cert, "QUEEN_TLS_KEY="+key)
	optional = newHealthFixture(t).sink(optional...)
	optionalFamily := regexp.MustCompile(`^(# \w+ )?queen_(tls_|kafka_values_|history_|problem|status_)`)
	secured, _ := openNode(t, t.TempDir(), optional...)
	var securedScrape string
	waitUntil(t, "the first status", func() bool {
		securedScrape = getOverTLS(t, secured.URL()+"/metrics/prometheus")
		return strings.Contains(securedScrape, "\nqueen_problem{")
	})

	lines := slices.DeleteFunc(slices.Collect(strings.Lines(scrape)), optionalFamily.MatchString)
	for line := range strings.Lines(securedScrape) {
		if optionalFamily.MatchString(line) {
			lines = append(lines, line)
		}
	}
	scrape = strings.Join(lines, "")

	const name, begin, end = "../../docs/reference/metrics.md", "<!-- metrics -->\n", "<!-- end of metrics -->\n"
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, ok := strings.Cut(string(text), begin)
	_, after, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		t.Fatalf("%s has no markers for the metrics table", name)
	}

	page := before + begin + metricsTable(t, scrape) + end + after
	if page == string(text) {
		return
	}
	if !*update {
		t.Fatalf("%s: the metrics table is out of date: run with -update\n%s",
			name, metricsTable(t, scrape))
	}
	if err := os.WriteFile(name, []byte(page), 0o644); err != nil {
		t.Fatal(err)
	}
}

// metricsTable returns a Markdown table with a row for each queen_* metric in a scrape, and for
// each metric of the sink. The sink's metrics come from status.Families, because many of them
// appear in a scrape only after some event.
func metricsTable(t *testing.T, scrape string) string {
	t.Helper()
	parser := expfmt.NewTextParser(model.LegacyValidation)
	scraped, err := parser.TextToMetricFamilies(strings.NewReader(scrape))
	if err != nil {
		t.Fatal(err)
	}

	families := status.Families()
	for name, f := range scraped {
		if !strings.HasPrefix(name, "queen_") {
			continue
		}
		family := status.Family{Name: name, Type: f.GetType(), Help: f.GetHelp()}
		for _, label := range f.Metric[0].Label {
			family.Labels = append(family.Labels, label.GetName())
		}
		families = append(families, family)
	}
	slices.SortFunc(families, func(a, b status.Family) int { return strings.Compare(a.Name, b.Name) })

	var b strings.Builder
	b.WriteString("| metric | type | labels | meaning |\n|---|---|---|---|\n")
	for _, f := range families {
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n",
			f.Name, strings.ToLower(f.Type.String()), strings.Join(f.Labels, ", "), f.Help)
	}
	return b.String()
}
