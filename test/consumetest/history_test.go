package consumetest

import (
	"strings"
	"testing"
	"time"
)

func TestHistoryFindsEachViolation(t *testing.T) {
	key := cursorKey{partitionKey: partitionKey{queue: JobsQueue, partition: "p0"}, group: ackGroup}
	var h *history
	var now time.Time

	deliverSince := func(called instant, offsets ...int64) *delivery {
		d := &delivery{cursor: key, called: called, returned: h.tick()}
		for _, offset := range offsets {
			d.messages = append(d.messages, message{Offset: offset, Data: "a"})
		}
		h.addDelivery(d)
		return d
	}
	deliver := func(offsets ...int64) *delivery { return deliverSince(h.tick(), offsets...) }
	complete := func(d *delivery, end int64) {
		h.beginAck(d, end)
		h.confirm(key, end)
	}

	for _, c := range []struct {
		name string
		run  func()
		want string // part of the first violation; "" means none
	}{
		{name: "in order", run: func() { complete(deliver(0, 1), 2); deliver(2) }},
		{name: "an unknown ack took effect", run: func() { h.beginAck(deliver(0), 1); deliver(1) }},
		{name: "an unknown ack had no effect", run: func() { h.beginAck(deliver(0), 1); deliver(0) }},
		{name: "an expired lease", run: func() { deliver(0); now = now.Add(leaseTime); deliver(0) }},
		{name: "a late response", run: func() {
			called := h.tick()
			now = now.Add(leaseTime)
			complete(deliver(0), 1)
			deliverSince(called, 0)
		}},
		{name: "a live lease", run: func() { deliver(0); deliver(0) }, want: "two live leases"},
		{name: "completed again", run: func() { complete(deliver(0), 1); deliver(0) }, want: "an ack was undone"},
		{name: "a gap", run: func() { complete(deliver(0), 1); deliver(2) }, want: "out of order"},
		{name: "a gap in a batch", run: func() { deliver(0, 2) }, want: "out of order"},
		{name: "never delivered", run: func() { h.checkPartition(key.partitionKey, []string{"a"}) }, want: "0 of 1"},
		{name: "an unknown timer", run: func() { h.timers["a"] = false; h.checkTimers(nil) }},
		{name: "a lost timer", run: func() { h.timers["a"] = true; h.checkTimers(nil) }, want: "does not exist"},
		{name: "a dead letter twice", want: "exists twice", run: func() {
			letter := letterKey{cursorKey: key}
			h.addNack(letter, true)
			h.checkLetters([]letterKey{letter, letter})
		}},
	} {
		h = newHistory(func() time.Time { return now })
		c.run()
		got := h.violations
		if (len(got) == 0) != (c.want == "") || (c.want != "" && !strings.Contains(got[0], c.want)) {
			t.Errorf("%s: violations %q, want %q", c.name, got, c.want)
		}
	}
}
