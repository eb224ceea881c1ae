// Package heaptest measures the live heap, for tests that check how much memory code takes.
package heaptest

import "runtime"

// Live returns the bytes in use after collections that also empty all pools.
func Live() int64 {
	for range 3 {
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
