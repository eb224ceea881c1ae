package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// A new user follows the README and then the guides, in one directory. So each page must work with the queues and
// files that the earlier pages have left there. The package kafka continues with the commands that need kcat.
func TestReadmeAndGuidesInSequence(t *testing.T) {
	t.Parallel()
	term := harness.NewTerminal(t)
	followReadme(t, term)
	mustStop(t, term.Follow(harness.ReadSteps(t, "docs/get-started.md", "")), syscall.SIGINT)

	// The remaining guides use the broker that this one starts.
	followHistoryGuide(t, term)
	followLakeGuides(t, term)
	followExamples(t, term)
}

// Both guides must also work for a user who has skipped the README.
func TestGuidesInAnEmptyDirectory(t *testing.T) {
	t.Parallel()
	harness.NewTerminal(t).Follow(harness.ReadSteps(t, "docs/get-started.md", ""))
	followHistoryGuide(t, harness.NewTerminal(t))
}

func followReadme(t *testing.T, term *harness.Terminal) {
	try := harness.ReadSteps(t, "README.md", "Try it")
	if len(try) != 3 || try[2].Output == "" {
		t.Fatalf("want three commands that lead to a result, got %q", try)
	}
	mustStop(t, term.Follow(try), syscall.SIGINT)

	// The user fills in a bucket. DuckDB would have to download its extension for S3, so here it reads
	// the store's directory. `make compat` covers DuckDB on S3.
	g := harness.StartGateway(t, t.TempDir(), "my-lake")
	fillIn := strings.NewReplacer("https://s3.eu-central-1.amazonaws.com", g.URL+" QUEEN_S3_PATH_STYLE=true",
		"eu-central-1", "us-east-1", "your-key-id", harness.AccessKey, "your-secret", harness.SecretKey,
		"CREATE SECRET", "-- CREATE SECRET", "s3://my-lake", g.Lake("my-lake"), "PORT=9092", "PORT=0")
	own := harness.ReadSteps(t, "README.md", "Use your own bucket")
	if len(own) != 4 {
		t.Fatalf("want the settings, the start, the query and the retention, got %q", own)
	}
	settings := fillIn.Replace(own[0].Commands)
	start := strings.Replace(own[1].Commands, "queen serve", "exec queen serve", 1) // so that it gets the signal
	b := &harness.Broker{Process: harness.Start(t, term.Command(settings+start)), URL: term.URL}
	b.WaitHealthy(t)
	try[1].Check(t, term.Run(try[1].Commands))
	own[2].Check(t, term.Run(settings+fillIn.Replace(own[2].Commands)))
	term.Run(settings + own[3].Commands)

	// The benchmark takes minutes, and has tests of its own. With --help, it only checks its flags.
	tune := harness.ReadSteps(t, "README.md", "Benchmark a backfill, and tune it")
	term.Run(strings.TrimSpace(tune[0].Commands) + " --help")
	term.Run(tune[1].Commands)
	mustStop(t, b, syscall.SIGINT)
}

func followHistoryGuide(t *testing.T, term *harness.Terminal) {
	steps := harness.ReadSteps(t, "docs/history.md", "Try it")
	read, counter := len(steps)-2, steps[len(steps)-1]
	hasDownloaded := func() bool {
		out := term.Run(counter.Commands)
		counter.Check(t, out)
		return !strings.HasSuffix(out, " 0\n")
	}

	term.Follow(steps[:read])
	if hasDownloaded() {
		t.Error("the counter is not 0 before the records are read")
	}
	steps[read].Check(t, term.Run(steps[read].Commands))
	if !hasDownloaded() {
		t.Error("the records did not come from the bucket")
	}

	for _, heading := range []string{"Turn it on", "HTTP consumer groups"} {
		term.Run(harness.ReadSteps(t, "docs/history.md", heading)[0].Commands)
	}
}

// followLakeGuides runs the first commands of the guides that query the orders of the earlier pages. DuckDB would
// have to download its extensions for S3 and Iceberg, so `make compat` covers those.
func followLakeGuides(t *testing.T, term *harness.Terminal) {
	local := strings.NewReplacer("s3://my-lake", "queen-dev/lake")
	term.Run(local.Replace(harness.CodeBlock(t, "docs/read-the-lake.md", "queen lake stats")))
	term.Run(local.Replace(harness.CodeBlock(t, "docs/read-the-lake.md", "--for duckdb s3://my-lake > views.sql")))
	term.Run(harness.CodeBlock(t, "docs/columns.md", "sinkAutoColumns=true"))

	query := func(page, text string) string {
		return term.Run("duckdb -csv -c '.read views.sql' -c '" + harness.CodeBlock(t, page, text) + "'")
	}
	query("docs/read-the-lake.md", "SELECT dt, count(*) FROM orders")
	if out := query("docs/columns.md", "SELECT customer, sum(total)"); !strings.Contains(out, "ben,52.5") {
		t.Errorf("want Ben's three orders of 17.50, got\n%s", out)
	}

	term.Run(strings.TrimSpace(harness.CodeBlock(t, "docs/columns.md", "decimal(18,2)")) + " --yes")
	const sum = `duckdb -csv -c '.read exact.sql' -c 'SELECT customer, sum(amount) FROM orders GROUP BY customer'`
	out := term.Run("queen lake ddl --for duckdb queen-dev/lake --broker 127.0.0.1:6632 > exact.sql && " + sum)
	if !strings.Contains(out, "ben,52.50") {
		t.Errorf("want the same sum as a decimal, got\n%s", out)
	}

	attach := harness.CodeBlock(t, "docs/iceberg.md", "queen lake ddl queen-dev/lake --iceberg")
	if out := term.Run(strings.Replace(attach, "duckdb -c", "echo", 1)); !strings.Contains(out, `queen."orders"`) {
		t.Errorf("the statements for Iceberg do not mention the table of orders:\n%s", out)
	}
}

// followExamples runs the programs of consumers.md and stages.md. `make clients` covers the other languages.
func followExamples(t *testing.T, term *harness.Terminal) {
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	examples := filepath.Join(bins.Root, "examples")

	python := "exec env QUEEN_BROKER=" + term.URL + " " + bins.Python + " " + examples
	term.Run(python + "/python/producer.py")
	consumer := harness.Start(t, term.Command(python+"/python/consumer.py"))
	if _, err := consumer.WaitLine("billed invoice 3", time.Minute); err != nil {
		t.Fatal(err)
	}

	csv := filepath.Join(t.TempDir(), "csv")
	build := exec.Command("go", "-C", bins.Root, "build", "-o", csv, "./examples/csv")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	installed := strings.NewReplacer("go run ./examples/csv", csv, "< examples", "< "+examples,
		"127.0.0.1:6639", term.StoreAddr)
	out := term.Run("exec 2>&1\n" + installed.Replace(harness.CodeBlock(t, "docs/stages.md", "go run ./examples/csv")))
	if !strings.Contains(out, "uploaded window 1: 10 records") {
		t.Errorf("the example of the stages prints\n%s", out)
	}
}
