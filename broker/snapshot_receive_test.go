package broker

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	appendsBeforeStop = 40  // appends that node 3 has
	appendsMissed     = 60  // further appends that it misses
	appendsInSnapshot = 100 // appends in the snapshot of the others
)

// The test simulates a power loss before each disk write, from the start of a snapshot transfer
// until the node has restarted from the snapshot. While it is cut off from the other nodes, the
// node must start with its old state, with the snapshot's state, or suspended. Once reconnected, it
// must catch up.
func TestPowerLossWhileReceivingSnapshot(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()

		recorder := newCrashRecorder(3)
		recorder.captureEveryWrite(false)
		c.disks[3], c.wals[3] = recorder.disk, recorder.wal
		c.configure = func(id int, opts *Options) {
			if c.disks[id] == recorder.disk {
				opts.FS = errorfs.Wrap(recorder.disk, recorder)
			}
		}
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}

		c.makeNode3Lag()
		recorder.captureEveryWrite(true)
		c.catchUpNode3("without a power loss")
		recorder.captureEveryWrite(false)
		c.stop(3)

		want := c.appends(1, "orders")
		old, suspended, restored := 0, 0, 0
		images := sampleCrashImages(recorder.images)
		for _, m := range images {
			c.disks[3], c.wals[3] = m.disk, m.wal
			c.isolate(3, true)
			c.start(3, false)

			got := c.appends(3, "orders")
			if n := len(got); c.nodes[3].Status().Suspended != "" {
				suspended++
			} else if n == appendsBeforeStop {
				old++
			} else if n == appendsInSnapshot {
				restored++
			} else {
				t.Errorf("%s: node 3 starts with %d appends", m.name, n)
			}
			if !slices.Equal(got, want[:len(got)]) {
				t.Errorf("%s: node 3 starts with the wrong appends", m.name)
			}

			c.isolate(3, false)
			c.catchUpNode3(m.name)
			c.stop(3)
		}

		t.Logf("%d of %d crash points: %d with the old state, %d suspended, %d with the new state",
			len(images), len(recorder.images), old, suspended, restored)
		if old == 0 || suspended < 10 || restored < 10 {
			t.Error("setup: too few crash points with some outcome")
		}
	})
}

// sampleCrashImages keeps every crash point around the steps that install a snapshot, and every
// fifth of the others.
func sampleCrashImages(images []crashImage) (kept []crashImage) {
	for i, m := range images {
		near := false
		for _, other := range images[max(0, i-1):min(len(images), i+2)] {
			near = near || strings.Contains(other.name, datadir.RestoreFile) ||
				strings.HasSuffix(other.name, "/"+datadir.SnapshotsDir) ||
				strings.Contains(other.name, "incoming/SNAPSHOT")
		}
		if near || i%5 == 0 {
			kept = append(kept, m)
		}
	}
	return kept
}

// A node installs a snapshot, and stops before it has stored a later entry. The node must be able
// to start from the snapshot any number of times, and then rejoin the other nodes.
func TestStartsWithEmptyLogAfterSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.makeNode3Lag()
		want := c.appends(1, "orders")
		c.start(3, false)
		c.restartOnRequest(3, false)
		<-c.restarts
		c.stopAll()

		startIsolated := func(stage string) {
			t.Helper()
			c.start(3, false)
			if got := c.appends(3, "orders"); !slices.Equal(got, want) {
				t.Errorf("%s: node 3 has %d appends, the snapshot %d", stage, len(got), len(want))
			}
			if s := c.nodes[3].Status(); s.FirstLog != 0 {
				t.Errorf("%s: the log has entries %d to %d", stage, s.FirstLog, s.LastLog)
			}
			c.stop(3)
		}

		startIsolated("from the snapshot")
		startIsolated("once more")
		c.start(1, false)
		c.start(2, false)
		c.catchUpNode3("with the others")

		// The log of the other nodes may start after node 3's snapshot, so node 3 may need another
		// snapshot.
		c.push(1, "p0", 9000, 1, 10)
		c.catchUpNode3("after another push")
	})
}

// clockJumpTrustDelay is the time after which a clock that jumped is trusted.
const clockJumpTrustDelay = time.Minute

// A node restored from a snapshot has the same state as the others, and stays in sync. The state
// includes transaction IDs in memory and on disk, an expiring lease, a queue that was deleted with
// an open window, and that queue's lost records. All nodes list that window identically.
func TestRestoredNodeHasSameStateAsPeers(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()

		start := time.Now()
		var clockOffset atomic.Int64
		c.configure = func(_ int, opts *Options) {
			opts.Elapsed = func() time.Duration { return time.Since(start) }
			opts.Now = func() time.Time { return start.Add(time.Since(start) + time.Duration(clockOffset.Load())) }
		}

		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)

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
		c.propose(2, command.KindDelete, command.Delete{Tenant: record.DefaultTenant, Queue: "held"}.Append(nil))
		pushHeld(10)

		time.Sleep(20 * time.Second) // the others no longer wait for node 3
		c.takeSnapshots()
		c.pushRange(10, 10)
		c.catchUpNode3("after log truncation")
		if at := c.nodes[3].Status().FirstLog; at == 1 {
			t.Fatalf("log of node 3 starts at entry %d: no snapshot was installed", at)
		}
		c.requireSameState("with a snapshot", 1, 2, 3)
		c.requireSameListing(id, 5)

		again, err := push(t.Context(), c.nodes[3], "orders", "many", 1<<20, 1000, 1)
		if err != nil || len(again.Appends[0].Duplicates) != 1000 {
			t.Errorf("pushed again: %+v, %v", again, err)
		}
		c.pushRange(5, 15) // the newest IDs are only in memory
		c.requireSameState("after duplicate pushes", 1, 2, 3)

		c.stop(3)
		c.start(3, false)
		c.waitReady(3)
		c.pushRange(5, 15)
		c.requireSameState("after another restart", 1, 2, 3)

		// Once the node accepts this clock jump, transaction IDs move to disk and the sink lease
		// expires.
		clockOffset.Store(int64(2 * time.Hour))
		time.Sleep(clockJumpTrustDelay + time.Second)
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
		if !errors.Is(err, sinkapi.ErrUnknownQueue) {
			t.Errorf("listing the deleted queue: got %v, want ErrUnknownQueue", err)
		}
	})
}
