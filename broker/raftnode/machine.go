package raftnode

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/internal/record"
)

// StateMachine is the state that entries are applied to. Only one goroutine calls Apply.
type StateMachine interface {
	// Apply applies the entry with this raft index and returns one result per command in it. An
	// index at or below Applied changes nothing. An error names the index, and means that the state
	// cannot go on.
	Apply(index uint64, entry []byte) ([]any, error)
	// Applied returns the index of the newest entry that the state has applied. It may be lower
	// than the end of the stored log.
	Applied() uint64
	// Now returns the log clock after that entry.
	Now() record.Micros
}

// errBroken is the outcome of entries after a machine error. They are in the log, and are applied
// after a restart.
var errBroken = errors.New("the state stopped at an error")

// outcome is the machine's result for one entry.
type outcome struct {
	results []any
	err     error
}

// machine is the raft.FSM around a Machine. It stops at the first error: later entries must not be
// applied to a state that lacks one.
//
// It also reports the members that entries name, and passes results to callers that forwarded a
// command and wait until it is applied here.
type machine struct {
	to      StateMachine
	applied func() // called after each entry that was applied
	members func(index uint64, list raft.Configuration)
	fatal   func(error)
	broken  atomic.Bool
	// replaced: a snapshot was received and replaces the state at the next start. The entries after
	// it are applied then.
	replaced atomic.Bool

	mu      sync.Mutex
	waiting map[[16]byte]chan any // by request id; each channel holds one result
}

var (
	_ raft.FSM                = (*machine)(nil)
	_ raft.ConfigurationStore = (*machine)(nil)
)

// expect returns a channel that receives the result of a command when it is applied here.
func (m *machine) expect(request [16]byte) <-chan any {
	c := make(chan any, 1)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waiting == nil {
		m.waiting = map[[16]byte]chan any{}
	}
	m.waiting[request] = c
	return c
}

// forget ends the wait that expect began.
func (m *machine) forget(request [16]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.waiting, request)
}

// tell sends the results of an entry to the callers that wait for them.
func (m *machine) tell(entry []byte, results []any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.waiting) == 0 {
		return
	}
	for i, request := range command.Requests(entry) {
		if c := m.waiting[request]; c != nil && i < len(results) {
			delete(m.waiting, request)
			c <- results[i]
		}
	}
}

// Apply applies one entry; its result is an outcome.
func (m *machine) Apply(entry *raft.Log) any {
	if m.broken.Load() {
		return outcome{err: errBroken}
	}
	if m.replaced.Load() {
		return outcome{err: errReplaced}
	}
	results, err := m.to.Apply(entry.Index, entry.Data)
	if err != nil {
		m.broken.Store(true)
		m.fatal(err)
		return outcome{err: err}
	}
	m.applied()
	m.tell(entry.Data, results)
	return outcome{results: results}
}

// StoreConfiguration reports the members that a committed entry names.
func (m *machine) StoreConfiguration(index uint64, list raft.Configuration) {
	if !m.broken.Load() && !m.replaced.Load() {
		m.members(index, list)
	}
}

// Snapshot refuses: raft is never asked for one (truncate.go).
func (m *machine) Snapshot() (raft.FSMSnapshot, error) { return nil, errNoStream }

// Restore is called after a snapshot was received. It reads nothing: the owner installs the
// snapshot at the next start.
func (m *machine) Restore(r io.ReadCloser) error {
	if !m.replaced.Load() {
		return errNoStream
	}
	return r.Close()
}
