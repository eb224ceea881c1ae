package broker

import "testing"

// At a tick, the flush loop flushes a large amount of data at once, and a small amount after six
// ticks. If files await deletion, it flushes any amount. It never flushes if there is no data.
func TestFlushDue(t *testing.T) {
	for _, c := range []struct {
		unflushed  int64
		ticks      int
		idle       bool
		reclaiming bool
		due        bool
	}{
		{unflushed: 0, ticks: 1},
		{unflushed: 0, ticks: 100},
		{unflushed: 0, ticks: 100, reclaiming: true},
		{unflushed: 1, ticks: 1},
		{unflushed: 1, ticks: maxFlushDelayTicks - 1},
		{unflushed: 1, ticks: idleFlushTicks - 1, idle: true},
		{unflushed: 1, ticks: idleFlushTicks, idle: true, due: true},
		{unflushed: 1, ticks: maxFlushDelayTicks, due: true},
		{unflushed: 1, ticks: maxFlushDelayTicks + 1, due: true},
		{unflushed: 1, ticks: 1, reclaiming: true, due: true},
		{unflushed: smallFlushBytes - 1, ticks: 1},
		{unflushed: smallFlushBytes, ticks: 1, due: true},
		{unflushed: flushBytes, ticks: 1, due: true},
	} {
		if got := flushDue(c.unflushed, c.ticks, c.reclaiming, !c.idle); got != c.due {
			t.Errorf("flushDue(%d, %d, %v) = %v", c.unflushed, c.ticks, c.reclaiming, got)
		}
	}
}
