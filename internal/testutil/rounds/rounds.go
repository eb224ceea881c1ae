// Package rounds scales the iteration counts of tests. By default, a test runs enough rounds to hit
// rare cases. With -short, it runs just enough to cover each kind of case once. `make test` and the
// race targets use -short, and `make test-long` does not.
package rounds

import "testing"

// Of returns full, or short under -short.
func Of(full, short int) int {
	if testing.Short() {
		return short
	}
	return full
}
