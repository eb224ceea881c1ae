package api

import (
	"bytes"
	"testing"
)

// leaseRepeatedID leases the messages x, y, x and z, at the offsets 0 to 3. Another x at offset 4 is
// not leased.
func leaseRepeatedID(t *testing.T) (*fixture, []popped) {
	t.Helper()
	f := newFixture(t, nil)
	f.setOptions(t, `"dedupWindowSeconds":0`)
	f.pushIDs(t, "a", "x", "y")
	f.pushIDs(t, "a", "x", "z")
	m := f.pop(t, "", "x y x z")
	f.pushIDs(t, "a", "x")
	return f, m
}

func TestAckOffsetChoosesAmongRepeatedIDs(t *testing.T) {
	for route, body := range map[string]func(popped) string{
		"ack":       func(m popped) string { return toJSON(m) },
		"ack/batch": func(m popped) string { return `{"acknowledgments":[` + toJSON(m) + `]}` },
		"transaction": func(m popped) string {
			m.Type = "ack"
			return operations(toJSON(m))
		},
	} {
		t.Run(route, func(t *testing.T) {
			f, m := leaseRepeatedID(t)
			ack := m[2].withOffset("2").as("dlq")
			f.contains(t, 200, "POST "+route, body(ack), `"success":true`)
			f.ack(t, "dlq", ack) // as after a lost response
			f.contains(t, 200, "GET dlq", "", `"total":1`)
			f.pop(t, "", "z x")
		})
	}
}

func TestAckOffsetIsOtherwiseIgnored(t *testing.T) {
	for _, offset := range []string{"1", "4", "-2", "99999999999999999999", "2.5", `"2"`, "null", `{"low":2}`} {
		t.Run(offset, func(t *testing.T) {
			f, m := leaseRepeatedID(t)
			f.ack(t, "unresolv", popped{TransactionID: "w", PartitionID: m[0].PartitionID}.withOffset(offset))
			f.ack(t, "dlq", m[0].withOffset(offset).as("dlq"))
			f.pop(t, "", "y x z x")
		})
	}
}

func TestAckOffsetWorksAcrossRequestsAndNodes(t *testing.T) {
	f, m := leaseRepeatedID(t)
	other := f.nodeWithKey(t, nil, &bytes.Buffer{})
	first := m[0].withOffset("0")
	second := m[2].withOffset("2")
	f.ack(t, "ok", first)
	other.ack(t, "noop noop", first, first)
	other.ack(t, "ok", second)
	f.ack(t, "noop", second)
	f.ack(t, "ok", m[3].withOffset("3"))

	// A late repeat must not complete the x of the next lease.
	next := f.pop(t, "", "x")
	f.ack(t, "lease", second)
	f.ack(t, "ok", next[0].withOffset("4"))
}

func TestAckOffsetOfARemovedMessageSettlesNoOtherMessage(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"dedupWindowSeconds":0,"leaseTime":3600`)
	f.pushIDs(t, "a", "x")
	f.clock += 5 * 3600e6
	f.pushIDs(t, "a", "x")
	m := f.pop(t, "", "x x")
	f.setOptions(t, `"maxWaitTimeSeconds":3600`)
	f.retain(t)

	other := f.nodeWithKey(t, nil, &bytes.Buffer{})
	other.ack(t, "ok", m[0].withOffset("0").as("dlq"))
	f.pop(t, "", "x")
}
