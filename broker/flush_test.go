package broker

import "testing"

// A tick flushes a large backlog at once, a small one after six ticks, and any backlog if files
// await deletion. It never flushes without data.
func TestFlushDue(t *testing.T) {
	for _, c := range []struct {
		unflushed  int64
		ticks      int
		reclaiming bool
		due        bool
	}{
		{unflushed: 0, ticks: 1},
		{unflushed: 0, ticks: 100},
		{unflushed: 0, ticks: 100, reclaiming: true},
		{unflushed: 1, ticks: 1},
		{unflushed: 1, ticks: maxFlushDelayTicks - 1},
		{unflushed: 1, ticks: maxFlushDelayTicks, due: true},
		{unflushed: 1, ticks: maxFlushDelayTicks + 1, due: true},
		{unflushed: 1, ticks: 1, reclaiming: true, due: true},
		{unflushed: smallFlushBytes - 1, ticks: 1},
		{unflushed: smallFlushBytes, ticks: 1, due: true},
		{unflushed: flushBytes, ticks: 1, due: true},
	} {
		if got := flushDue(c.unflushed, c.ticks, c.reclaiming); got != c.due {
			t.Errorf("flushDue(%d, %d, %v) = %v", c.unflushed, c.ticks, c.reclaiming, got)
		}
	}
}
