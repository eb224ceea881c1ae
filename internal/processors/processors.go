// Package processors knows how many processors the process may use, and gives Go's scheduler more
// than that on request.
//
// Go runs no more goroutines at once than there are processors, and preempts one that computes only
// after 10 ms. When compressors, readers and hashes have taken all processors, a goroutine that
// wakes up to move a push on waits that long, at each of its steps. With more processors it gets a
// thread at once. The system then divides the real processors by the ms, and prefers threads that
// have used little.
//
// A push that finds idle processors gets about 5 % slower, so this is only for the time in which
// windows are written and there are pushes (node/tuning.go).
//
// A process whose container may use less than the whole machine gets no extra ones. Its quota is
// counted in time, and more threads use it up earlier; then the system stops the whole process for
// the rest of the period. (Go rounds a quota up to whole processors, and to two at least. If that
// gives all processors of the machine, the quota is not noticed.)
package processors

import (
	"runtime"
	"sync"
)

// GOMAXPROCS belongs to the process, and so do these.
var (
	mu    sync.Mutex
	extra int // of GOMAXPROCS: 0 or more
)

// more is the number of extra processors: about as many as one window has goroutines that compute
// without a pause.
const more = 4

// Count returns how many processors the process may use.
func Count() int {
	mu.Lock()
	defer mu.Unlock()
	return runtime.GOMAXPROCS(0) - extra
}

// Extra gives the scheduler more processors than there are, or takes them back. It stops all
// goroutines for some 20 us when it changes anything. Call it only if nobody else has set
// GOMAXPROCS, since taking them back restores Go's default.
func Extra(on bool) {
	mu.Lock()
	defer mu.Unlock()
	switch {
	case on && extra == 0 && runtime.GOMAXPROCS(0) >= runtime.NumCPU(): // otherwise the container has a quota
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + more)
		extra = more
	case !on && extra > 0:
		runtime.SetDefaultGOMAXPROCS()
		extra = 0
	}
}
