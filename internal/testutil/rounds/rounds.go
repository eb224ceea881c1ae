// Package rounds scales the iteration counts of tests. By default, a test runs enough rounds to hit
// rare cases. With -short, it runs just enough to cover each kind of case once. `make test` and the
// race targets use -short, and `make test-long` does not.
package rounds

import "testing"

// Of returns full, or short under -short.
func Of[T any](full, short T) T {
	if testing.Short() {
		return short
	}
	return full
}

// Every returns all values, or under -short every nth, beginning with the first.
func Every[T any](n int, values []T) []T {
	var kept []T
	for i := 0; i < len(values); i += Of(1, n) {
		kept = append(kept, values[i])
	}
	return kept
}
