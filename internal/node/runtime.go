package node

import (
	"runtime/debug"
	"strings"

	"queen/internal/node/processors"
)

// Tune returns an Options.Tune for a process that runs a single node. It does not override what the
// environment configures: the garbage collector (GOGC, GOMEMLIMIT) or the scheduler (GOMAXPROCS).
func Tune(environ []string) func(Tuning) {
	tuneGC := true
	tuneProcs := true
	for _, entry := range environ {
		if _, value, _ := strings.Cut(entry, "="); strings.TrimSpace(value) == "" {
			continue // a blank value counts as unset
		}
		tuneGC = tuneGC && !strings.HasPrefix(entry, "GOGC=") && !strings.HasPrefix(entry, "GOMEMLIMIT=")
		tuneProcs = tuneProcs && !strings.HasPrefix(entry, "GOMAXPROCS=")
	}

	return func(t Tuning) {
		if tuneGC {
			debug.SetGCPercent(t.GCPercent)
		}
		if tuneProcs {
			processors.Oversubscribe(t.Oversubscribe)
		}
	}
}
