package broker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
)

// surveyTime is longer than a node needs to notice a change of its peers, and to form a cluster.
const surveyTime = 20 * time.Second

// wipe stops a node, and gives it an empty disk.
func (c *testCluster) wipe(id int) {
	c.t.Helper()
	if c.nodes[id] != nil {
		c.stop(id)
	}
	c.disks[id], c.wals[id] = crashdisk.New(), crashwal.New(nil)
}

// restoreTo stops a node, and replaces its disk with a backup.
func (c *testCluster) restoreTo(id int, backup []byte) {
	c.t.Helper()
	c.wipe(id)
	must(c.t, datadir.Create(c.disks[id], "/data"))
	_, err := newUnpacker(c.disks[id], "/data").unpackBackup(c.t.Context(), bytes.NewReader(backup))
	must(c.t, err)
}

// requireWaiting checks that the nodes are not ready, and have not elected a leader.
func (c *testCluster) requireWaiting(ids ...int) {
	c.t.Helper()
	time.Sleep(surveyTime)
	for _, id := range ids {
		if s := c.nodes[id].Status(); s.CaughtUp || s.Ready || s.Waiting == "" {
			c.t.Fatalf("node %d does not wait: %+v", id, s)
		}
	}
}

// requireFinding returns a node's finding of one kind, which must contain a text.
func (c *testCluster) requireFinding(id int, kind raftnode.FindingKind, text string) raftnode.Finding {
	c.t.Helper()
	all := c.nodes[id].Node().Findings()
	i := slices.IndexFunc(all, func(f raftnode.Finding) bool {
		return f.Kind == kind && strings.Contains(f.Detail, text)
	})
	if i < 0 {
		c.t.Fatalf("node %d has no finding %s with %q: %+v", id, kind, text, all)
	}
	return all[i]
}

func (c *testCluster) requireNoFindings() {
	c.t.Helper()
	time.Sleep(surveyTime)
	for id, b := range c.nodes {
		if all := b.Node().Findings(); len(all) > 0 {
			c.t.Fatalf("node %d: %+v", id, all)
		}
	}
}

// addWaitingNodes adds and promotes the nodes that node via reports, and checks that all have its appends.
func (c *testCluster) addWaitingNodes(via, appends int) {
	c.t.Helper()
	time.Sleep(surveyTime)
	c.requireVoters(via, via)

	f := c.requireFinding(via, raftnode.FindingNotAdded, "")
	for _, id := range f.Nodes { // once a node is added, the others may name that member instead
		if got := c.requireFinding(id, raftnode.FindingNotMember, "").Via; got != via {
			c.t.Errorf("node %d names node %d as a member", id, got)
		}
	}

	for _, m := range f.Add {
		id, _ := strconv.Atoi(m.ID)
		c.changeMembers(via, raftnode.Change{Op: raftnode.OpAdd, IDs: []int{id}, Raft: m.Raft, HTTP: m.HTTP})
		if _, recovered := c.nodes[via].State().RecoveryID(); recovered {
			c.installSnapshot(id, false)
		}
		c.waitReady(id)
	}

	c.changeMembers(via, raftnode.Change{Op: raftnode.OpPromote, IDs: f.Nodes})
	c.requireVoters(via, 1, 2, 3)
	c.waitSameAppends(appends, 1, 2, 3)
	c.requireNoFindings()
}

// backupOfOneAppend returns the backup of a single node.
func backupOfOneAppend(t *testing.T) []byte {
	b := startBroker(t, memoryOptions(crashdisk.New(), crashwal.New(nil), func(err error) { t.Error("fatal:", err) }))
	mustPush(t, b, "orders", "p", 0, 1)
	backup := readBackup(t, b)
	must(t, b.Close())
	return backup
}

func TestClusterFormsOnlyWhenEveryPeerHasAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.configure = func(id int, opts *Options) { // the order of the list does not matter
			opts.Cluster.InitialVoters = slices.Concat(c.initialVoters[id:], c.initialVoters[:id])
		}
		c.start(1, false)
		c.start(2, false)
		c.requireWaiting(1, 2)
		c.requireFinding(1, raftnode.FindingForming, "node 3 does not answer")
		c.start(3, false)
		c.push(3, "p", 0, 1, 10)
		c.waitSameAppends(1, 3, 1, 2)
		c.requireNoFindings()
	})
}

// Nodes 1 and 2 elect the first leader before node 3 has asked them, and node 2 stops before node 3 has
// an entry. Node 3 cannot tell that from the loss of its disk, so it must not give node 1 a majority.
func TestNodeThatMissedTheFirstElectionWaitsForBothOthers(t *testing.T) {
	rounds.Slow(t)
	for name, resume := range map[string]func(c *testCluster){
		"node 2 returns": func(c *testCluster) {
			c.start(2, false)
			c.waitReady(1, 2, 3)
			c.waitSameAppends(1, 1, 2, 3)
			c.stop(1)
			c.push(3, "p", 1, 1, 10)
			c.waitSameAppends(2, 2, 3)
		},
		"node 2 has lost its disk": func(c *testCluster) {
			c.wipe(2)
			c.start(2, false)
			c.requireWaiting(1, 2, 3)
			c.requireFinding(1, raftnode.FindingDisksLost, "node 3 lacks the data")
			c.stop(1)
			c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 1 }
			c.start(1, false)
			c.addWaitingNodes(1, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				defer c.stopAll()
				c.formWithoutNode3()
				c.push(1, "p", 0, 1, 10)

				c.stop(2)
				c.isolate(3, false)
				c.requireWaiting(3)
				c.requireFinding(3, raftnode.FindingJoining, "node 1 has data, but its cluster has no leader")
				resume(c)
			})
		})
	}
}

// formWithoutNode3 starts three new nodes. Node 3 answers the others but cannot ask them, and is isolated
// just before they elect a leader.
func (c *testCluster) formWithoutNode3() {
	c.t.Helper()
	var voters atomic.Int32
	var formed atomic.Bool
	isolateBeforeElection := func() {
		if voters.Add(1) == 2 {
			c.isolate(3, true)
		}
	}

	c.configure = func(id int, opts *Options) {
		observeStore(opts, isolateBeforeElection, func() {})
		dial := opts.Cluster.Dial
		opts.Cluster.Dial = func(ctx context.Context, to string) (net.Conn, error) {
			if id == 3 && !formed.Load() {
				return nil, errors.New("connection refused")
			}
			return dial(ctx, to)
		}
	}

	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.configure = nil
	c.waitReady(1, 2)
	formed.Store(true)
}

func TestMistakeOfOneNodeIsRepairedByCorrectingIt(t *testing.T) {
	rounds.Slow(t)
	for _, test := range []struct {
		mistake func(c *Cluster)
		want    string
	}{
		{func(c *Cluster) { c.InitialVoters[0].Raft = "typo:1" },
			"node 3 has another QUEEN_RAFT_PEERS (it has 1=typo:1/http-1:2, and it lacks 1=raft-1:1/http-1:2)"},
		{func(c *Cluster) { c.InitialVoters[2].Raft, c.Self.Raft = "typo:1", "typo:1" }, "it has 3=typo:1/http-3:2"},
		{func(c *Cluster) { c.InitialVoters = c.InitialVoters[1:] }, "(it lacks 1=raft-1:1/http-1:2)"},
		{func(c *Cluster) { c.Join = true }, "node 3 has QUEEN_RAFT_JOIN set"},
		{func(c *Cluster) { c.Token = "typo" }, "QUEEN_RAFT_TOKEN must be the same"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3)
			defer c.stopAll()
			c.start(1, false)
			c.start(2, false)

			c.configure = func(_ int, opts *Options) {
				opts.Cluster.InitialVoters = slices.Clone(c.initialVoters)
				test.mistake(opts.Cluster)
			}
			c.start(3, false)
			c.requireWaiting(1, 2)
			c.requireFinding(1, raftnode.FindingForming, test.want)

			c.configure = nil
			c.stop(3)
			c.start(3, false)
			c.waitReady(1, 2, 3)

			for id, b := range c.nodes {
				for i, m := range b.Node().Membership().Members {
					if m.Raft != testMember(i+1).Raft {
						t.Errorf("node %d has the member %+v", id, m)
					}
				}
			}
		})
	}
}

func TestWipedMajorityWaitsForTheSurvivor(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.pushRange(0, 3)
		c.waitSameAppends(3, 1, 2, 3)
		c.waitReady(1, 2, 3)

		c.stopAll()
		for _, id := range []int{1, 2} {
			c.wipe(id)
			c.start(id, false)
		}
		c.requireWaiting(1, 2)

		c.start(3, false)
		c.requireWaiting(1, 2, 3)
		for id := 1; id <= 3; id++ {
			f := c.requireFinding(id, raftnode.FindingDisksLost, "")
			if f.Via != 3 || !slices.Equal(f.Nodes, []int{1, 2}) {
				t.Errorf("node %d: %+v", id, f)
			}
		}

		c.stop(3)
		c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 3 }
		c.start(3, false)
		c.addWaitingNodes(3, 3)
	})
}

// Node 2 has not finished copying the data to its new disk when node 1 loses its disk too.
func TestNodeThatCannotVoteDoesNotPreventARecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.stopAll()

		c.wipe(1)
		store, err := memoryOptions(c.disks[2], c.wals[2], nil).OpenStore("/data/raft")
		must(t, err)
		must(t, errors.Join(store.SetUint64([]byte("Fresh"), 1), store.Close()))

		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.requireWaiting(1, 2, 3)
		survivor := c.requireFinding(2, raftnode.FindingDisksLost, "").Via

		c.stop(survivor)
		c.configure = func(_ int, opts *Options) { opts.ForceRecover = true }
		c.start(survivor, false)
		c.requireVoters(3, 3)
	})
}

// One lost disk and one stopped node need no recovery, which would lose the writes of the stopped node.
func TestRecoveryIsNotAdvisedWhileAVoterIsOnlyDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.stopAll()
		c.wipe(2)
		c.start(2, false)
		c.start(3, false)
		c.requireWaiting(2)
		c.requireFinding(2, raftnode.FindingJoining, "node 3 has data, but its cluster has no leader")
		if all := c.nodes[3].Node().Findings(); len(all) > 0 {
			t.Errorf("node 3: %+v", all)
		}
	})
}

// Node 1 has the data, and all three nodes list all three. The two empty nodes are interchangeable.
func TestNodeWithDataGrowsInAnyOrderOfStarting(t *testing.T) {
	rounds.Slow(t)
	for name, prepare := range map[string]func(c *testCluster){
		"restored": func(c *testCluster) { c.restoreTo(1, backupOfOneAppend(c.t)) },
		"single node": func(c *testCluster) {
			c.wipe(1)
			b := startBroker(c.t, memoryOptions(c.disks[1], c.wals[1], func(err error) { c.t.Error("fatal:", err) }))
			mustPush(c.t, b, "orders", "p", 0, 1)
			must(c.t, b.Close())
		},
		"sole voter": func(c *testCluster) {
			c.configure = func(_ int, opts *Options) { opts.Cluster.InitialVoters = []peer.Member{testMember(1)} }
			c.start(1, false)
			c.push(1, "p", 0, 1, 10)
			c.stop(1)
			c.configure = nil
		},
	} {
		for _, order := range rounds.Every(2, [][]int{{1, 2, 3}, {2, 1, 3}, {2, 3, 1}}) {
			t.Run(fmt.Sprint(name, order), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 3)
					defer c.stopAll()
					prepare(c)

					for _, id := range order {
						c.start(id, false)
						time.Sleep(10 * time.Second)
					}
					c.addWaitingNodes(1, 1)
				})
			})
		}
	}
}

func TestRestoredNodeWaitsAcrossRestartsUntilItsPeersAreEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.restoreTo(1, backupOfOneAppend(t))
		c.start(2, false)

		for range 2 {
			c.start(1, false)
			c.requireWaiting(1, 2)
			c.requireFinding(1, raftnode.FindingRestored, "node 3 does not answer")
			c.requireFinding(2, raftnode.FindingJoining, "node 1 was restored")
			c.stop(1)
		}

		c.start(3, false)
		c.start(1, false)
		c.waitReady(1)

		c.stopAll() // from now on, node 1 needs no peer
		c.start(1, false)
		c.waitReady(1)
	})
}

func TestRestoredNodeDoesNotSplitALiveCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.pushRange(0, 1)
		c.waitSameAppends(1, 1, 2, 3)
		c.waitReady(1, 2, 3)

		c.restoreTo(1, readBackup(t, c.nodes[1]))
		c.push(2, "p", 100, 1, 10)
		term := c.nodes[2].Status().Term

		c.start(1, false)
		c.requireWaiting(1)
		c.requireFinding(1, raftnode.FindingOtherCluster, "node 2 belongs to another cluster")
		c.requireFinding(2, raftnode.FindingOtherCluster, "node 1 belongs to another cluster")

		c.stop(1)
		c.configure = func(_ int, opts *Options) { opts.Cluster.InitialVoters = []peer.Member{testMember(1)} }
		c.start(1, false)
		c.requireWaiting(1) // the live cluster keeps calling this address
		c.configure = nil

		c.push(3, "p", 101, 1, 10)
		if got := c.nodes[2].Status().Term; got != term {
			t.Errorf("the live cluster went from term %d to %d", term, got)
		}

		c.wipe(1)
		c.start(1, false)
		c.requireNoFindings()
		c.waitSameAppends(3, 1, 2, 3)
	})
}

// Node 1 lists node 2, which is not a member, so raft never dials it. Node 2 does not list node 1.
func TestListedPeerOfAnotherClusterIsReportedOnBothSides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		defer c.stopAll()
		c.configure = func(id int, opts *Options) { opts.Cluster.InitialVoters = []peer.Member{testMember(id)} }
		c.start(1, false)
		c.start(2, false)
		c.waitReady(1, 2)
		c.configure = nil

		for _, stopped := range []int{1, 2} {
			if c.nodes[1] != nil {
				c.stop(1)
			}
			c.start(1, false)
			time.Sleep(surveyTime)
			c.requireFinding(1, raftnode.FindingOtherCluster, "node 2 belongs to another cluster")
			c.requireFinding(2, raftnode.FindingOtherCluster, "node 1 of another cluster")

			c.stop(stopped)
			if stopped == 2 { // node 1 was the later one to start, so it does not serve
				c.requireFinding(1, raftnode.FindingRival, "node 2")
				c.stop(1)
				c.start(1, false)
			}
			c.requireNoFindings()
		}
	})
}

// Node 1 is the only voter of a cluster of its own by the time it gets the list of the live cluster.
func TestSoleVoterDoesNotServeBesideAnotherCluster(t *testing.T) {
	rounds.Slow(t)
	for name, prepare := range map[string]func(c *testCluster){
		"restored": func(c *testCluster) { c.restoreTo(1, readBackup(c.t, c.nodes[1])) },
		"wiped":    func(c *testCluster) { c.wipe(1) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startCluster(t, 3)
				defer c.stopAll()
				c.waitReady(1, 2, 3)

				prepare(c)
				fatal := func(err error) { t.Error("fatal:", err) }
				alone := startBroker(t, memoryOptions(c.disks[1], c.wals[1], fatal))
				must(t, alone.Close())

				requireHeld := func(reason string) {
					t.Helper()
					select {
					case <-c.nodes[1].Ready():
						t.Fatal("node 1 serves beside the live cluster")
					case <-time.After(surveyTime):
					}
					c.requireWaiting(1)
					c.requireFinding(1, raftnode.FindingRival, reason)
				}

				c.configure = func(_ int, opts *Options) {
					opts.Cluster.Dial = func(context.Context, string) (net.Conn, error) {
						silent, _ := net.Pipe() // as a peer that hangs, or that waits for a TLS handshake
						return silent, nil
					}
				}
				c.start(1, false)
				requireHeld("hangs or has other QUEEN_RAFT_TLS_* settings")

				c.stop(1)
				c.configure = func(_ int, opts *Options) { opts.Cluster.Token = "typo" }
				c.start(1, false)
				requireHeld("node 2 has rejected this node")

				c.stop(1)
				c.configure = nil
				c.start(1, false)
				requireHeld("node 2 has answered that it belongs to another cluster")

				c.stop(2)
				c.stop(3)
				requireHeld("node 3 has answered") // they may only be restarting

				for _, id := range []int{2, 3} {
					c.wipe(id)
					c.start(id, false)
				}
				c.waitReady(1)
			})
		})
	}
}

func TestRecoveryIsRefusedBesideNodesThatRejectTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.stop(3)
		c.configure = func(_ int, opts *Options) {
			opts.ForceRecover = true
			opts.Cluster.Token = "typo"
		}
		b, err := New(c.options(3, false))
		must(t, err)
		if err := b.Open(t.Context()); err == nil || !strings.Contains(err.Error(), "node 1 is running") {
			t.Errorf("got %v", errors.Join(err, b.Close()))
		}
	})
}

func TestLearnerIsRecoveredIfTheOnlyVoterLosesItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.pushRange(0, 1)
		c.waitSameAppends(1, 1, 2, 3)
		c.waitReady(1, 2, 3)

		c.changeMembers(1, raftnode.Change{Op: raftnode.OpVoters, IDs: []int{1}})
		time.Sleep(surveyTime)

		c.stop(3)
		c.wipe(1)
		c.start(1, false)
		c.requireWaiting(1, 2)
		c.requireFinding(1, raftnode.FindingDisksLost, "node 1 lacks the data")
		if via := c.requireFinding(2, raftnode.FindingDisksLost, "").Via; via != 2 {
			t.Fatalf("the survivor is node %d", via)
		}

		c.stop(2)
		c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 2 }
		c.start(2, false)
		c.waitReady(2)
		c.waitSameAppends(1, 2)
	})
}

// A node of the old cluster can lead before it knows its cluster ID: it was wiped, has received the log,
// and has crashed before applying it. Its entries would contradict those of the restored node.
func TestRestoredNodeTakesNoEntriesFromANodeWithoutID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.restoreTo(1, backupOfOneAppend(t))
		c.start(1, false)

		node2 := peer.NewDialer(peer.Options{
			Self: testMember(2), Token: "secret", Dial: c.net.Dialer(testMember(2).Raft),
			ClusterID: func() [16]byte { return [16]byte{} }, Now: time.Now,
		})
		for kind, want := range map[peer.Kind]error{peer.Raft: peer.ErrWrongCluster, peer.Forward: nil} {
			conn, err := node2.Dial(t.Context(), "1", testMember(1).Address(), kind)
			if !errors.Is(err, want) {
				t.Errorf("stream of kind %d: got %v, want %v", kind, err, want)
			}
			if err == nil {
				must(t, conn.Close())
			}
		}
	})
}
