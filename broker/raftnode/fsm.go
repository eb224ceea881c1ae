package raftnode

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/stages/record"
)

// StateMachine is the state that entries are applied to. Only one goroutine calls Apply.
type StateMachine interface {
	// Apply applies the entry with this raft index and returns one result per command in it. An
	// index at or below Applied changes nothing. An error names the index, and means that the state
	// cannot continue.
	Apply(index uint64, entry []byte) ([]any, error)
	// Applied returns the index of the latest entry that the state has applied. The index may be
	// lower than the end of the stored log.
	Applied() uint64
	// Now returns the log clock after that entry.
	Now() record.Micros
}

// errStateFailed is the outcome of entries after a state machine error. Such entries are in the
// log, and are applied after a restart.
var errStateFailed = errors.New("state machine has failed")

// applyResult is the state machine's result for one entry.
type applyResult struct {
	results []any
	err     error
}

// fsm adapts a StateMachine to raft.FSM. It stops at the first error: later entries must not be
// applied to a state that has missed an entry.
//
// fsm also reports configuration changes, and passes results to callers that have forwarded a
// command and wait for this node to apply it.
type fsm struct {
	state           StateMachine
	onApply         func(term uint64) // called after each entry that was applied
	onConfiguration func(index uint64, config raft.Configuration)
	fatal           func(error)
	failed          atomic.Bool
	steps           atomic.Uint64 // see operationTimer
	suspended       bool          // see Options.Suspended

	mu      sync.Mutex
	waiters map[[16]byte]chan any // by request ID; each channel holds one result
}

var (
	_ raft.FSM                = (*fsm)(nil)
	_ raft.ConfigurationStore = (*fsm)(nil)
)

// addWaiter returns a channel that receives the result of a command when it is applied here.
func (m *fsm) addWaiter(request [16]byte) <-chan any {
	c := make(chan any, 1)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waiters == nil {
		m.waiters = map[[16]byte]chan any{}
	}
	m.waiters[request] = c
	return c
}

// removeWaiter undoes addWaiter.
func (m *fsm) removeWaiter(request [16]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.waiters, request)
}

// notifyWaiters sends the results of an entry to the callers that wait for them.
func (m *fsm) notifyWaiters(entry []byte, results []any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.waiters) == 0 {
		return
	}
	for i, request := range command.RequestIDs(entry) {
		if c := m.waiters[request]; c != nil && i < len(results) {
			delete(m.waiters, request)
			c <- results[i]
		}
	}
}

// Apply applies one entry and returns an applyResult.
func (m *fsm) Apply(entry *raft.Log) any {
	if m.failed.Load() {
		return applyResult{err: errStateFailed}
	}
	if m.suspended {
		return applyResult{err: errSuspended}
	}

	m.steps.Add(1)
	results, err := m.state.Apply(entry.Index, entry.Data)
	m.steps.Add(1)
	if err != nil {
		m.failed.Store(true)
		m.fatal(err)
		return applyResult{err: err}
	}

	m.onApply(entry.Term)
	m.notifyWaiters(entry.Data, results)
	return applyResult{results: results}
}

// StoreConfiguration reports a committed configuration entry.
func (m *fsm) StoreConfiguration(index uint64, config raft.Configuration) {
	if !m.failed.Load() && !m.suspended {
		m.onConfiguration(index, config)
	}
}

// Snapshot always fails: the broker takes the snapshots, not raft (see truncate.go).
func (m *fsm) Snapshot() (raft.FSMSnapshot, error) { return nil, errNoSnapshots }

// Restore always fails: the broker installs snapshots at startup (see snapshot.go).
func (m *fsm) Restore(io.ReadCloser) error { return errNoSnapshots }
