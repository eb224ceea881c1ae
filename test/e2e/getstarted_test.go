package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// TestGetStarted runs the commands of docs/get-started.md, and compares the result of the query with
// the table on that page. The guide adds its columns after the last push, so no window has them.
func TestGetStarted(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			followGetStarted(t, format)
		})
	}
}

func followGetStarted(t *testing.T, format string) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	bins, err := harness.Build()
	check(err)
	page, err := os.ReadFile(filepath.Join(bins.Root, "docs", "get-started.md"))
	check(err)

	// This replaces `make dev`, which has its own test in cmd/demo.
	g := harness.StartGateway(t, t.TempDir(), "lake")
	env := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_FORMAT", format, "QUEEN_S3_MAX_WINDOW_MS", "2000")
	b := harness.StartBroker(t, t.TempDir(), env)
	dir := t.TempDir()
	check(os.Mkdir(filepath.Join(dir, "queen-dev"), 0o700))
	check(os.Symlink(filepath.Dir(g.Lake("lake")), filepath.Join(dir, "queen-dev", "s3")))
	check(os.Symlink(filepath.Dir(bins.Queen), filepath.Join(dir, "bin")))
	check(os.Symlink(filepath.Join(bins.Root, "examples"), filepath.Join(dir, "examples")))

	run := func(name string, args ...string) string {
		t.Helper()
		cmd := exec.Command(name, args...)
		cmd.Dir = dir
		cmd.Env = []string{"PYTHONUTF8=1"}
		// QUEEN_BROKER stands for the default address, which the lake commands do not use.
		if !strings.Contains(cmd.String(), "queen lake") {
			cmd.Env = append(cmd.Env, "QUEEN_BROKER="+b.URL)
		}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
		return string(out)
	}
	var views, result string
	for _, block := range regexp.MustCompile("(?s)```(\\w*)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		language, text := block[1], block[2]
		if language == "sql" {
			const script = "import duckdb, sys; duckdb.execute(open(sys.argv[1]).read()); " +
				"print(duckdb.sql(sys.argv[2]))"
			result = strings.TrimSpace(run(bins.Python, "-c", script, views, text))
		}
		if language != "sh" {
			continue
		}
		for line := range strings.Lines(strings.ReplaceAll(text, "|\n", "|")) {
			line = strings.ReplaceAll(strings.TrimSpace(line), "127.0.0.1:6632", b.URL)
			switch {
			case line == "make dev":
			case strings.HasPrefix(line, "duckdb -init "):
				views = strings.TrimPrefix(line, "duckdb -init ")
			case strings.Contains(line, "lake cat"): // the guide says to repeat this command
				harness.Eventually(t, time.Minute, func() (bool, string) {
					queue, err := b.QueueStatus("orders")
					return queue.Records > 0 && strings.Contains(run("sh", "-c", line), "dana"), fmt.Sprint(queue, err)
				})
			default:
				run("sh", "-c", line)
			}
		}
	}
	if result == "" || !strings.Contains(string(page), result) {
		t.Errorf("the page does not show the result of its query:\n%s", result)
	}
}
