//go:build race

package sink

import "runtime"

// Go 1.26 gives all timers of a synctest bubble one context in the race detector. If two threads
// run timers at once, the detector can crash with SIGSEGV in __tsan::SlotLock, and these tests have
// many timers. So they use one thread. The detector still reports races, because it compares
// synchronization and not timing.
var _ = runtime.GOMAXPROCS(1)
