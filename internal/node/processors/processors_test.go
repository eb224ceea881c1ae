package processors_test

import (
	"runtime"
	"testing"

	"queen/internal/node/processors"
)

// TestCPUQuotaDisablesOversubscription checks that GOMAXPROCS is not raised if the process may use
// fewer CPUs than the machine has.
func TestCPUQuotaDisablesOversubscription(t *testing.T) {
	if runtime.NumCPU() == 1 {
		t.Skip("needs at least two CPUs")
	}
	defer runtime.SetDefaultGOMAXPROCS()
	n := runtime.NumCPU() - 1
	runtime.GOMAXPROCS(n)
	processors.Oversubscribe(true)
	if got := runtime.GOMAXPROCS(0); got != n || processors.Count() != n {
		t.Errorf("GOMAXPROCS %d, want %d", got, n)
	}
}

// TestOversubscribeDoesNotChangeCount checks that Oversubscribe raises and restores GOMAXPROCS, and
// that Count does not include the extra processors.
func TestOversubscribeDoesNotChangeCount(t *testing.T) {
	runtime.SetDefaultGOMAXPROCS()
	n, extra := runtime.GOMAXPROCS(0), 4
	if n < runtime.NumCPU() { // the container has a CPU quota
		extra = 0
	}
	for _, on := range []bool{false, true, true, false, false, true, false} {
		processors.Oversubscribe(on)
		want := n
		if on {
			want += extra
		}
		if got := runtime.GOMAXPROCS(0); got != want || processors.Count() != n {
			t.Errorf("extra %v: GOMAXPROCS %d, want %d; %d processors, want %d", on, got, want, processors.Count(), n)
		}
	}
}
