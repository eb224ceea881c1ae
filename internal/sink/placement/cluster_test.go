package placement_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/commit"
	"queen/internal/sink/placement"
	"queen/internal/sinkstate"
	"queen/internal/testutil/committest"
)

// testCluster is one KV store and the nodes that share a sink's queues. It has no goroutines: the
// test drives every step.
type testCluster struct {
	t     *testing.T
	kv    *committest.KV
	now   placement.Instant
	ttl   time.Duration
	names []string // names of the queues
	nodes map[string]*member
	out   strings.Builder
	gone  map[string]placement.Instant // since when a queue has had no holder
}

// member is one node. It drives a Planner as package sink does, but runs no pipelines.
type member struct {
	w             *testCluster
	name          string
	runs          int
	jitter        float64
	planner       *placement.Planner
	leases        map[string]*commit.Lease
	presence      *commit.Presence
	buffered      map[string]int64
	looked        bool
	nextHeartbeat placement.Instant // when the next heartbeat is due
	handoffs      int
	access        placement.Access
	claims        int
}

func newTestCluster(t *testing.T, ttl time.Duration, queues int) *testCluster {
	w := &testCluster{t: t, ttl: ttl, nodes: map[string]*member{}, gone: map[string]placement.Instant{}}
	w.kv = committest.New(func() time.Time { return time.Unix(1_000_000, 0).Add(w.now) })
	for i := range queues {
		w.names = append(w.names, fmt.Sprintf("q%d", i+1))
	}
	return w
}

func (w *testCluster) printf(format string, args ...any) { fmt.Fprintf(&w.out, format+"\n", args...) }

// start begins a process of a node.
func (w *testCluster) start(name string, jitter float64) *member {
	m := w.nodes[name]
	if m == nil {
		m = &member{name: name, buffered: map[string]int64{}}
	}

	next := *m
	next.w, next.jitter, next.runs, next.leases, next.nextHeartbeat, next.looked = w, jitter, m.runs+1,
		map[string]*commit.Lease{}, w.now, false
	next.planner = placement.New(placement.Options{Instance: name, TTL: w.ttl, Jitter: func() float64 {
		return next.jitter
	}})

	store := &commit.Store{
		KV: w.kv, Now: w.kv.Now, Sink: "s", Instance: name, TTL: w.ttl, Backoff: commit.Backoff{Random: func() float64 {
			return 0
		}},
	}
	next.presence = commit.NewPresence(store, fmt.Sprintf("%s%d", name, next.runs))
	for _, q := range w.names {
		next.leases[q] = commit.NewLease(store, commit.NewKeys("s", q), fmt.Sprintf("%s%d", name, next.runs))
		next.planner.Want(q)
	}

	w.nodes[name] = &next
	return &next
}

func (m *member) size() placement.Counts {
	n := len(m.holds())
	return placement.Counts{Queues: len(m.w.names), Held: n, Load: n}
}

func (m *member) holds() (held []string) {
	for _, q := range m.w.names {
		if m.leases[q].Held() {
			held = append(held, q)
		}
	}
	return held
}

// heartbeat writes the node's presence entry, and reads the entries of the other nodes.
func (m *member) heartbeat() {
	entries, err := m.presence.Heartbeat(m.w.t.Context(), string(m.access))
	if err != nil {
		m.w.printf("%s: %v", m.name, err)
		return
	}
	var nodes []placement.Entry
	for _, r := range entries {
		nodes = append(nodes, toEntry(sinkstate.LiveEntry{Entry: r, TTL: -1}))
	}
	m.planner.ObserveNodes(m.w.now, nodes)
	m.planner.MarkAnnounced(m.w.now)
}

// refresh rewrites the leases.
func (m *member) refresh() {
	var leases []*commit.Lease
	for _, q := range m.holds() {
		leases = append(leases, m.leases[q])
	}
	lost, err := commit.Refresh(m.w.t.Context(), m.w.kv, leases)
	if err != nil {
		m.w.printf("%s: %v", m.name, err)
	}
	for _, q := range m.w.names {
		if slices.Contains(lost, m.leases[q]) {
			m.w.printf("%s lost %s", m.name, q)
			m.planner.Want(q)
		}
	}
}

func toEntry(r sinkstate.LiveEntry) placement.Entry {
	node, bucket := commit.ParsePresence(r.Entry)
	return placement.Entry{Node: node, Version: r.Version, Access: placement.Access(bucket), TTL: r.TTL}
}

// poll reads the presence entries and the leases that are due. In this test, all nodes read the
// same copy of the KV store.
func (m *member) poll() (due []string) {
	presence, err := m.w.kv.Prefix(m.w.t.Context(), commit.PresencePrefix("s"))
	if err != nil {
		m.w.t.Fatal(err)
	}
	var nodes []placement.Entry
	for _, r := range presence {
		nodes = append(nodes, toEntry(r))
	}
	m.planner.ObserveNodes(m.w.now, nodes)

	due = m.planner.Due(m.w.now)
	for _, q := range due {
		entries, err := m.w.kv.Entries(m.w.t.Context(), []string{commit.NewKeys("s", q).Lease()})
		if err != nil {
			m.w.t.Fatal(err)
		}
		entry := placement.Entry{}
		if len(entries) == 1 {
			entry = toEntry(entries[0])
		}
		m.planner.ObserveLease(m.w.now, q, entry)
	}
	return due
}

// step does what the planner decides.
func (m *member) step() {
	w := m.w
	m.planner.SetAccess(m.access)
	if m.planner.GiveUp(w.now, m.size()) {
		for _, q := range m.holds() {
			m.release(q)
			m.planner.MarkReleased(w.now, q)
		}
	}

	for _, q := range m.planner.Claims(w.now, m.size()) {
		w.printf("%s claims %s", m.name, q)
		c, err := m.leases[q].Acquire(w.t.Context(), true)
		switch {
		case err != nil:
			w.t.Fatal(err)
		case !c.Held:
			w.printf("%s lost the race for %s to %s", m.name, q, c.Holder)
			m.planner.ClaimLost(w.now, q, c.Holder)
			continue
		}
		m.claims++
		m.planner.Drop(q)
	}

	if queue, holder, ok := m.planner.HandoffResult(w.now); ok {
		w.printf("%s settled %s: %q has it", m.name, queue, holder)
	}

	if m.planner.ShouldHandOff(w.now, m.size()) {
		var held []placement.HeldQueue
		for _, q := range m.holds() {
			held = append(held, placement.HeldQueue{Queue: q, Buffered: m.buffered[q]})
		}

		q := placement.LeastBuffered(held)
		w.printf("%s gives %s back", m.name, q)
		m.planner.BeginHandoff(w.now, q)
		m.release(q)
		m.planner.MarkReleased(w.now, q)
		m.handoffs++
	}
}

func (m *member) release(queues ...string) {
	var leases []*commit.Lease
	for _, q := range queues {
		leases = append(leases, m.leases[q])
	}
	if _, err := commit.Release(context.Background(), m.w.kv, leases); err != nil {
		m.w.t.Fatal(err)
	}
}

// stop is a clean stop: it releases all queues and then deletes the presence entry.
func (w *testCluster) stop(name string) {
	m := w.nodes[name]
	m.release(m.holds()...)
	if err := m.presence.Leave(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	m.kill()
}

// kill ends a process without releasing anything.
func (m *member) kill() { m.planner = nil }

// run drives all nodes for d, as package sink would: heartbeats and refreshes every third of a TTL,
// polls and decisions every 50 ms.
func (w *testCluster) run(d time.Duration) {
	for end := w.now + d; w.now < end; w.now += 50 * time.Millisecond {
		for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
			m := w.nodes[name]
			if m.planner == nil {
				continue
			}
			if w.now >= m.nextHeartbeat {
				m.nextHeartbeat = w.now + w.ttl/3
				m.heartbeat()
				m.refresh()
			}
			m.poll()
			m.step()
		}
	}
}

// until runs the nodes until cond holds, and fails after limit. It returns how long that took.
func (w *testCluster) until(limit time.Duration, what string, cond func() bool) time.Duration {
	w.t.Helper()
	start := w.now
	for !cond() {
		if w.now-start > limit {
			w.t.Fatalf("not within %v: %s; %s\n%s", limit, what, w.assignment(), w.out.String())
		}
		w.run(50 * time.Millisecond)
	}
	return w.now - start
}

// assignment returns the number of queues that each live node holds.
func (w *testCluster) assignment() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		if m := w.nodes[name]; m.planner != nil {
			all = append(all, fmt.Sprintf("%s=%d", name, len(m.holds())))
		}
	}
	return strings.Join(all, " ")
}

// moves returns the number of claims so far.
func (w *testCluster) moves() (n int) {
	for _, m := range w.nodes {
		n += m.claims
	}
	return n
}
