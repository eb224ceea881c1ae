package raftnode

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
	"queen/broker/raftlog"
)

// journal records the writes of all nodes in order. Each prefix is what a power loss could leave.
type journal struct {
	mu     sync.Mutex
	writes []func(stores map[string]*memStore) error
}

type journaledStore struct {
	*memStore
	id      string
	journal *journal
}

func (s journaledStore) write(do func(*memStore) error) error {
	s.journal.mu.Lock()
	defer s.journal.mu.Unlock()
	s.journal.writes = append(s.journal.writes, func(stores map[string]*memStore) error { return do(stores[s.id]) })
	return do(s.memStore)
}

func (s journaledStore) Set(key, value []byte) error {
	return s.write(func(m *memStore) error { return m.Set(key, value) })
}

func (s journaledStore) SetUint64(key []byte, value uint64) error {
	return s.write(func(m *memStore) error { return m.SetUint64(key, value) })
}

func (s journaledStore) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s journaledStore) StoreLogs(entries []*raft.Log) error {
	entries = slices.Clone(entries)
	return s.write(func(m *memStore) error { return m.StoreLogs(entries) })
}

// stoppedCluster returns three empty nodes that are not started yet.
func stoppedCluster(t *testing.T) *testCluster {
	c := newCluster(t, 0)
	for _, id := range []string{"1", "2", "3"} {
		c.initialVoters = append(c.initialVoters, testMember(id))
		c.stores[id], c.states[id] = newMemStore(), &fakeState{}
	}
	return c
}

func (c *testCluster) startAll() {
	for _, m := range c.initialVoters {
		c.start(m.ID, false)
	}
}

// requireOneCluster checks that all nodes have the same entry 1, and apply a push.
func (c *testCluster) requireOneCluster() {
	c.t.Helper()
	leader := c.waitForLeader(c.ids()...)
	if err := c.push(leader, "first"); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second)
	c.checkConverged(map[string]bool{"first": true})
	for _, id := range c.others(leader) {
		var want, got raft.Log
		if c.stores[leader].GetLog(1, &want) != nil || c.stores[id].GetLog(1, &got) != nil ||
			!bytes.Equal(got.Data, want.Data) {
			c.t.Fatalf("node %s has another entry 1 than the leader: %v", id, c.nodes[id].Members())
		}
	}
}

// wipeNodeWithOldList follows the advice for a node that has campaigned before its list was corrected.
func (c *testCluster) wipeNodeWithOldList() {
	for range 100 { // long enough for an election, if a majority has the old list
		if slices.ContainsFunc(c.ids(), func(id string) bool { return c.nodes[id].IsLeader() }) {
			return
		}
		time.Sleep(200 * time.Millisecond)
	}
	if f := c.nodes["1"].waitingFor(); strings.Contains(f.Summary, "on an empty data directory") {
		id := strconv.Itoa(f.Nodes[0])
		c.stop(id)
		delete(c.stores, id)
		c.start(id, false)
	}
}

// All nodes lose power after each write of a cluster's formation. They restart with the same list of peers,
// or with a corrected one.
func TestFormationSurvivesPowerLossAtEachStep(t *testing.T) {
	var j journal
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.configure = func(id string, _ *peer.Options, o *Options) {
			store := journaledStore{memStore: c.stores[id], id: id, journal: &j}
			o.OpenStore = func(string) (raftlog.Store, error) { return store, nil }
		}
		c.startAll()
		c.waitForLeader(c.ids()...)
	})
	for step := range len(j.writes) {
		for _, corrected := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				t.Logf("after write %d; corrected list: %v", step, corrected)
				c := stoppedCluster(t)
				defer c.stopAll()
				for _, write := range j.writes[:step+1] {
					if err := write(c.stores); err != nil {
						t.Fatal(err)
					}
				}
				if corrected {
					c.initialVoters[0].HTTP = "corrected"
				}
				c.startAll()
				if corrected {
					c.wipeNodeWithOldList()
				}
				c.requireOneCluster()
			})
		}
	}
}

// All nodes have a typo in the address of node 1. So only node 1 reaches all its peers, and writes entry 1.
func TestCorrectedListReplacesEntryOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.initialVoters[0].Raft = "typo"
		c.startAll()
		time.Sleep(10 * time.Second)
		if s := c.nodes["1"].Status(); s.LastLog != 1 || !strings.Contains(s.Waiting, "node 2 still waits for a peer") {
			t.Fatalf("node 1: %+v", s)
		}
		c.stopAll()
		c.initialVoters[0] = testMember("1")
		c.startAll()
		c.requireOneCluster()
	})
}

// Node 1 may vote already, so with one more node it could elect a leader beside the restored node 3.
func TestRestoredNodeWaitsForAPeerThatHasBootstrapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.configure = func(id string, p *peer.Options, _ *Options) {
			if id != "1" {
				p.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.New("no route") }
			}
		}
		c.startAll()
		time.Sleep(5 * time.Second)
		c.stop("3")
		c.configure = nil
		if err := MarkRestored(c.stores["3"]); err != nil {
			t.Fatal(err)
		}
		c.start("3", false)
		time.Sleep(5 * time.Second)
		if got := c.nodes["3"].Status().Waiting; got != "node 1 has begun another cluster" {
			t.Errorf("the restored node waits for %q", got)
		}
	})
}

func TestVoteGateAimsAtOneCommitIndexOfTheNewestLeader(t *testing.T) {
	g := voteGate{closed: true}
	observe := func(commit, term, wantCommit, wantTerm uint64) {
		t.Helper()
		g.observeCommit(commit, term)
		if commit, term := g.leaderCommit(); commit != wantCommit || term != wantTerm {
			t.Fatalf("the gate aims at entry %d of term %d, want %d of %d", commit, term, wantCommit, wantTerm)
		}
	}
	observe(0, 2, 0, 2) // a heartbeat has no commit index
	observe(10, 2, 10, 2)
	observe(20, 2, 10, 2) // the leader is busy
	observe(15, 3, 15, 3)
	g.forgetCommit()
	observe(30, 2, 0, 3) // a former leader
	observe(40, 3, 40, 3)
}
