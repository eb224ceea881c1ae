package node

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"queen/internal/testutil/fakes3"
)

var update = flag.Bool("update", false, "write the table of metrics in docs/reference/metrics.md")

// TestDocMetrics checks that the table in docs/reference/metrics.md matches a scrape of a node with
// a sink, in order.
func TestDocMetrics(t *testing.T) {
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "queen-secret-key"})
	defer store.Close()
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	n, _ := openNode(t, t.TempDir(), "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT="+endpoint,
		"QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=queen-secret-key")
	_, scrape := doRequest(t, "GET", n.URL()+"/metrics/prometheus", "")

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

// metricsTable returns a row for each family of a scrape.
func metricsTable(t *testing.T, scrape string) string {
	t.Helper()
	var b strings.Builder
	b.WriteString("| metric | type | what it is |\n|---|---|---|\n")
	name, help, rows := "", "", 0
	for line := range strings.Lines(scrape) {
		line = strings.TrimSuffix(line, "\n")
		if about, ok := strings.CutPrefix(line, "# HELP "); ok {
			name, help, _ = strings.Cut(about, " ")
		}
		if kind, ok := strings.CutPrefix(line, "# TYPE "+name+" "); ok {
			fmt.Fprintf(&b, "| `%s` | %s | %s |\n", name, kind, strings.ReplaceAll(help, "|", `\|`))
			rows++
		}
	}
	if rows < 20 {
		t.Fatalf("only %d metrics in\n%s", rows, scrape)
	}
	return b.String()
}
