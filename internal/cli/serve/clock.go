//go:build !chaosclock

package serve

import "time"

// clock returns the system clock. Builds for chaos tests replace it (clock_chaos.go).
func clock([]string) (func() time.Time, error) { return time.Now, nil }
