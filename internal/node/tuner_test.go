package node

import (
	"slices"
	"testing"
)

// When the sinks hold their whole budget, the heap may grow by at most 32 MiB between collections.
// That holds for budgets of up to 512 MiB.
func TestGCPercentBoundsHeapGrowth(t *testing.T) {
	for _, c := range []struct{ held, percent int }{ // MiB
		{0, 100}, {32, 100}, {33, 50}, {64, 50}, {65, 25}, {128, 25}, {256, 12}, {257, 6}, {512, 6}, {1 << 20, 6},
	} {
		if got := gcPercent(int64(c.held)<<20, int64(c.held)<<20); got != c.percent {
			t.Errorf("%d MiB held: %d %%, want %d", c.held, got, c.percent)
		}
		if grows := c.held * c.percent / 100; grows > 32 && c.held <= 512 {
			t.Errorf("%d MiB held: the heap grows by %d MiB", c.held, grows)
		}
	}
}

// The tuner calls its set function only when a setting changes: immediately when the held memory
// grows, and at the next poll when it shrinks.
func TestTunerAppliesOnlyChanges(t *testing.T) {
	var applied []Tuning
	u := newTuner(func(n Tuning) { applied = append(applied, n) }, 0)
	want := func(step string, want ...Tuning) {
		t.Helper()
		if !slices.Equal(applied, want) {
			t.Errorf("%s: got %v, want %v", step, applied, want)
		}
		applied = nil
	}
	want("startup restores the defaults", Tuning{100, false})

	u.onPoll(1)
	for _, held := range []int64{0, 10 << 20, 100 << 20, 110 << 20, 700 << 20, 10 << 20, 0, 10 << 20, 0} {
		u.setHeld(held)
	}
	want("windows", Tuning{100, true}, Tuning{25, true}, Tuning{6, true})

	u.setHeld(70 << 20)
	u.onPoll(1)
	want("poll while a window is being written", Tuning{25, true})
	u.setHeld(0)
	u.onPoll(1)
	want("poll after the window", Tuning{100, false})

	// GOGC is halved while the node is idle. Writing a window ends the idle state immediately, and
	// only a poll can make the node idle again.
	for _, step := range []func(){
		func() { u.onPoll(1) }, func() { u.onPoll(0) }, func() { u.onPoll(0) }, func() { u.setHeld(1) },
		func() { u.setHeld(0) }, func() { u.onPoll(0) },
		func() { u.setHeld(1) }, func() { u.onPoll(0) }, func() { u.setHeld(0) }, func() { u.onPoll(2) },
		func() { u.onPoll(0) }, func() { u.onPoll(2) },
	} {
		step()
	}
	want("idle", Tuning{50, false}, Tuning{100, false}, Tuning{50, false}, Tuning{100, false}, Tuning{50, false},
		Tuning{100, false})

	u.setHeld(1)
	u.onPoll(0)
	want("a backfill", Tuning{100, true}, Tuning{100, false})
}

func TestUnusedReservationsLeaveRoomForGarbage(t *testing.T) {
	u := newTuner(func(Tuning) {}, 512<<20)
	u.setHeld(512 << 20)
	for live, want := range map[int64]int{100: 100, 250: 50, 400: 12, 2000: 6} { // MiB
		u.setLive(live << 20)
		if u.current.GCPercent != want {
			t.Errorf("%d MiB are live: GOGC is %d, want %d", live, u.current.GCPercent, want)
		}
	}
}
