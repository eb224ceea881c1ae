package state_test

import (
	"testing"

	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
)

func TestStallOfAGroupStartsAgainAfterARestart(t *testing.T) {
	fs := crashdisk.New()
	n := openNode(t, fs, 1)
	var next uint32
	n.apply(1e15, pushCmd(&next, 0, item{queue: "q", partition: "p", messages: []string{"a=1", "b=2", "c=3"}}))
	n.apply(1e15+600e6, popCmd("q", consume.Pop{Group: "g", Batch: 1}))
	completed := n.Now()
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	n.close()

	n = openNode(t, fs, 2)
	defer n.close()
	var since record.Micros
	n.read(func(r *state.Reader) { since = r.Consumers(r.QueueIDs()[0]).Group("g").Progress(0).StalledSince })
	if since != completed {
		t.Errorf("stalled since %d, although the group completed a message at %d", since, completed)
	}
}
