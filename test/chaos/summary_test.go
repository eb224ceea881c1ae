package chaos

import (
	"fmt"
	"strings"
	"sync"
	"testing"
)

// failureSummary is a test that repeats its failures at the very end, after the output of all
// processes, because people read the end of a long output first.
type failureSummary struct {
	testing.TB

	mu       sync.Mutex
	failures []string
}

// withFailureSummary wraps t in a failureSummary. Cleanups run in reverse order, so call it before
// registering any other cleanup that logs. The text in what identifies the run.
func withFailureSummary(t testing.TB, what string) *failureSummary {
	t.Log(what)
	d := &failureSummary{TB: t}
	t.Cleanup(func() {
		if len(d.failures) > 0 {
			t.Logf("What failed, in short (%s):\n%s", what, strings.Join(d.failures, "\n"))
		}
	})
	return d
}

func (d *failureSummary) note(text string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failures = append(d.failures, fmt.Sprintf("%.1000s", strings.TrimSuffix(text, "\n")))
}

func (d *failureSummary) Error(args ...any) {
	d.Helper()
	d.note(fmt.Sprintln(args...))
	d.TB.Error(args...)
}

func (d *failureSummary) Errorf(format string, args ...any) {
	d.Helper()
	d.note(fmt.Sprintf(format, args...))
	d.TB.Errorf(format, args...)
}

func (d *failureSummary) Fatal(args ...any) {
	d.Helper()
	d.note(fmt.Sprintln(args...))
	d.TB.Fatal(args...)
}

func (d *failureSummary) Fatalf(format string, args ...any) {
	d.Helper()
	d.note(fmt.Sprintf(format, args...))
	d.TB.Fatalf(format, args...)
}
