// Package mutation checks that the tests can detect a broken guarantee. It covers the five
// exactly-once invariants (docs/internals/guarantees.md), the consumer rules, Iceberg tables and
// the Kafka listener. Each mutation changes one line of the real source through `go test -overlay`,
// without touching the tree, and names a test that must then fail with a given message. Run the
// suite with `make mutation`. Plain `go test` only checks that the mutations still apply.
package mutation

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

// mutation is one change that breaks an invariant.
type mutation struct {
	invariant   string // what it breaks; one of the constants in table_test.go
	description string // the bug that it introduces
	file        string // relative to the root of the repository
	from, to    string // the text to replace, which must occur once in file, and its replacement
	pkg, test   string // the test that must fail
	wantMessage string // a part of the message with which it must fail

	moreEdits  [][2]string // further replacements in file
	also       *mutation   // removes a second guard of the same rule, in another file
	faults     string      // SIM_FAULTS, for simulationTable
	actions    string      // SIM_ACTIONS, for simulationTable; the default is none
	link       string      // SIM_LINK, for simulationTable; the default is none
	plot       string      // SIM_PLOT, for storyTable
	seed       int         // SEED, for storyTable
	altMessage string      // a message that is accepted instead of wantMessage
}

func root() string {
	_, here, _, _ := runtime.Caller(0)
	return filepath.Dir(filepath.Dir(filepath.Dir(here)))
}

func TestMutationsApply(t *testing.T) {
	for _, m := range slices.Concat(table, simulationTable, storyTable) {
		t.Run(m.description, func(t *testing.T) { writeOverlay(t, m) })
	}
}

// A test that moves to another package would otherwise be noticed only by the slow suite.
func TestMutationsNameExistingTests(t *testing.T) {
	for _, m := range table {
		paths, _ := filepath.Glob(filepath.Join(root(), m.pkg, "*_test.go")) // the pattern is valid
		declares := func(path string) bool {
			source, _ := os.ReadFile(path) // an unreadable file declares nothing
			return strings.Contains(string(source), "\nfunc "+m.test+"(")
		}
		if !slices.ContainsFunc(paths, declares) {
			t.Errorf("%s has no test %s", m.pkg, m.test)
		}
	}
}

func TestUnitTestsDetectBrokenInvariants(t *testing.T) {
	rounds.SkipUnlessLong(t, "builds each mutation")
	t.Run("baseline", func(t *testing.T) { checkBaseline(t, table) })
	for i, m := range table {
		t.Run(fmt.Sprintf("%02d %s: %s", i+1, m.invariant, strings.ReplaceAll(m.description, "/", " ")),
			func(t *testing.T) {
				t.Parallel()
				checkDetected(t, m)
			})
	}
}

// checkBaseline runs every test of a table on the source as it is, once.
func checkBaseline(t *testing.T, table []mutation) {
	tests := map[string][]string{}
	for _, m := range table {
		if !slices.Contains(tests[m.pkg], m.test) {
			tests[m.pkg] = append(tests[m.pkg], m.test)
		}
	}
	for pkg, names := range tests {
		out, err := goTest(pkg, names, "")
		if err != nil {
			t.Errorf("%s fails without any change:\n%s", pkg, out)
		}
		for _, name := range names {
			if !strings.Contains(out, "--- PASS: "+name+" ") {
				t.Errorf("%s did not run %s", pkg, name)
			}
		}
	}
}

// checkDetected runs the test of one mutation on the source with that one line changed.
func checkDetected(t *testing.T, m mutation) {
	start := time.Now()
	overlay, line := writeOverlay(t, m)
	out, err := goTest(m.pkg, []string{m.test}, overlay)
	if err == nil {
		t.Fatalf("%s %s still passes with this:\n  %s:%d\n  - %s\n  + %s", m.pkg, m.test, m.file, line, m.from, m.to)
	}
	if !strings.Contains(out, "--- FAIL: "+m.test) {
		t.Fatalf("%s did not run to a failing %s:\n%s", m.pkg, m.test, head(out))
	}
	found := findLine(out, m.wantMessage)
	if found == "" {
		t.Fatalf("%s %s failed, but not with %q:\n%s", m.pkg, m.test, m.wantMessage, head(out))
	}
	t.Logf("\n  %s:%d\n  - %s\n  + %s\n  %s %s failed in %.1f s:\n  %s",
		m.file, line, strings.TrimSpace(m.from), strings.TrimSpace(m.to),
		m.pkg, m.test, time.Since(start).Seconds(), found)
}

// writeOverlay writes the mutated files, and an overlay file that makes go use them instead of the
// real files. It returns the name of the overlay file and the number of the changed line.
func writeOverlay(t *testing.T, m mutation) (name string, line int) {
	t.Helper()
	replace := map[string]string{}
	line = writeMutated(t, m, replace)
	if m.also != nil {
		writeMutated(t, *m.also, replace)
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	name = filepath.Join(t.TempDir(), "overlay.json")
	if err := os.WriteFile(name, list, 0o644); err != nil {
		t.Fatal(err)
	}
	return name, line
}

// writeMutated writes a changed copy of m's file, and adds its path to replace, under the path of the
// real file. It returns the number of the changed line.
func writeMutated(t *testing.T, m mutation, replace map[string]string) (line int) {
	t.Helper()
	path := filepath.Join(root(), filepath.FromSlash(m.file))
	source, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	before, after, ok := strings.Cut(string(source), m.from)
	if !ok || strings.Contains(after, m.from) {
		t.Fatalf("%s holds %q %d times, want once: bring the table up to date",
			m.file, m.from, strings.Count(string(source), m.from))
	}
	text := before + m.to + after
	for _, edit := range m.moreEdits {
		if strings.Count(text, edit[0]) != 1 {
			t.Fatalf("%s holds %q %d times, want once: bring the table up to date",
				m.file, edit[0], strings.Count(text, edit[0]))
		}
		text = strings.Replace(text, edit[0], edit[1], 1)
	}

	replace[path] = filepath.Join(t.TempDir(), filepath.Base(m.file))
	if err := os.WriteFile(replace[path], []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return strings.Count(before, "\n") + 1
}

// goTest runs tests of one package. With an overlay, go takes no results from its test cache.
func goTest(pkg string, tests []string, overlay string) (string, error) {
	args := []string{"test", "-v", "-timeout", "10m", "-vet", "off", "-run", "^(" + strings.Join(tests, "|") + ")$"}
	if overlay != "" {
		args = append(args, "-overlay", overlay)
	}
	cmd := exec.Command("go", append(args, "./"+pkg)...)
	cmd.Dir = root()
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// findLine returns the line of a failing test that contains text.
func findLine(out, text string) string {
	for line := range strings.Lines(out) {
		if strings.Contains(line, text) {
			return strings.TrimSpace(line)
		}
	}
	return ""
}

// head cuts an output to a readable length.
func head(out string) string { return out[:min(len(out), 4000)] }
