package broker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/pipenet"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// testCluster is a set of brokers on an in-memory network, for use in a synctest bubble.
type testCluster struct {
	t             *testing.T
	net           pipenet.Net
	disks         map[int]*crashdisk.FS
	wals          map[int]*crashwal.FS
	nodes         map[int]*Broker
	initialVoters []peer.Member

	restarts  chan int                    // nodes that ask for a restart
	configure func(id int, opts *Options) // if set, adjusts a node's options at each start
	wrap      func(net.Conn) net.Conn     // if set, wraps each connection that a node opens
}

func testMember(id int) peer.Member {
	return peer.Member{ID: fmt.Sprint(id), Raft: fmt.Sprintf("raft-%d:1", id), HTTP: fmt.Sprintf("http-%d:2", id)}
}

func startCluster(t *testing.T, n int) *testCluster {
	c := newCluster(t, n)
	for i := range n {
		c.start(i+1, false)
	}
	return c
}

// newCluster returns a cluster whose nodes are not started yet.
func newCluster(t *testing.T, n int) *testCluster {
	c := &testCluster{
		t: t, disks: map[int]*crashdisk.FS{}, wals: map[int]*crashwal.FS{}, nodes: map[int]*Broker{},
		restarts: make(chan int, 10),
	}
	for i := range n {
		c.initialVoters = append(c.initialVoters, testMember(i+1))
	}
	return c
}

func (c *testCluster) options(id int, join bool) Options {
	l, err := c.net.Listen(testMember(id).Raft)
	if err != nil {
		c.t.Fatal(err)
	}

	opts := memoryOptions(c.disks[id], c.wals[id], func(err error) { c.t.Errorf("node %d: fatal: %v", id, err) })
	opts.Restart = func() { c.restarts <- id }
	opts.NodeID, opts.Now, opts.Log = id, time.Now, zerolog.Nop()
	opts.Cluster = &Cluster{
		Self: testMember(id), InitialVoters: c.initialVoters, Token: "secret", Listener: l,
		Dial: func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := c.net.Dialer(testMember(id).Raft)(ctx, to)
			if err == nil && c.wrap != nil {
				conn = c.wrap(conn)
			}
			return conn, err
		},
	}

	if join {
		opts.Cluster.InitialVoters = nil
	}
	if c.configure != nil {
		c.configure(id, &opts)
	}
	return opts
}

func (c *testCluster) start(id int, join bool) {
	c.t.Helper()
	if c.disks[id] == nil {
		c.disks[id], c.wals[id] = crashdisk.New(), crashwal.New(nil)
	}
	b, err := New(c.options(id, join))
	if err == nil {
		err = b.Open(c.t.Context())
	}
	if err != nil {
		c.t.Fatalf("node %d: %v", id, err)
	}
	c.nodes[id] = b
}

func (c *testCluster) stop(id int) {
	c.t.Helper()
	if err := c.nodes[id].Close(); err != nil {
		c.t.Errorf("close node %d: %v", id, err)
	}
	delete(c.nodes, id)
}

func (c *testCluster) stopAll() {
	for id := range 10 {
		if c.nodes[id] != nil {
			c.stop(id)
		}
	}
}

func (c *testCluster) waitReady(ids ...int) {
	c.t.Helper()
	for _, id := range ids {
		select {
		case <-c.nodes[id].Ready():
		case <-time.After(30 * time.Second):
			c.t.Fatalf("node %d is not ready after 30 s: %+v", id, c.nodes[id].Status())
		}
	}
}

// push pushes through one node, and retries transient errors for at most 20 s.
func (c *testCluster) push(id int, partition string, first uint64, count, size int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	defer cancel()
	for {
		_, err := push(ctx, c.nodes[id], "orders", partition, first, count, size)
		if err == nil {
			return
		}
		if !isRetriable(err) || ctx.Err() != nil {
			c.t.Fatalf("node %d: %v", id, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// isolate isolates a node from the others, or reconnects it.
func (c *testCluster) isolate(id int, on bool) {
	for other := range c.disks {
		if other != id {
			c.net.Cut(testMember(id).Raft, testMember(other).Raft, on)
			c.net.Cut(testMember(other).Raft, testMember(id).Raft, on)
		}
	}
}

// appends describes all appends of a queue on one node.
func (c *testCluster) appends(id int, queue string) (out []string) {
	c.t.Helper()
	b := c.nodes[id]
	var qid record.QueueID

	if err := b.State().Read(func(r *state.Reader) error {
		if meta, ok := r.Queue(record.DefaultTenant, queue); ok {
			qid = meta.ID
		}
		return nil
	}); err != nil {
		c.t.Fatal(err)
	}
	if qid == 0 { // the queue does not exist here yet
		return nil
	}

	for h, err := range b.Log(record.DefaultTenant).Headers(c.t.Context(), qid, 0, 1<<62) {
		if err != nil {
			c.t.Fatalf("node %d: %v", id, err)
		}
		out = append(out, fmt.Sprintf("%d/%d+%d@%d", h.Partition, h.Base, h.Count, h.TS))
	}
	return out
}

// waitSameAppends waits until the nodes have the same n appends.
func (c *testCluster) waitSameAppends(n int, ids ...int) {
	c.t.Helper()
	want := c.appends(ids[0], "orders")
	for range 100 {
		same := len(want) == n
		for _, id := range ids {
			same = same && slices.Equal(c.appends(id, "orders"), want)
		}
		if same {
			return
		}
		time.Sleep(100 * time.Millisecond)
		want = c.appends(ids[0], "orders")
	}
	for _, id := range ids {
		c.t.Errorf("node %d has %d appends, want %d", id, len(c.appends(id, "orders")), n)
	}
}

// requireNoLeader checks that none of these nodes becomes the leader within 30 s.
func (c *testCluster) requireNoLeader(ids ...int) {
	c.t.Helper()
	for range 600 {
		time.Sleep(50 * time.Millisecond)
		for _, id := range ids {
			if c.nodes[id].Node().IsLeader() {
				c.t.Fatalf("node %d became leader without the acknowledged entries", id)
			}
		}
	}
}

// addVoter adds a new node as a voter.
func (c *testCluster) addVoter(id int) {
	c.t.Helper()
	c.start(id, true)
	c.changeMembers(1, raftnode.Change{
		Op: raftnode.OpAdd, IDs: []int{id}, Raft: testMember(id).Raft, HTTP: testMember(id).HTTP,
	})
	c.waitReady(id)
	time.Sleep(2 * time.Second)
	c.changeMembers(1, raftnode.Change{Op: raftnode.OpPromote, IDs: []int{id}})
}

// changeMembers applies a membership change, and retries while the leader changes.
func (c *testCluster) changeMembers(by int, ch raftnode.Change) {
	c.t.Helper()
	for range 100 {
		_, err := c.nodes[by].Node().ChangeMembership(c.t.Context(), ch)
		var changeErr *raftnode.ChangeError
		if err == nil {
			return
		}
		if !errors.As(err, &changeErr) ||
			(changeErr.Code != "leader_changed" && changeErr.Code != "leader_unreachable") {
			c.t.Fatalf("%+v: %v", ch, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
	c.t.Fatalf("%+v: no leader", ch)
}

// canVote reports whether a stopped node may vote when it starts again.
func (c *testCluster) canVote(id int) bool {
	c.t.Helper()
	store, err := memoryOptions(c.disks[id], c.wals[id], nil).OpenStore("/data/raft")
	if err != nil {
		c.t.Fatal(err)
	}
	fresh, err := store.GetUint64([]byte("Fresh"))
	if err := errors.Join(err, store.Close()); err != nil {
		c.t.Fatal(err)
	}
	return fresh == 0
}

// requireSameState waits until the nodes have applied the same index, and checks that their
// replicated state is identical.
func (c *testCluster) requireSameState(stage string, ids ...int) {
	c.t.Helper()
	for range 1000 {
		synctest.Wait()
		entries, applied := map[int][]string{}, map[uint64]bool{}
		for _, id := range ids {
			at, err := c.nodes[id].State().ScanReplicated(func(key, value []byte) {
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
	err := c.nodes[id].State().Read(func(r *state.Reader) error {
		if meta, ok := r.Queue(record.DefaultTenant, queue); ok {
			found = meta.ID
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return found
}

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

// pushRange pushes count appends through node 1. Their numbers start at n.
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

// restartOnRequest waits until a node asks for a restart, and restarts it.
func (c *testCluster) restartOnRequest(id int, join bool) {
	c.t.Helper()
	select {
	case got := <-c.restarts:
		if got != id {
			c.t.Fatalf("node %d asks for a restart", got)
		}
	case <-time.After(2 * time.Minute):
		c.t.Fatalf("node %d does not ask for a restart: %+v", id, c.nodes[id].Status())
	}
	c.stop(id)
	c.start(id, join)
}

// installSnapshot lets a node that needs a snapshot restart twice: to download it, and to install it.
func (c *testCluster) installSnapshot(id int, join bool) {
	c.t.Helper()
	c.restartOnRequest(id, join)
	c.restartOnRequest(id, join)
	c.waitReady(id)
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
		case <-c.nodes[3].Ready():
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

// isSendingSnapshot reports whether a node is sending a snapshot.
func (c *testCluster) isSendingSnapshot(id int) bool {
	all := &c.nodes[id].offers
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.byNode) > 0
}
