package broker

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/raftnode"
	"queen/broker/snapshot"
)

const (
	appendsBeforeStop = 40  // appends that node 3 has
	appendsMissed     = 60  // further appends that it misses
	appendsInSnapshot = 100 // appends in the snapshot of the others
)

// makeNode3Lag stops node 3 after some appends, and continues without it until the others have
// truncated their logs past its last entry.
func (c *testCluster) makeNode3Lag() {
	c.t.Helper()
	c.waitReady(1, 2, 3)
	c.pushRange(0, appendsBeforeStop)
	time.Sleep(time.Second)
	c.stop(3)
	c.pushRange(appendsBeforeStop, appendsMissed)
	time.Sleep(20 * time.Second) // the others no longer wait for node 3
	c.takeSnapshots()
}

// pushRange pushes appends n, n+1, ... through node 1.
func (c *testCluster) pushRange(n, count int) {
	c.t.Helper()
	for i := n; i < n+count; i++ {
		c.push(1, fmt.Sprint("p", i%5), uint64(i*4), 4, 300)
	}
}

// takeSnapshots takes a snapshot on nodes 1 and 2 and truncates their logs.
func (c *testCluster) takeSnapshots() {
	c.t.Helper()
	for _, id := range []int{1, 2} {
		if err := c.nodes[id].takeSnapshot(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// readSnapshot returns the manifest and the wire format of a node's newest snapshot.
func (c *testCluster) readSnapshot(id int) (*snapshot.Manifest, []byte) {
	c.t.Helper()
	from := c.nodes[id]
	m := from.snapshots.newest
	r, err := snapshot.Send(from.disk, snapshot.At(from.disk, from.snapshotsPath(), m))
	if err != nil {
		c.t.Fatal(err)
	}
	stream, err := io.ReadAll(r)
	if err := r.Close(); err != nil {
		c.t.Error(err)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return m, stream
}

func pointOf(m *snapshot.Manifest) raftnode.Point {
	return raftnode.Point{Term: m.Term, MembersAt: m.MembersAt, Members: m.Members}
}

// receiveSnapshot delivers a snapshot to a running node.
func (c *testCluster) receiveSnapshot(id int, m *snapshot.Manifest, stream []byte) {
	c.t.Helper()
	in, err := snapshotTransfer{broker: c.nodes[id]}.Receive(m.Applied, pointOf(m))
	if err == nil {
		_, err = io.Copy(in, bytes.NewReader(stream))
	}
	if err == nil {
		err = in.Keep()
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// catchUpNode3 starts node 3, restarts it on request, and waits until it has the same appends as
// node 1.
func (c *testCluster) catchUpNode3(stage string) {
	c.t.Helper()
	if c.nodes[3] == nil {
		c.start(3, false)
	}
	for startTime := time.Now(); ; {
		select {
		case <-c.nodes[3].Settled():
			if slices.Equal(c.appends(3, "orders"), c.appends(1, "orders")) {
				return
			}
		default:
		}
		if time.Since(startTime) > 2*time.Minute {
			c.t.Fatalf("%s: node 3 did not catch up: %+v", stage, c.nodes[3].Status())
		}
		select {
		case <-c.restarts:
			c.stop(3)
			c.start(3, false)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// The test simulates a power loss before each disk write, from the start of a snapshot transfer
// until the node has restarted from it. In isolation, the node must start with either its old state
// or the snapshot's; once reconnected, it must catch up.
func TestPowerLossWhileReceivingSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		recorder := newCrashRecorder(3)
		recorder.captureEveryWrite(false)
		c.disks[3], c.wals[3] = recorder.disk, recorder.wal
		c.configure = func(id int, o *Options) {
			if c.disks[id] == recorder.disk {
				o.FS = errorfs.Wrap(recorder.disk, recorder)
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
		old, restored := 0, 0
		images := sampleCrashImages(recorder.images)
		for _, m := range images {
			c.disks[3], c.wals[3] = m.disk, m.wal
			c.isolate(3, true)
			c.start(3, false)
			got := c.appends(3, "orders")
			if n := len(got); n == appendsBeforeStop {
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
		t.Logf("%d of %d crash points: %d with the old state, %d with the new one",
			len(images), len(recorder.images), old, restored)
		if old < 10 || restored < 10 {
			t.Error("setup: want at least 10 crash points with each outcome")
		}
	})
}

// sampleCrashImages keeps every crash point around the steps that install a snapshot, and every
// fifth of the others.
func sampleCrashImages(images []crashImage) (kept []crashImage) {
	for i, m := range images {
		near := false
		for _, other := range images[max(0, i-1):min(len(images), i+2)] {
			near = near || strings.Contains(other.name, restoreFile) ||
				strings.HasSuffix(other.name, "/"+snapshotsDir) || strings.Contains(other.name, "incoming/SNAPSHOT")
		}
		if near || i%5 == 0 {
			kept = append(kept, m)
		}
	}
	return kept
}

// A node that installed a snapshot and stopped before storing a later entry starts from the
// snapshot any number of times, and then rejoins the others.
func TestStartsWithEmptyLogAfterSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.makeNode3Lag()
		m, stream := c.readSnapshot(1)
		want := c.appends(1, "orders")
		c.stop(1)
		c.stop(2)
		c.start(3, false)
		c.receiveSnapshot(3, m, stream)
		c.stop(3)
		startIsolated := func(stage string) {
			t.Helper()
			c.start(3, false)
			if got := c.appends(3, "orders"); !slices.Equal(got, want) {
				t.Errorf("%s: node 3 has %d appends, the snapshot %d", stage, len(got), len(want))
			}
			if last := c.nodes[3].Status().LastLog; last > m.Applied {
				t.Errorf("%s: the log ends at entry %d, the snapshot is at %d", stage, last, m.Applied)
			}
			c.stop(3)
		}
		startIsolated("from the snapshot")
		startIsolated("once more")
		c.start(1, false)
		c.start(2, false)
		c.catchUpNode3("with the others")
		c.push(1, "p0", 9000, 1, 10) // their log may start after node 3's snapshot, so it may need another
		c.catchUpNode3("after another push")
	})
}

// A node that is about to restart from a snapshot rejects an older one, and the same one again.
// Otherwise RESTORE would name the older one.
func TestStaleSnapshotIsRejectedWhileOneIsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.makeNode3Lag()
		older, _ := c.readSnapshot(1)
		c.pushRange(appendsInSnapshot, 20)
		c.takeSnapshots()
		newer, stream := c.readSnapshot(1)
		c.isolate(3, true)
		c.start(3, false)
		c.receiveSnapshot(3, newer, stream)
		for _, m := range []*snapshot.Manifest{older, newer} {
			if in, err := (snapshotTransfer{broker: c.nodes[3]}).Receive(m.Applied, pointOf(m)); err == nil {
				t.Errorf("snapshot at entry %d was accepted while %d is pending: %v",
					m.Applied, newer.Applied, in.Drop())
			}
		}
		c.stop(3)
		c.start(3, false)
		if got := c.nodes[3].State().Applied(); got != newer.Applied {
			t.Errorf("node 3 starts at entry %d, the snapshot is at %d", got, newer.Applied)
		}
		c.isolate(3, false)
		c.catchUpNode3("with the others")
	})
}
