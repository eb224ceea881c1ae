package broker

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/certtest"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Three empty nodes form one cluster with one ID. A push to any node reaches all three nodes, also
// across restarts.
func TestClusterReplicatesAcrossRestarts(t *testing.T) { testReplication(t, nil) }

func TestClusterReplicatesOverTLS(t *testing.T) {
	ca := certtest.New(t)
	testReplication(t, func(id int, opts *Options) {
		cert, key := ca.Node(t, fmt.Sprintf("raft-%d", id))
		opts.Cluster.TLS = ca.Open(t, cert, key).Mutual
	})
}

func testReplication(t *testing.T, configure func(id int, opts *Options)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.configure = configure
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		push := func(id int, n uint64) { t.Helper(); c.push(id, "p", n, 3, 10) }
		for i := range 30 {
			push(1+i%3, uint64(i))
		}

		checkConverged := func() {
			t.Helper()
			time.Sleep(time.Second)
			synctest.Wait()
			want := c.appends(1, "orders")
			for id := 2; id <= 3; id++ {
				if got := c.appends(id, "orders"); !slices.Equal(got, want) {
					t.Errorf("node %d has %q, node 1 %q", id, got, want)
				}
			}

			clusterID, known := c.nodes[1].State().ClusterID()
			for id := 1; id <= 3; id++ {
				text, err := datadir.ReadSmallFile(c.disks[id], "/data/"+datadir.FormatFile)
				other, _ := c.nodes[id].State().ClusterID()
				if err != nil || !known || text != datadir.FormatText(clusterID) || other != clusterID {
					t.Errorf("node %d: %v, FORMAT is %q, cluster ID %x in the state, %x on node 1",
						id, err, text, other, clusterID)
				}
			}
		}
		checkConverged()

		for id := 1; id <= 3; id++ {
			c.stop(id)
			push(1+id%3, uint64(100+id))
			c.start(id, false)
			c.waitReady(id)
			checkConverged()
		}

		c.stopAll()
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)
		checkConverged()
		if n := len(c.appends(2, "orders")); n != 33 {
			t.Errorf("%d appends, want 33", n)
		}
	})
}

func TestDeleteStopsWaitingForTheSinkWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		b := c.nodes[1]
		spec := sinkapi.SinkSpec{Name: "s", Lake: "s3://lake/queen", All: true, Start: "earliest"}
		must(t, b.RegisterSink(t.Context(), record.DefaultTenant, spec))
		c.push(1, "p", 0, 1, 10)

		done := make(chan error, 1)
		go func() {
			tenant := record.DefaultTenant
			_, err := b.PrepareDelete(t.Context(), tenant, []string{"orders"}, time.Minute)
			done <- err
		}()
		time.Sleep(time.Second) // the delete now waits for the sink, which does not run

		c.stop(2)
		c.stop(3)
		if err := <-done; !errors.Is(err, raftnode.ErrNoLeader) {
			t.Errorf("got %v", err)
		}
	})
}

// A node that needs log entries that the others have truncated receives a snapshot, restarts from
// it and catches up.
func TestLaggingFollowerCatchesUpFromSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		n := uint64(0)
		push := func(count int) {
			t.Helper()
			for range count {
				c.push(1, fmt.Sprint("p", n%5), n, 4, 300)
				n += 4
			}
		}

		push(40)
		c.stop(3)
		push(60)
		time.Sleep(20 * time.Second) // the others no longer wait for node 3
		for _, id := range []int{1, 2} {
			if err := c.nodes[id].takeSnapshot(); err != nil {
				t.Fatal(err)
			}
			if first := c.nodes[id].Status().FirstLog; first < 40 {
				t.Fatalf("the log of node %d begins at entry %d", id, first)
			}
		}
		push(10)

		c.start(3, false)
		c.installSnapshot(3, false)
		push(5)
		time.Sleep(2 * time.Second)
		synctest.Wait()

		want := c.appends(1, "orders")
		if got := c.appends(3, "orders"); !slices.Equal(got, want) || len(want) != 115 {
			t.Errorf("node 3 has %d appends, node 1 %d, 115 were pushed", len(got), len(want))
		}

		c.stop(3) // an ordinary restart needs no further snapshot
		c.start(3, false)
		c.waitReady(3)
		push(1)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if got, want := c.appends(3, "orders"), c.appends(1, "orders"); !slices.Equal(got, want) || len(want) != 116 {
			t.Errorf("after another start node 3 has %d appends, node 1 %d", len(got), len(want))
		}

		c.requireSameState("after another start", 1, 2, 3)
		if len(c.restarts) > 0 {
			t.Errorf("node %d asks for another restart", <-c.restarts)
		}
	})
}

// A single node is restarted with a raft address. Two empty nodes are added, receive a snapshot
// because the log was truncated, and are promoted. Then the first node is removed, and the others
// continue with all data.
func TestSingleNodeGrowsIntoCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{
			t: t, disks: map[int]*crashdisk.FS{1: crashdisk.New()}, wals: map[int]*crashwal.FS{1: crashwal.New(nil)},
			nodes: map[int]*Broker{}, restarts: make(chan int, 10),
		}
		defer c.stopAll()

		singleNode := memoryOptions(c.disks[1], c.wals[1], func(err error) { t.Error("fatal:", err) })
		b, err := New(singleNode)
		if err == nil {
			err = b.Open(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}

		for i := range 50 {
			mustPush(t, b, "orders", "p", uint64(i), 1)
		}
		if err := b.takeSnapshot(); err != nil {
			t.Fatal(err)
		}
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}

		c.initialVoters = []peer.Member{testMember(1)}
		c.start(1, false)
		c.waitReady(1)

		change := func(by int, want string, ch raftnode.Change) {
			t.Helper()
			m, err := c.nodes[by].Node().ChangeMembership(t.Context(), ch)
			var changeErr *raftnode.ChangeError
			for range 100 { // the leadership may move, also after a change of the voters
				if !errors.As(err, &changeErr) ||
					(changeErr.Code != "leader_changed" && changeErr.Code != "leader_unreachable") {
					break
				}
				time.Sleep(100 * time.Millisecond)
				m, err = c.nodes[by].Node().ChangeMembership(t.Context(), ch)
			}

			switch {
			case err == nil && want == "":
			case errors.As(err, &changeErr) && changeErr.Code == want:
			default:
				t.Fatalf("%+v: %+v, %v, want %q", ch, m, err, want)
			}
		}

		time.Sleep(time.Second) // node 1 adds its address to the membership
		for _, id := range []int{2, 3} {
			c.start(id, true)
			add := raftnode.Change{
				Op: raftnode.OpAdd, IDs: []int{id}, Raft: testMember(id).Raft, HTTP: testMember(id).HTTP,
			}

			bad := add
			bad.Raft = "nowhere"
			change(1, "bad_request", bad)
			change(1, "not_a_learner", raftnode.Change{Op: raftnode.OpPromote, IDs: []int{id}})
			change(1, "", add)
			change(1, "", add)

			c.installSnapshot(id, true)
			time.Sleep(2 * time.Second)
			change(id, "", raftnode.Change{Op: raftnode.OpPromote, IDs: []int{id}}) // sent to the learner itself
			change(1, "already_voter", add)
		}

		mustPush(t, c.nodes[3], "orders", "p", 100, 1)
		time.Sleep(time.Second)
		change(2, "", raftnode.Change{Op: raftnode.OpRemove, IDs: []int{1}})
		time.Sleep(5 * time.Second)
		c.stop(1)

		mustPush(t, c.nodes[2], "orders", "p", 101, 1)
		time.Sleep(time.Second)
		synctest.Wait()
		if got, want := c.appends(2, "orders"), c.appends(3, "orders"); !slices.Equal(got, want) || len(got) != 52 {
			t.Errorf("node 2 has %d appends, node 3 %d, 52 were pushed", len(got), len(want))
		}

		change(3, "", raftnode.Change{Op: raftnode.OpVoters, IDs: []int{2}})
		change(2, "last_voter", raftnode.Change{Op: raftnode.OpRemove, IDs: []int{2}})
		change(2, "not_a_member", raftnode.Change{Op: raftnode.OpVoters, IDs: []int{2, 9}})

		c.stop(3)
		time.Sleep(5 * time.Second)
		change(2, "learner_behind", raftnode.Change{Op: raftnode.OpPromote, IDs: []int{3}})
		change(2, "no_quorum", raftnode.Change{Op: raftnode.OpPromote, IDs: []int{3}, Force: true})
		mustPush(t, c.nodes[2], "orders", "p", 102, 1)
	})
}
