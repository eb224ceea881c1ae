// Package rounds says how many rounds a test runs: enough to meet rare cases, or with -short,
// enough to meet each kind of case once. `make race` is short: the race detector makes a round ten
// times slower, and one round shows a race as well as twenty.
package rounds

import "testing"

// Of returns whole, or short with -short.
func Of(whole, short int) int {
	if testing.Short() {
		return short
	}
	return whole
}
