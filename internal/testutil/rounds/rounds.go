// Package rounds scales the work of tests. By default, a test runs just enough rounds to cover each
// kind of case once, so that `go test ./...` is quick. With QUEEN_TEST_LONG=1, a test runs enough
// rounds to hit rare cases, and the slow tests run too. `make test-long` sets that variable.
package rounds

import (
	"os"
	"testing"
)

// Long reports whether the long rounds were asked for.
func Long() bool { return os.Getenv("QUEEN_TEST_LONG") == "1" }

// SkipUnlessLong skips a slow test in the quick suite. cost says what makes the test slow.
func SkipUnlessLong(t testing.TB, cost string) {
	t.Helper()
	if !Long() {
		t.Skip(cost + ": set QUEEN_TEST_LONG=1 to run it")
	}
}

// Of returns long in the long rounds, and quick otherwise.
func Of[T any](long, quick T) T {
	if Long() {
		return long
	}
	return quick
}

// Every returns all values in the long rounds, and otherwise every nth, beginning with the first.
func Every[T any](n int, values []T) []T {
	var kept []T
	for i := 0; i < len(values); i += Of(1, n) {
		kept = append(kept, values[i])
	}
	return kept
}
