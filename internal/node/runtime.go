package node

import (
	"runtime/debug"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"queen/internal/processors"
)

// Memory returns how many bytes the process may use: the limit of its container, or what the
// machine has; 0 when neither is known.
func Memory() uint64 {
	n, err := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)()
	if err != nil {
		return 0
	}
	return n
}

// Tune returns the function that sets Go's runtime for the one node of a process (Options.Tune). It
// leaves alone what the environment sets: the garbage collector (GOGC, GOMEMLIMIT) or the
// processors (GOMAXPROCS).
func Tune(environ []string) func(Tuning) {
	collector := true
	scheduler := true
	for _, set := range environ {
		collector = collector && !strings.HasPrefix(set, "GOGC=") && !strings.HasPrefix(set, "GOMEMLIMIT=")
		scheduler = scheduler && !strings.HasPrefix(set, "GOMAXPROCS=")
	}
	return func(t Tuning) {
		if collector {
			debug.SetGCPercent(t.Percent)
		}
		if scheduler {
			processors.Extra(t.Extra)
		}
	}
}
