package raftnode

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/stages/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeState is a StateMachine that records what it applied. Its clock follows
// docs/internals/formats.md section 2.
type fakeState struct {
	mu         sync.Mutex
	applied    uint64
	now        record.Micros
	bodies     []string
	timestamps []record.Micros
	kinds      map[command.Kind]int
	fail       func(index uint64) error
}

func (m *fakeState) Apply(index uint64, entry []byte) ([]any, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if index <= m.applied {
		return nil, nil
	}
	if m.fail != nil {
		if err := m.fail(index); err != nil {
			return nil, err
		}
	}

	commands, err := command.Decode(entry)
	if err != nil {
		return nil, err
	}

	var results []any
	for _, c := range commands {
		m.now = max(c.Time, m.now+1)
		if m.kinds == nil {
			m.kinds = map[command.Kind]int{}
		}
		m.kinds[c.Kind]++
		if c.Kind == command.KindPush {
			m.bodies = append(m.bodies, string(c.Body))
			m.timestamps = append(m.timestamps, m.now)
		}
		results = append(results, m.now)
	}

	m.applied = index
	return results, nil
}

func (m *fakeState) Applied() uint64 { m.mu.Lock(); defer m.mu.Unlock(); return m.applied }

func (m *fakeState) Now() record.Micros { m.mu.Lock(); defer m.mu.Unlock(); return m.now }

func (m *fakeState) pushed() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.bodies)
}

// memStore is raft's in-memory store. It counts writes, and can block them or make them fail.
type memStore struct {
	*raft.InmemStore
	writes        atomic.Int64
	gate          atomic.Pointer[chan struct{}] // if set, writes of commands wait until the channel is closed
	fail          atomic.Pointer[error]
	maxWriteBytes atomic.Int64 // entry bytes in the largest write
}

func newMemStore() *memStore { return &memStore{InmemStore: raft.NewInmemStore()} }

// Get follows raftlog.Store. The in-memory store fails only for a missing key.
func (s *memStore) Get(key []byte) ([]byte, error) {
	value, _ := s.InmemStore.Get(key)
	return value, nil
}

func (s *memStore) StoreLogs(l []*raft.Log) error {
	if p := s.fail.Load(); p != nil {
		return *p
	}
	if gate := s.gate.Load(); gate != nil && l[len(l)-1].Type == raft.LogCommand {
		<-*gate
	}
	s.writes.Add(1)
	size := int64(0)
	for _, e := range l {
		size += int64(len(e.Data))
	}
	s.maxWriteBytes.Store(max(s.maxWriteBytes.Load(), size)) // only one goroutine writes
	return s.InmemStore.StoreLogs(l)
}

// blockWrites makes writes wait until release is called.
func (s *memStore) blockWrites() (release func()) {
	gate := make(chan struct{})
	s.gate.Store(&gate)
	return func() { close(gate) }
}

func (s *memStore) Close() error { return nil }

type testNode struct {
	*Node
	fatal chan error
}

func openNode(t *testing.T, m StateMachine, configure func(*Options)) *testNode {
	t.Helper()
	r, err := tryOpen(m, configure)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return r
}

func tryOpen(m StateMachine, configure func(*Options)) (*testNode, error) {
	fatal := make(chan error, 1)
	o := Options{Dir: "unused", NodeID: "1", Now: time.Now, Log: zerolog.Nop(), Fatal: func(err error) { fatal <- err }}
	configure(&o)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n, err := Open(ctx, o, m)
	return &testNode{Node: n, fatal: fatal}, err
}

func withStore(s *memStore) func(*Options) {
	return func(o *Options) { o.OpenStore = func(string) (raftlog.Store, error) { return s, nil } }
}

// waitFor polls ok until it returns true, for at most a minute.
func waitFor(t *testing.T, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	limit := time.NewTimer(time.Minute)
	defer limit.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-limit.C:
			t.Fatal("condition not met within a minute")
		}
	}
}

// queued returns the number of commands in the queue.
func (p *testNode) queued() (n int) {
	p.proposer.mu.Lock()
	defer p.proposer.mu.Unlock()
	for _, l := range p.proposer.queue.turns {
		n += len(l.commands)
	}
	return n
}
