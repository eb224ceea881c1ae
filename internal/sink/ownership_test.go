package sink

import "testing"

// The tests of whole sinks cover the usual order of events. This test covers the orders that occur
// only in a race.
func TestOwnershipHandlesRacingEvents(t *testing.T) {
	type events = []ownershipEvent
	for _, tt := range []struct {
		name   string
		from   ownership
		events events
		want   ownership
	}{
		{"a late grant does not outlive the lease", owned, events{claimGranted, leaseGone}, unowned},
		{"a lost queue is not handed off", owned, events{leaseGone, handoffRequested}, unowned},
		{"a handoff survives reacquiring the lease", handingOff, events{leaseAcquired}, handingOff},
		{"a late deadline does not force the next handoff", owned, events{handoffForced, handoffRequested}, handingOff},
		{"a claim that succeeds during shutdown is drained", claimable, events{shutdownBegun, leaseAcquired}, draining},
		{"nothing is claimed during shutdown", owned, events{shutdownBegun, leaseGone, claimGranted}, stopped},
	} {
		got := tt.from
		for _, event := range tt.events {
			got = got.next(event)
		}
		if got != tt.want {
			t.Errorf("%s: got state %d, want %d", tt.name, got, tt.want)
		}
	}
}
