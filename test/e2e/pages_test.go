package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"queen/test/harness"
)

// step is a block of commands in a page, with the output that the page shows for it, if any.
type step struct{ commands, output string }

// readSteps returns the steps of a page's section, or of the whole page if heading is empty. Commands
// are in blocks of the language sh, and their output is in the next block, of the language text.
func readSteps(t *testing.T, page, heading string) (steps []step) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "..", page))
	if err != nil {
		t.Fatal(err)
	}

	text := string(data)
	if heading != "" {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
	}

	for _, block := range regexp.MustCompile("(?s)```(\\w*)\n(.*?)```").FindAllStringSubmatch(text, -1) {
		switch block[1] {
		case "sh":
			steps = append(steps, step{commands: block[2]})
		case "text":
			steps[len(steps)-1].output = block[2]
		default:
			t.Fatalf("%s has a block that this test would not check:\n%s", page, block[0])
		}
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no commands under %q", page, heading)
	}
	return steps
}

// check compares the real output with that in the page. White space is ignored, and three dots in the
// page stand for any text.
func (s step) check(t *testing.T, got string) {
	t.Helper()
	squeeze := func(text string) string { return strings.Join(strings.Fields(text), "") }
	pattern := strings.ReplaceAll(regexp.QuoteMeta(squeeze(s.output)), `\.\.\.`, ".*")
	if s.output != "" && !regexp.MustCompile("^"+pattern+"$").MatchString(squeeze(got)) {
		t.Errorf("%s\nprints\n%s\nbut the page shows\n%s", s.commands, got, s.output)
	}
}

// follow runs the steps without a pause. The first step starts `queen dev`.
func follow(t *testing.T, term *harness.Terminal, steps []step) *harness.Broker {
	t.Helper()
	b := term.StartDev(steps[0].commands)
	steps[0].check(t, strings.ReplaceAll(strings.Join(b.Lines(), "\n"), b.URL, "http://127.0.0.1:6632"))
	for _, s := range steps[1:] {
		s.check(t, term.Run(s.commands))
	}
	return b
}

func TestReadme(t *testing.T) {
	t.Parallel()
	term := harness.NewTerminal(t)
	try := readSteps(t, "README.md", "Try it")
	if len(try) != 3 || try[2].output == "" {
		t.Fatalf("want three commands that lead to a result, got %q", try)
	}
	mustStop(t, follow(t, term, try), syscall.SIGINT)

	// The user fills in a bucket. DuckDB would have to download its extension for S3, so here it reads
	// the store's directory. `make compat` covers DuckDB on S3.
	g := harness.StartGateway(t, t.TempDir(), "my-lake")
	fillIn := strings.NewReplacer("https://s3.eu-central-1.amazonaws.com", g.URL+" QUEEN_S3_PATH_STYLE=true",
		"eu-central-1", "us-east-1", "your-key-id", harness.AccessKey, "your-secret", harness.SecretKey,
		"CREATE SECRET", "-- CREATE SECRET", "s3://my-lake", g.Lake("my-lake"))
	own := readSteps(t, "README.md", "Use your own bucket")
	if len(own) != 3 {
		t.Fatalf("want the settings, the start and the query, got %q", own)
	}
	settings := fillIn.Replace(own[0].commands)
	b := &harness.Broker{Process: harness.Start(t, term.Command(settings+own[1].commands)), URL: term.URL}
	b.WaitHealthy(t)
	try[1].check(t, term.Run(try[1].commands))
	own[2].check(t, term.Run(settings+fillIn.Replace(own[2].commands)))

	// The benchmark takes minutes, and has tests of its own. With --help, it only checks its flags.
	tune := readSteps(t, "README.md", "Benchmark a backfill, and tune it")
	term.Run(strings.TrimSpace(tune[0].commands) + " --help")
	term.Run(tune[1].commands)
}

// The guide adds its columns after the last push, so no window has them.
func TestGetStarted(t *testing.T) {
	t.Parallel()
	follow(t, harness.NewTerminal(t), readSteps(t, "docs/get-started.md", ""))
}

func TestHistoryGuide(t *testing.T) {
	t.Parallel()
	term := harness.NewTerminal(t)
	steps := readSteps(t, "docs/history.md", "Try it")
	read, counter := len(steps)-2, steps[len(steps)-1]
	hasDownloaded := func() bool {
		out := term.Run(counter.commands)
		counter.check(t, out)
		return !strings.HasSuffix(out, " 0\n")
	}

	follow(t, term, steps[:read])
	if hasDownloaded() {
		t.Error("the counter is not 0 before the records are read")
	}
	steps[read].check(t, term.Run(steps[read].commands))
	if !hasDownloaded() {
		t.Error("the records did not come from the bucket")
	}

	for _, heading := range []string{"Turn it on", "Groups that pop"} {
		term.Run(readSteps(t, "docs/history.md", heading)[0].commands)
	}
}
