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

// slow is a connection that carries 30 kB/s while it is on.
type slow struct {
	net.Conn
	on *atomic.Bool
}

func (s slow) Write(b []byte) (done int, err error) {
	for len(b) > 0 && err == nil {
		k := len(b)
		if s.on.Load() {
			k = min(k, 3000)
			time.Sleep(time.Duration(k) * time.Second / 30_000)
		}
		var n int
		n, err = s.Conn.Write(b[:k])
		done, b = done+n, b[n:]
	}
	return done, err
}

// behind returns a trio whose node 3 is away and will need a snapshot, which the others have. wrap
// wraps each connection between them.
func behind(t *testing.T, wrap func(net.Conn) net.Conn) *trio {
	t.Helper()
	c := coldTrio(t, 3)
	c.change = func(_ int, o *Options) {
		dial := o.Cluster.Dial
		o.Cluster.Dial = func(ctx context.Context, to string) (net.Conn, error) {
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
	c.settled(1, 2, 3)
	c.push(1, "p", 0, 4, 100)
	time.Sleep(time.Second)
	c.stop(3)
	for n := range 100 {
		c.push(1, "p", uint64(4+n*4), 4, 12_000)
	}
	time.Sleep(20 * time.Second)
	c.snapshots()
	return c
}

// streams returns a trio in which a snapshot is slowly being sent to node 3, and the sender.
func streams(t *testing.T) (c *trio, from int, on *atomic.Bool) {
	t.Helper()
	on = &atomic.Bool{}
	c = behind(t, func(conn net.Conn) net.Conn { return slow{conn, on} })
	on.Store(true)
	c.start(3, false)
	for range 300 {
		time.Sleep(100 * time.Millisecond)
		for _, id := range []int{1, 2} {
			if c.sends(id) {
				time.Sleep(2 * time.Second)
				return c, id, on
			}
		}
	}
	t.Fatal("no snapshot is sent")
	return nil, 0, nil
}

// sends reports whether a node is sending a snapshot.
func (c *trio) sends(id int) bool {
	return c.nodes[id].snaps.sending.Load() > 0
}

// TestTheEndOfASnapshotWaitsForNothing checks that a snapshot can be read to its end while old
// files are being removed. That may take longer than 10 s, after which the receiver gives up a
// stalled stream.
func TestTheEndOfASnapshotWaitsForNothing(t *testing.T) {
	b := start(t, options(t, t.TempDir()))
	mustPush(t, b, "q", "p", 0, 1)
	must(t, b.snapshot())
	index, _, size, _ := transfers{b}.Newest()
	r, err := transfers{b}.Send(index)
	must(t, err)
	b.snaps.mu.Lock() // as reclaim does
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
		t.Error("the end of the snapshot waits")
	}
	b.snaps.mu.Unlock()
	must(t, r.Close())
}

// closeLimit is the longest time that a node of a cluster may take to stop: a transfer of the
// leadership that nobody accepts, and the requests in flight.
const closeLimit = 20 * time.Second

// TestStopWhileASnapshotStreams checks that a snapshot transfer, which takes minutes, delays the
// stop of neither the sender nor the receiver.
func TestStopWhileASnapshotStreams(t *testing.T) {
	for _, end := range []string{"sender", "receiver"} {
		t.Run(end, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, from, _ := streams(t)
				defer c.stopAll()
				id := from
				if end == "receiver" {
					id = 3
				}
				began := time.Now()
				c.stop(id)
				if took := time.Since(began); took > closeLimit {
					t.Errorf("node %d stopped after %s", id, took)
				}
			})
		})
	}
}

// TestALeaderVanishesWhileItSendsASnapshot checks that a node that receives a snapshot waits at
// most 10 s for a sender that has vanished, and then votes. The other node becomes the leader and
// sends its own snapshot, and both continue.
func TestALeaderVanishesWhileItSendsASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, from, on := streams(t)
		defer c.stopAll()
		next := 3 - from
		c.cut(from, true)
		for began := time.Now(); c.nodes[next].Status().Role != "leader"; time.Sleep(50 * time.Millisecond) {
			// the 10 s, and elections: once in a thousand times, votes are split for 5 s
			if time.Since(began) > 30*time.Second {
				t.Fatalf("nobody is elected within 30 s: %+v %+v", c.nodes[next].Status(), c.nodes[3].Status())
			}
		}
		on.Store(false)
		select {
		case id := <-c.restarts:
			c.stop(id)
			c.start(id, false)
		case <-time.After(time.Minute):
			t.Fatal("node 3 gets no snapshot from the new leader")
		}
		c.push(next, "p", 10_000, 1, 10)
		c.cut(from, false)
		c.settled(1, 2, 3)
		c.same(102, 1, 2, 3)
	})
}

// TestAReceiverVanishesWhileItGetsASnapshot checks that the sender gives up the transfer, which
// keeps its snapshot and its log from being removed. The receiver gets a whole snapshot when it is
// back.
func TestAReceiverVanishesWhileItGetsASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, from, on := streams(t)
		defer c.stopAll()
		c.cut(3, true)
		for began := time.Now(); c.sends(from); time.Sleep(50 * time.Millisecond) {
			if time.Since(began) > 16*time.Second {
				t.Fatal("the snapshot is still on its way to a node that vanished 16 s ago")
			}
		}
		c.push(from, "p", 10_000, 1, 10)
		on.Store(false)
		c.cut(3, false)
		c.comeBack("after the cut")
	})
}

// mute is a connection that returns no answers once much was written while it is on: the other end
// has got everything, and hangs.
type mute struct {
	net.Conn
	on    *atomic.Bool
	wrote atomic.Int64
}

func (m *mute) Write(b []byte) (int, error) {
	n, err := m.Conn.Write(b)
	if m.on.Load() {
		m.wrote.Add(int64(n))
	}
	return n, err
}

func (m *mute) Read(b []byte) (int, error) {
	for {
		if n, err := m.Conn.Read(b); err != nil || m.wrote.Load() < 1<<20 {
			return n, err
		}
	}
}

// TestAReceiverStandsStillWithAWholeSnapshot checks a node that has received a snapshot and never
// confirms it, for example because its disk hangs. raft may wait for its answer for hours or days.
// The others take new snapshots meanwhile; otherwise their raft logs would fill the disk.
func TestAReceiverStandsStillWithAWholeSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		c := behind(t, func(conn net.Conn) net.Conn { return &mute{Conn: conn, on: &on} })
		defer c.stopAll()
		on.Store(true)
		c.start(3, false)
		select {
		case <-c.restarts: // it has the whole snapshot
		case <-time.After(time.Minute):
			t.Fatal("node 3 gets no snapshot")
		}
		for _, id := range []int{1, 2} {
			before, _, _, _ := transfers{c.nodes[id]}.Newest()
			c.push(id, "p", uint64(1000+id), 1, 10)
			if err := c.nodes[id].snapshot(); err != nil {
				t.Fatal(err)
			}
			if after, _, _, _ := (transfers{c.nodes[id]}).Newest(); after == before {
				t.Errorf("node %d takes no snapshot while it waits for node 3", id)
			}
		}
	})
}
