package node

import (
	"runtime"
	"runtime/debug"
	"testing"

	"queen/internal/node/processors"
)

// If the user has configured the garbage collector or the number of processors, the node does not
// change that setting.
func TestTuneRespectsEnvironment(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	for environ, set := range map[string]struct{ collector, scheduler bool }{
		"PATH=/bin": {true, true}, "GOGC=200": {false, true}, "GOMEMLIMIT=1GiB": {false, true},
		"GOMAXPROCS=2": {true, false}, "GOGCTRACE=1": {true, true},
	} {
		before := runtime.GOMAXPROCS(0)
		set.scheduler = set.scheduler && before >= runtime.NumCPU() // otherwise the container has a CPU quota
		Tune([]string{environ})(Tuning{GCPercent: 77, Oversubscribe: true})
		collector, scheduler := debug.SetGCPercent(100) == 77, runtime.GOMAXPROCS(0) > before
		if collector != set.collector || scheduler != set.scheduler {
			t.Errorf("%s: the collector was set %v, want %v; the scheduler %v, want %v",
				environ, collector, set.collector, scheduler, set.scheduler)
		}
		processors.Oversubscribe(false)
	}
}
