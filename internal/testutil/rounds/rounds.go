// Package rounds scales the iteration counts of tests: enough to hit rare cases by default, and
// each kind of case once with -short. `make test` and the race targets use -short, and `make
// test-long` does not.
package rounds

import "testing"

// Of returns full, or short under -short.
func Of(full, short int) int {
	if testing.Short() {
		return short
	}
	return full
}
