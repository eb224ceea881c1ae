package raftnode

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/raftlog"
)

// One history may have a command where the other has the no-op or the barrier of an election.
func TestEntriesOfDifferentTypesShowAnotherHistory(t *testing.T) {
	at := time.Unix(1, 0)
	entries := []raft.Log{
		{Type: raft.LogCommand, Data: []byte("a")}, {Type: raft.LogCommand, Data: []byte("b")},
		{Type: raft.LogNoop, AppendedAt: at}, {Type: raft.LogBarrier, AppendedAt: at},
	}

	for i, own := range entries {
		own.Index, own.Term = 1, 3
		n := &Node{raftLog: raftlog.New(raft.NewInmemStore(), raftlog.Options{CacheBytes: -1})}
		if err := n.raftLog.StoreLog(&own); err != nil {
			t.Fatal(err)
		}

		for j, other := range entries {
			if got := n.hasOtherEntry(1, 3, entryChecksum(&other)); got != (i != j) {
				t.Errorf("entry %d against entry %d: other = %v", i, j, got)
			}
		}
		if n.hasOtherEntry(1, 3, entryChecksum(&raft.Log{Type: raft.LogNoop})) {
			t.Errorf("entry %d differs from an entry that the leader has truncated", i)
		}
	}
}
