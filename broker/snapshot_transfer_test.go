package broker

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// throttledConn is a connection that is limited to 30 kB/s while enabled.
type throttledConn struct {
	net.Conn
	enabled *atomic.Bool
}

func (s throttledConn) Write(b []byte) (done int, err error) {
	for len(b) > 0 && err == nil {
		k := len(b)
		if s.enabled.Load() {
			k = min(k, 3000)
			time.Sleep(time.Duration(k) * time.Second / 30_000)
		}
		var n int
		n, err = s.Conn.Write(b[:k])
		done, b = done+n, b[n:]
	}
	return done, err
}

// newLaggingCluster returns a cluster whose node 3 is down and will need a snapshot. Nodes 1 and 2
// have taken a snapshot. wrap is applied to each peer connection.
func newLaggingCluster(t *testing.T, wrap func(net.Conn) net.Conn) *testCluster {
	t.Helper()
	c := newCluster(t, 3)
	c.configure = func(_ int, opts *Options) {
		dial := opts.Cluster.Dial
		opts.Cluster.Dial = func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := dial(ctx, to)
			if err != nil {
				return nil, err
			}
			return wrap(conn), nil
		}
	}
	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.waitReady(1, 2, 3)
	c.push(1, "p", 0, 4, 100)
	time.Sleep(time.Second)
	c.stop(3)
	for n := range 100 {
		c.push(1, "p", uint64(4+n*4), 4, 12_000)
	}
	time.Sleep(20 * time.Second)
	c.takeSnapshots()
	return c
}

// startSlowTransfer returns a cluster in which a snapshot is slowly being sent to node 3. from is
// the sending node, and on switches the throttling on or off.
func startSlowTransfer(t *testing.T) (c *testCluster, from int, on *atomic.Bool) {
	t.Helper()
	on = &atomic.Bool{}
	c = newLaggingCluster(t, func(conn net.Conn) net.Conn { return throttledConn{Conn: conn, enabled: on} })
	on.Store(true)
	c.start(3, false)
	for range 300 {
		time.Sleep(100 * time.Millisecond)
		for _, id := range []int{1, 2} {
			if c.isSendingSnapshot(id) {
				time.Sleep(2 * time.Second)
				return c, id, on
			}
		}
	}
	t.Fatal("no snapshot is sent")
	return nil, 0, nil
}

// A snapshot can be read to its end while old files are being removed. Removal may take longer than
// the 10 s after which the receiver abandons a stalled stream.
func TestFileRemovalDoesNotBlockSnapshotStream(t *testing.T) {
	b := startBroker(t, diskOptions(t, t.TempDir()))
	mustPush(t, b, "q", "p", 0, 1)
	must(t, b.takeSnapshot())
	index, _, size, _ := snapshotTransfer{broker: b}.Latest()
	r, err := snapshotTransfer{broker: b}.Send(index)
	must(t, err)
	b.snapshots.mu.Lock() // as reclaim does
	read := make(chan int, 1)
	go func() {
		all, _ := io.ReadAll(r)
		read <- len(all)
	}()
	select {
	case n := <-read:
		if int64(n) != size {
			t.Errorf("%d of %d bytes", n, size)
		}
	case <-time.After(time.Minute):
		t.Error("reading the end of the snapshot is blocked")
	}
	b.snapshots.mu.Unlock()
	must(t, r.Close())
}

// closeLimit is how long a cluster member may take to stop. It covers a failed leadership transfer
// and the requests in flight.
const closeLimit = 20 * time.Second

// A snapshot transfer, which can take minutes, delays the shutdown of neither the sender nor the
// receiver.
func TestSnapshotTransferDoesNotDelayShutdown(t *testing.T) {
	for _, end := range []string{"sender", "receiver"} {
		t.Run(end, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, from, _ := startSlowTransfer(t)
				defer c.stopAll()
				id := from
				if end == "receiver" {
					id = 3
				}
				startTime := time.Now()
				c.stop(id)
				if took := time.Since(startTime); took > closeLimit {
					t.Errorf("node %d stopped after %s", id, took)
				}
			})
		})
	}
}

// A node that is receiving a snapshot waits at most 10 s for an unreachable sender, and then votes.
// The third node becomes the leader and sends its own snapshot. The two nodes then continue without
// the sender.
func TestReceiverRecoversFromUnreachableSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, from, on := startSlowTransfer(t)
		defer c.stopAll()
		next := 3 - from
		c.isolate(from, true)
		for startTime := time.Now(); c.nodes[next].Status().Role != "leader"; time.Sleep(50 * time.Millisecond) {
			// Allow for the 10 s timeout and for elections. Once in a thousand runs, split votes
			// delay the election by 5 s.
			if time.Since(startTime) > 30*time.Second {
				t.Fatalf("no leader elected within 30 s: %+v %+v", c.nodes[next].Status(), c.nodes[3].Status())
			}
		}
		on.Store(false)
		select {
		case id := <-c.restarts:
			c.stop(id)
			c.start(id, false)
		case <-time.After(time.Minute):
			t.Fatal("node 3 received no snapshot from the new leader")
		}
		c.push(next, "p", 10_000, 1, 10)
		c.isolate(from, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(102, 1, 2, 3)
	})
}

// The receiver becomes unreachable during a transfer. The sender must abort the transfer, or it
// could never replace its snapshot or truncate its log. The receiver gets a complete snapshot once
// it is reachable again.
func TestSenderAbortsTransferToUnreachableReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, from, on := startSlowTransfer(t)
		defer c.stopAll()
		c.isolate(3, true)
		for startTime := time.Now(); c.isSendingSnapshot(from); time.Sleep(50 * time.Millisecond) {
			if time.Since(startTime) > 16*time.Second {
				t.Fatal("still sending the snapshot 16 s after the receiver became unreachable")
			}
		}
		c.push(from, "p", 10_000, 1, 10)
		on.Store(false)
		c.isolate(3, false)
		c.catchUpNode3("after the partition")
	})
}

// unresponsiveConn is a connection that drops all responses once 1 MiB was written while it is
// enabled. It simulates a peer that receives everything and then hangs.
type unresponsiveConn struct {
	net.Conn
	enabled *atomic.Bool
	written atomic.Int64
}

func (m *unresponsiveConn) Write(b []byte) (int, error) {
	n, err := m.Conn.Write(b)
	if m.enabled.Load() {
		m.written.Add(int64(n))
	}
	return n, err
}

func (m *unresponsiveConn) Read(b []byte) (int, error) {
	for {
		if n, err := m.Conn.Read(b); err != nil || m.written.Load() < 1<<20 {
			return n, err
		}
	}
}

// A node receives a snapshot and never confirms it, for example because its disk hangs. raft may
// wait for the response for hours or days. The others must keep taking snapshots, or their raft
// logs would fill the disk.
func TestHungReceiverDoesNotBlockNewSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		c := newLaggingCluster(t, func(conn net.Conn) net.Conn { return &unresponsiveConn{Conn: conn, enabled: &on} })
		defer c.stopAll()
		on.Store(true)
		c.start(3, false)
		select {
		case <-c.restarts: // node 3 has received the whole snapshot
		case <-time.After(time.Minute):
			t.Fatal("node 3 received no snapshot")
		}
		for _, id := range []int{1, 2} {
			before, _, _, _ := snapshotTransfer{broker: c.nodes[id]}.Latest()
			c.push(id, "p", uint64(1000+id), 1, 10)
			if err := c.nodes[id].takeSnapshot(); err != nil {
				t.Fatal(err)
			}
			if after, _, _, _ := (snapshotTransfer{broker: c.nodes[id]}).Latest(); after == before {
				t.Errorf("node %d takes no snapshot while it waits for node 3", id)
			}
		}
	})
}
