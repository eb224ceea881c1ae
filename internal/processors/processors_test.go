package processors_test

import (
	"runtime"
	"testing"

	"queen/internal/processors"
)

// TestQuota checks that a process that may use fewer processors than the machine has gets no extra
// ones.
func TestQuota(t *testing.T) {
	if runtime.NumCPU() == 1 {
		t.Skip("a machine of one processor has no part of it")
	}
	defer runtime.SetDefaultGOMAXPROCS()
	n := runtime.NumCPU() - 1
	runtime.GOMAXPROCS(n)
	processors.Extra(true)
	if got := runtime.GOMAXPROCS(0); got != n || processors.Count() != n {
		t.Errorf("GOMAXPROCS %d, want %d", got, n)
	}
}

// TestExtra checks that the scheduler gets extra processors while they are wanted, and that code
// that counts processors does not see them.
func TestExtra(t *testing.T) {
	runtime.SetDefaultGOMAXPROCS()
	n, extra := runtime.GOMAXPROCS(0), 4
	if n < runtime.NumCPU() { // a quota
		extra = 0
	}
	for _, on := range []bool{false, true, true, false, false, true, false} {
		processors.Extra(on)
		want := n
		if on {
			want += extra
		}
		if got := runtime.GOMAXPROCS(0); got != want || processors.Count() != n {
			t.Errorf("extra %v: GOMAXPROCS %d, want %d; %d processors, want %d", on, got, want, processors.Count(), n)
		}
	}
}
