// Package heaptest measures the live heap, for tests that check how much memory code takes.
package heaptest

import "runtime"

// Live returns the bytes in use on the heap. It first runs three garbage collections, which also
// empty every sync.Pool.
func Live() int64 {
	for range 3 {
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
