package state_test

import (
	"slices"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
)

// blocksForPush flushes the state, applies a push that has only duplicates, and returns how many
// blocks pebble has read for the push.
func (n *node) blocksForPush(push command.Command) int64 {
	n.t.Helper()
	if err := n.Flush(); err != nil {
		n.t.Fatal(err)
	}
	before := n.BlocksRead()
	for _, a := range n.apply(1, push)[0].(*state.PushResult).Appends {
		if a.Base != -1 {
			n.t.Fatalf("a record was stored at offset %d", a.Base)
		}
	}
	return n.BlocksRead() - before
}

func TestRepeatedPushReadsEachEntryOnce(t *testing.T) {
	n := newNode(t)
	var items []item
	for _, partition := range numberedKeys("p", 100) {
		items = append(items, item{queue: "q", partition: partition, messages: numberedKeys("id", 100)})
	}
	push := pushCmd(new(uint32), 0, items...)
	n.apply(1, push)
	// The IDs are in 16 entries of 9 blocks each. The limit leaves room for neighbouring blocks.
	if blocks := n.blocksForPush(push); blocks > 500 {
		t.Errorf("%d blocks read for 10,000 duplicates", blocks)
	}
}

func TestCopiesOfAnIDDoNotSlowDownItsLookup(t *testing.T) {
	n := newNode(t)
	window := func(seconds string) command.Command {
		return configureCmd(command.Configure{Queue: "q", Options: parseOptions("dedupWindowSeconds " + seconds)})
	}
	push := pushCmd(new(uint32), 0, item{queue: "q", partition: "p", messages: slices.Repeat([]string{"id=1"}, 5000)})
	n.apply(1, window("0"), push, push, window("3600"))
	if blocks := n.blocksForPush(push); blocks > 10 {
		t.Errorf("%d blocks read", blocks)
	}
	stored, err := n.Dump()
	if err != nil || len(stored) > 2000 {
		t.Errorf("the state has %d bytes as text, %v", len(stored), err)
	}
}

// Copies of a repeated transaction ID that are stored one at a time can make an entry huge. The
// first lookup in such an entry rewrites the entry without the older copies.
func TestOversizedEntryIsRewrittenByItsFirstReader(t *testing.T) {
	n := newNode(t)
	n.apply(1, pushCmd(new(uint32), 0, item{queue: "q", partition: "p", messages: []string{"id=1"}}))
	var original []byte
	if _, err := n.ScanReplicated(func(key, value []byte) {
		if key[0] == 'I' {
			original = slices.Clone(value)
		}
	}); err != nil {
		t.Fatal(err)
	}

	want, _ := n.Dump()
	replicated, _ := n.DumpReplicated()
	if err := n.CorruptLastEntry('I', slices.Repeat(original, 20_000)); err != nil {
		t.Fatal(err)
	}
	if got, err := n.DumpReplicated(); err != nil || got != replicated {
		t.Errorf("the copies count as replicated state, %v", err)
	}

	n.read(func(r *state.Reader) {
		at, _ := r.Locate(tenantOne, 1)
		if _, found, err := r.FindMessage(at, []byte("id")); !found {
			t.Errorf("not found, %v", err)
		}
	})
	if got, err := n.Dump(); err != nil || got != want {
		t.Errorf("the state has %d bytes as text, want %d, %v", len(got), len(want), err)
	}
}
