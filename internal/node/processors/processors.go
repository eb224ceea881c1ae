// Package processors reports how many CPUs the process may use, and can temporarily raise
// GOMAXPROCS above that number.
//
// Go preempts a CPU-bound goroutine only after 10 ms. When compression, reads and hashing occupy
// every P, each step of a push waits that long to be scheduled. With spare Ps the push gets a
// thread immediately, and the kernel, which has shorter time slices, favors threads that have used
// little CPU.
//
// On an otherwise idle node, spare Ps make a push about 5% slower. So package node enables spare Ps
// only while windows are being written and pushes arrive.
//
// A process with a container CPU quota is not oversubscribed: more threads would exhaust the quota
// sooner, and the whole process would be throttled for the rest of the period. (Go rounds a quota
// up to whole CPUs, and to at least two. If the result equals the machine's CPU count, the quota
// goes undetected.)
package processors

import (
	"runtime"
	"sync"
)

// This state is global because GOMAXPROCS is.
var (
	mu    sync.Mutex
	extra int // currently added to GOMAXPROCS
)

// spareProcs is how many Ps are added: about the number of CPU-bound goroutines of one window.
const spareProcs = 4

// Count returns how many processors the process may use.
func Count() int {
	mu.Lock()
	defer mu.Unlock()
	return runtime.GOMAXPROCS(0) - extra
}

// Oversubscribe raises GOMAXPROCS above the number of CPUs, or restores it. A change stops the
// world for about 20 µs. Do not call Oversubscribe if GOMAXPROCS was set explicitly, because
// switching off restores Go's default.
func Oversubscribe(on bool) {
	mu.Lock()
	defer mu.Unlock()
	switch {
	case on && extra == 0 && runtime.GOMAXPROCS(0) >= runtime.NumCPU(): // otherwise the container has a quota
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + spareProcs)
		extra = spareProcs
	case !on && extra > 0:
		runtime.SetDefaultGOMAXPROCS()
		extra = 0
	}
}
