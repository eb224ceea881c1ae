package processors_test

import (
	"runtime"
	"testing"

	"queen/internal/node/processors"
)

// TestCPUQuotaDisablesOversubscription checks that a process that may use fewer processors than the
// machine has gets no extra ones.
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

// TestOversubscribeDoesNotChangeCount checks that the scheduler gets extra processors while they
// are wanted, and that code that counts processors does not see them.
func TestOversubscribeDoesNotChangeCount(t *testing.T) {
	runtime.SetDefaultGOMAXPROCS()
	n, extra := runtime.GOMAXPROCS(0), 4
	if n < runtime.NumCPU() { // a quota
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
