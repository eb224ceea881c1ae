// Package rounds scales the work of tests. Each of its three levels contains the previous one:
//
//   - `make test` passes -short, which skips the tests and cases that call Slow.
//   - `make test SLOW=1` and plain `go test` run those too. A test runs just enough rounds to cover
//     each kind of case once.
//   - `make test-long` sets QUEEN_TEST_LONG=1. A test runs enough rounds to hit rare cases, and the
//     tests that call SkipUnlessLong run too.
package rounds

import (
	"os"
	"testing"
)

// Slow skips a test under -short. Call it in a test that takes about a second of CPU on a slow
// machine, or that waits for several seconds.
//
// -short must only skip, and never change what a test does, because .ci/run does not pass it.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow: run it with make test SLOW=1, or without -short")
	}
}

// Long reports whether the long rounds were asked for.
func Long() bool { return os.Getenv("QUEEN_TEST_LONG") == "1" }

// SkipUnlessLong skips a very slow test, except in the long rounds. cost says what makes it slow.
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
