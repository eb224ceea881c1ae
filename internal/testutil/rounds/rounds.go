// Package rounds scales the iteration counts of tests: enough to hit rare cases by default, and
// each kind of case once with -short. Race tests use -short, because the detector is ten times
// slower and needs only one iteration to find a race.
package rounds

import "testing"

// Of returns full, or short under -short.
func Of(full, short int) int {
	if testing.Short() {
		return short
	}
	return full
}
