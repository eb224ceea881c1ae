package broker

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// requireSameState waits until the nodes have applied the same index, and checks that their
// replicated state is identical.
func (c *testCluster) requireSameState(stage string, ids ...int) {
	c.t.Helper()
	for range 1000 {
		synctest.Wait()
		entries, applied := map[int][]string{}, map[uint64]bool{}
		for _, id := range ids {
			at, err := c.nodes[id].State().Shared(func(key, value []byte) {
				entries[id] = append(entries[id], fmt.Sprintf("%c %x = %x", key[0], key[1:], value))
			})
			if err != nil {
				c.t.Fatalf("%s: node %d: %v", stage, id, err)
			}
			applied[at] = true
		}
		if len(applied) > 1 {
			time.Sleep(7 * time.Millisecond)
			continue
		}
		for _, id := range ids[1:] {
			if a, b := strings.Join(entries[ids[0]], "\n"), strings.Join(entries[id], "\n"); a != b {
				c.t.Errorf("%s: states of nodes %d and %d differ: %d and %d entries, first difference: %s",
					stage, ids[0], id, len(entries[ids[0]]), len(entries[id]),
					firstDifference(entries[ids[0]], entries[id]))
			}
		}
		return
	}
	c.t.Fatalf("%s: nodes %v did not reach the same applied index", stage, ids)
}

func firstDifference(a, b []string) string {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return fmt.Sprintf("%.200s\nand\n%.200s", a[i], b[i])
		}
	}
	return "extra entries at the end"
}

// putSinkEntry writes one of the sink's KV entries through a node.
func (c *testCluster) putSinkEntry(id int, queue, name, value string, ttl time.Duration) {
	c.t.Helper()
	op := sinkapi.Op{
		Kind: sinkapi.OpPut, Key: "s3:default:" + queue + ":" + name, Value: json.RawMessage(value), TTL: ttl,
		Forever: ttl == 0,
	}
	_, conflict, err := c.nodes[id].KV(record.DefaultTenant).Batch(c.t.Context(), []sinkapi.Op{op})
	if err != nil || conflict != nil {
		c.t.Fatalf("put %s of %s: %v %v", name, queue, conflict, err)
	}
}

// propose proposes a command through a node.
func (c *testCluster) propose(id int, kind command.Kind, body []byte) any {
	c.t.Helper()
	response, err := c.nodes[id].Propose(c.t.Context(), kind, body)
	if err != nil {
		c.t.Fatalf("%v: %v", kind, err)
	}
	return response
}

// clockJumpTrustDelay is the time after which a clock that jumped is trusted.
const clockJumpTrustDelay = time.Minute

// A node restored from a snapshot has the same state as the others, and stays in sync. The state
// includes transaction IDs in memory and on disk, an expiring lease, a queue that was deleted with
// an open window, and its lost records. All nodes list that window identically.
func TestRestoredNodeHasSameStateAsPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		start := time.Now()
		var clockOffset atomic.Int64
		c.configure = func(_ int, o *Options) {
			o.Elapsed = func() time.Duration { return time.Since(start) }
			o.Now = func() time.Time { return start.Add(time.Since(start) + time.Duration(clockOffset.Load())) }
		}
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)
		tenant, err := parseTenantID(record.DefaultTenant)
		if err != nil {
			t.Fatal(err)
		}
		c.pushRange(0, 10)
		c.requireSameState("three nodes", 1, 2, 3)
		c.stop(3)
		const numIDs = 70_000 // more than fit in memory
		c.push(1, "many", 1<<20, numIDs, 1)
		pushHeld := func(first uint64) {
			t.Helper()
			if _, err := push(t.Context(), c.nodes[1], "held", "p", first, 5, 10); err != nil {
				t.Fatal(err)
			}
		}
		pushHeld(0)
		c.putSinkEntry(1, "held", "lease", `{"instance":"a","incarnation":"b","sinceMs":1}`, 30*time.Second)
		c.putSinkEntry(2, "held", "start", `{"start":"earliest","wait":0}`, 0)
		c.putSinkEntry(2, "held", "intent", fmt.Sprintf(`{"k":1,"tStart":0,"tEnd":%d}`, c.nodes[2].State().Now()), 0)
		pushHeld(5)
		id := c.queueID(1, "held")
		c.propose(2, command.KindDelete, command.Delete{Tenant: tenant, Queue: "held"}.Append(nil))
		pushHeld(10)
		time.Sleep(20 * time.Second) // the others no longer wait for node 3
		c.takeSnapshots()
		c.pushRange(10, 10)
		c.catchUpNode3("after log truncation")
		if at := c.nodes[3].Status().FirstLog; at < 5 {
			t.Fatalf("log of node 3 starts at entry %d: no snapshot was installed", at)
		}
		c.requireSameState("with a snapshot", 1, 2, 3)
		c.requireSameListing(id, 5)
		again, err := push(t.Context(), c.nodes[3], "orders", "many", 1<<20, 1000, 1)
		if err != nil || len(again.Appends[0].Dups) != 1000 {
			t.Errorf("pushed again: %+v, %v", again, err)
		}
		c.pushRange(5, 15) // the newest IDs are only in memory
		c.requireSameState("after duplicate pushes", 1, 2, 3)
		c.stop(3)
		c.start(3, false)
		c.waitReady(3)
		c.pushRange(5, 15)
		c.requireSameState("after another restart", 1, 2, 3)
		clockOffset.Store(int64(2 * time.Hour))       // transaction IDs move to disk,
		time.Sleep(clockJumpTrustDelay + time.Second) // and the lease expires
		c.putSinkEntry(3, "held", "committed",
			fmt.Sprintf(`{"k":1,"tEnd":%q,"manifest":"m","records":5,"bytes":9,"committedAtMs":1}`,
				c.nodes[3].State().Now().ISO()), 0)
		for n := range 3 {
			c.push(1+n, "many", uint64(1<<20+numIDs+n), 1, 1)
		}
		c.requireSameState("after the window is committed", 1, 2, 3)
		if c.queueID(3, "held") == id {
			t.Error("queue was not recreated")
		}
		_, err = c.nodes[3].Log(record.DefaultTenant).Listing(t.Context(), id, "default", 1)
		if !errors.Is(err, errNoQueue) {
			t.Errorf("listing the deleted queue: got %v, want errNoQueue", err)
		}
	})
}

// requireSameListing lists the open window of a queue on each node, and checks that the results are
// the same.
func (c *testCluster) requireSameListing(queue record.QueueID, records int64) {
	c.t.Helper()
	listings := map[string]bool{}
	for id := 1; id <= 3; id++ {
		list, err := c.nodes[id].Log(record.DefaultTenant).Listing(c.t.Context(), queue, "default", 1)
		if err != nil || list.Records != records {
			c.t.Errorf("node %d lists %d records: %v", id, list.Records, err)
		}
		text := fmt.Sprint(list.Start, list.End, list.Partitions, list.Lost)
		for _, a := range list.Appends {
			text += fmt.Sprint(" ", a.Partition, a.Checksum)
		}
		listings[text] = true
	}
	if len(listings) != 1 {
		c.t.Errorf("nodes returned %d different listings for one window", len(listings))
	}
}

// queueID returns the ID of a queue.
func (c *testCluster) queueID(id int, queue string) (found record.QueueID) {
	c.t.Helper()
	tenant, err := parseTenantID(record.DefaultTenant)
	if err == nil {
		err = c.nodes[id].State().Read(func(r *state.Reader) error {
			if row, ok := r.Queue(tenant, queue); ok {
				found = row.ID
			}
			return nil
		})
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return found
}
