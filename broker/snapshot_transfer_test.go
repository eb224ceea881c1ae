package broker

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/datadir/diskspace"
	"queen/broker/raftnode"
	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// throttledConn is a connection whose reads are limited to 30 kB/s while enabled.
type throttledConn struct {
	net.Conn
	enabled *atomic.Bool
}

func (s throttledConn) Read(b []byte) (int, error) {
	if !s.enabled.Load() {
		return s.Conn.Read(b)
	}
	n, err := s.Conn.Read(b[:min(len(b), 3000)])
	pipenet.Delay(s.Conn, time.Duration(n)*time.Second/30_000)
	return n, err
}

// newLaggingCluster returns a cluster whose node 3 is down and will need a snapshot. Nodes 1 and 2
// have taken a snapshot. wrap is applied to each peer connection.
func newLaggingCluster(t *testing.T, wrap func(net.Conn) net.Conn) *testCluster {
	t.Helper()
	c := newCluster(t, 3)
	c.wrap = wrap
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
	c.restartOnRequest(3, false)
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

// closeLimit is how long a cluster member may take to stop. It covers a failed leadership transfer
// and the requests in flight.
const closeLimit = 20 * time.Second

// A snapshot transfer, which can take minutes, delays the shutdown of neither the sender nor the
// receiver.
func TestSnapshotTransferDoesNotDelayShutdown(t *testing.T) {
	rounds.Slow(t)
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

// A node that is receiving a snapshot still votes. If the sender becomes unreachable, the third node
// becomes the leader and sends its own snapshot. The two nodes then continue without the sender.
func TestReceiverRecoversFromUnreachableSender(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c, from, on := startSlowTransfer(t)
		defer c.stopAll()
		next := 3 - from
		c.isolate(from, true)
		for startTime := time.Now(); c.nodes[next].Status().Role != "leader"; time.Sleep(50 * time.Millisecond) {
			if time.Since(startTime) > 30*time.Second {
				t.Fatalf("no leader elected within 30 s: %+v %+v", c.nodes[next].Status(), c.nodes[3].Status())
			}
		}
		on.Store(false)
		c.restartOnRequest(3, false)
		c.push(next, "p", 10_000, 1, 10)
		c.isolate(from, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(102, 1, 2, 3)
	})
}

// The receiver becomes unreachable during a transfer. The sender goes on taking snapshots and truncating
// its log, and soon removes the snapshot of the transfer. The receiver gets a complete snapshot once it is
// reachable again.
func TestSenderAbortsTransferToUnreachableReceiver(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c, from, on := startSlowTransfer(t)
		defer c.stopAll()

		c.isolate(3, true)
		time.Sleep(11 * time.Second)
		c.push(from, "p", 9000, 1, 10)
		must(t, c.nodes[from].takeSnapshot())
		if s := c.nodes[from].Status(); s.FirstLog+5 < s.Applied || !c.isSendingSnapshot(from) {
			t.Errorf("during the transfer, the log begins at entry %d of %d", s.FirstLog, s.Applied)
		}

		for startTime := time.Now(); c.isSendingSnapshot(from); time.Sleep(50 * time.Millisecond) {
			if time.Since(startTime) > time.Minute {
				t.Fatal("still sending the snapshot a minute after the receiver became unreachable")
			}
		}

		c.push(from, "p", 10_000, 1, 10)
		on.Store(false)
		c.isolate(3, false)
		c.catchUpNode3("after the partition")
	})
}

// countingConn counts the bytes that it reads and writes.
type countingConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

const largeAppendBytes = 4 * 25_000

// startCountingCluster returns a cluster with 95 large appends, whose node 3 has missed 25 more. The
// counter has the bytes that node 3 exchanges from now on.
func startCountingCluster(t *testing.T, trail int64, wrap func(net.Conn) net.Conn) (*testCluster, *atomic.Int64) {
	c := newCluster(t, 3)
	bytes := &atomic.Int64{}
	c.configure = func(id int, opts *Options) {
		opts.SealBytes = 10 * largeAppendBytes
		opts.TrailingLogBytes = trail
		dial := opts.Cluster.Dial
		opts.Cluster.Dial = func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := dial(ctx, to)
			if err == nil && (id == 3 || to == testMember(3).Raft) {
				conn = countingConn{Conn: wrap(conn), bytes: bytes}
			}
			return conn, err
		}
	}

	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	t.Cleanup(c.stopAll)
	c.waitReady(1, 2, 3)

	for n := range 120 {
		if n == 95 {
			c.waitSameAppends(95, 1, 2, 3)
			time.Sleep(time.Second)
			c.stop(3)
		}
		c.push(1, "p", uint64(n*4), 4, largeAppendBytes/4)
	}

	time.Sleep(20 * time.Second) // the others no longer wait for node 3
	c.takeSnapshots()
	bytes.Store(0)
	return c, bytes
}

const missedBytes = 25 * largeAppendBytes

func TestCatchingUpCostsWhatWasMissed(t *testing.T) {
	rounds.Slow(t)
	for name, trail := range map[string]int64{"trailing log": 2 * missedBytes, "snapshot": missedBytes / 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, bytes := startCountingCluster(t, trail, func(conn net.Conn) net.Conn { return conn })
				c.start(3, false)
				if name == "snapshot" {
					c.flipBit(3, segmentFile(2), inBody)
					c.installSnapshot(3, false)
				}

				c.waitReady(3)
				c.waitSameAppends(120, 1, 2, 3)
				// The damaged append costs one response.
				if got := bytes.Load(); got < missedBytes || got > missedBytes*12/10+raftnode.ReadAheadBytes {
					t.Errorf("node 3 has missed %d bytes, and exchanged %d", missedBytes, got)
				}
				if name == "snapshot" {
					c.requireIntact(c.allSegments(1))
				}
			})
		})
	}
}

func TestDownloadContinuesAfterARestart(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		c, bytes := startCountingCluster(t, -1, func(conn net.Conn) net.Conn {
			return throttledConn{Conn: conn, enabled: &slow}
		})

		slow.Store(true)
		c.start(3, false)
		c.restartOnRequest(3, false)
		for c.readFile(3, "/data/snapshots/incoming/segments/0000000000000001-0000000b.idx") == nil {
			time.Sleep(time.Second)
		}

		c.stop(3)
		slow.Store(false)
		bytes.Store(0)
		c.start(3, false)
		c.restartOnRequest(3, false)
		c.waitReady(3)
		if got := bytes.Load(); got > missedBytes/2 {
			t.Errorf("of %d missed bytes, node 3 has exchanged %d after its restart", missedBytes, got)
		}
		c.requireIntact(c.allSegments(1))
	})
}

// The receiver deletes what the cluster has expired before it needs room, and remains suspended meanwhile.
func TestReceiverFirstDropsExpiredSegments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		c.makeNode3Lag()

		c.propose(1, command.KindDelete, command.Delete{Tenant: record.DefaultTenant, Queue: "orders"}.Append(nil))
		c.pushRange(0, 10)
		time.Sleep(time.Minute)

		c.space[3].free.Store(2 << 10)
		c.start(3, false)
		c.restartOnRequest(3, false)
		time.Sleep(10 * time.Second)

		c.stop(3)
		c.start(3, false)
		if s := c.nodes[3].Status(); c.readFile(3, segmentFile(1)) != nil || s.Suspended == "" || s.LastLog == 0 {
			t.Errorf("node 3 has kept an expired segment, is not suspended, or has lost its log: %+v", s)
		}

		c.space[3].free.Store(roomyDisk)
		c.catchUpNode3("with more room")
	})
}

func TestTrailingLogGivesWayWhenTheDiskIsLow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		b := c.nodes[1]
		b.opts.TrailingLogBytes = 0

		for n := range 50 {
			c.push(1, "p", uint64(n*4), 4, 25_000)
		}
		must(t, b.takeSnapshot())
		if first := b.Status().FirstLog; first != 1 {
			t.Errorf("with a roomy disk, the log begins at entry %d", first)
		}

		c.space[1].free.Store(testReserve + diskspace.LowMargin - 1)
		time.Sleep(2 * flushInterval)
		if size := b.Node().LogBytes(0); size > 2*largeAppendBytes {
			t.Errorf("with a low disk, the log has %d bytes", size)
		}
	})
}

func TestLargeAppendsAreDownloadedOnce(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c, bytes := startCountingCluster(t, -1, func(conn net.Conn) net.Conn { return conn })
		const appendBytes = raftnode.ReadAheadBytes * 6 / 10
		for n := range uint64(10) {
			c.push(1, "p", 1000+n, 1, appendBytes)
		}
		c.start(3, false)
		c.installSnapshot(3, false)
		if got, missed := bytes.Load(), int64(missedBytes+10*appendBytes); got > missed*105/100 {
			t.Errorf("node 3 has missed %d bytes, and exchanged %d", missed, got)
		}
	})
}
