package harness

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var codeBlock = regexp.MustCompile("(?s)```(\\w*)\n(.*?)```")

// Step is a block of commands in a page, with the output that the page shows for it, if any.
type Step struct{ Commands, Output string }

// ReadSteps returns the steps of a page's section, or of the whole page if heading is empty. Commands
// are in blocks of the language sh, and their output is in the next block, of the language text.
func ReadSteps(t testing.TB, page, heading string) (steps []Step) {
	t.Helper()
	text := readPage(t, page)
	if heading != "" {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
	}

	for _, block := range codeBlock.FindAllStringSubmatch(text, -1) {
		switch block[1] {
		case "sh":
			steps = append(steps, Step{Commands: block[2]})
		case "text":
			steps[len(steps)-1].Output = block[2]
		default:
			t.Fatalf("%s has a block that this test would not check:\n%s", page, block[0])
		}
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no commands under %q", page, heading)
	}
	return steps
}

// CodeBlock returns the first block of code in a page that contains text.
func CodeBlock(t testing.TB, page, text string) string {
	t.Helper()
	for _, block := range codeBlock.FindAllStringSubmatch(readPage(t, page), -1) {
		if strings.Contains(block[2], text) {
			return block[2]
		}
	}
	t.Fatalf("%s has no block of code with %q", page, text)
	return ""
}

// readPage returns a page, whose path is relative to the root of the repository.
func readPage(t testing.TB, page string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "..", page))
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// Check compares the real output with that in the page. White space is ignored, and three dots in the
// page stand for any text.
func (s Step) Check(t testing.TB, got string) {
	t.Helper()
	squeeze := func(text string) string { return strings.Join(strings.Fields(text), "") }
	pattern := strings.ReplaceAll(regexp.QuoteMeta(squeeze(s.Output)), `\.\.\.`, ".*")
	if s.Output != "" && !regexp.MustCompile("^"+pattern+"$").MatchString(squeeze(got)) {
		t.Errorf("%s\nprints\n%s\nbut the page shows\n%s", s.Commands, got, s.Output)
	}
}

// Follow runs the steps without a pause. The first step starts `queen dev`.
func (term *Terminal) Follow(steps []Step) *Broker {
	t := term.t
	t.Helper()
	b := term.StartDev(steps[0].Commands)
	steps[0].Check(t, strings.ReplaceAll(strings.Join(b.Lines(), "\n"), b.URL, "http://127.0.0.1:6632"))
	for _, s := range steps[1:] {
		s.Check(t, term.Run(s.Commands))
	}
	return b
}
