package state

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/consume"
	"queen/broker/dedup"
	"queen/broker/segment"
	"queen/broker/watch"
	"queen/stages/record"
)

// Options configures a State.
type Options struct {
	FS          vfs.FS         // nil means the real file system
	Dir         string         // pebble directory, created if missing
	Segments    *segment.Store // record bodies; the caller closes it after the State
	FilterBytes int64          // memory for deduplication filters; 0 means 512 MiB
	// Fatal is called once, when the state cannot continue. After a failed sync, written data may
	// be lost, and only a restart from the raft log is safe. Fatal must end the process. Returning
	// before the process ends is safe, because nothing is applied, read or written any more. Fatal
	// is called while pebble holds locks, so it must not wait for Close.
	Fatal func(error)
}

// State is the state machine.
//
// Invariants, each with a test:
//   - Apply is the only writer, and all effects of a raft entry become visible together: Apply
//     holds the write lock from the first effect to the last, and readers hold the read lock.
//   - The log clock increases with every command, whatever time was proposed, so a wall clock that
//     goes back cannot reorder records (contract R4). The timestamp of a push is the clock after
//     that increase, and is the same in all partitions of the push.
//   - Nothing is added at or before safeTime (design invariant 1): Applied and Now advance last,
//     after the writes to the segments and pebble, and later commands get higher timestamps.
//   - TTLs run on the TTL clock. A command advances that clock by at most one second, so a clock
//     jump, pause or election expires nothing.
//   - Offsets of a partition are contiguous from 0. A push that contains only duplicates uses no
//     offset and writes no frame.
//   - pebble's files never reference a frame that is not durable (flush.go), and each raft entry is
//     one pebble batch. After a crash, pebble is therefore at some applied index, the segments are
//     truncated to match, and raft replays the rest.
//   - An error in Apply is fatal. Either the raft entry fails on every node or this node's disk is
//     faulty; in both cases the state serves no more requests.
//
// Outline of Apply:
//  1. Skip the entry if its index is not above the applied index: the entry was applied before a
//     restart.
//  2. Decode all commands and their records, before taking the lock.
//  3. Take the write lock. For each command, advance the clocks and apply its effect, which updates
//     memory, collects frames and writes to one pebble batch.
//  4. End leases and delays that are over, at most 512 of each. Below cluster version 5, also
//     remove that many expired documents.
//  5. Append the frames to the segments, queue by queue, and put each new tail into the batch.
//  6. Move transaction IDs from memory to pebble where that is due (dedup.go).
//  7. Put the meta entry into the batch and commit it without a sync: the raft log is the
//     write-ahead log.
//  8. Publish the applied index and the clock, release the lock, and wake everyone who waits for a
//     change.
type State struct {
	opts     Options
	db       *pebble.DB
	cache    *pebble.Cache // of db
	segments *segment.Store

	mu         sync.RWMutex
	meta       meta
	tenants    map[[16]byte]*tenant
	queues     map[record.QueueID]*queue
	ids        dedup.Shared
	dirty      []*queue         // queues whose partition entries or heads marker are out of date
	purged     []record.QueueID // deleted since the last Reclaim: their files may be removed once that is durable
	nextExpiry record.Micros    // no document expires before this time on the TTL clock; 0 means not known yet
	failed     error            // the first fatal error; never cleared

	coordinator *consume.Coordinator
	owners      []*queue // by partition ID; nil once the queue is purged
	watches     watch.Registry

	turns      *turns         // of long reads (scan.go)
	entryReads sync.WaitGroup // reads of entries without the lock; Close waits for them

	localScans   sync.Map // ID to *LocalScan
	purgeCursors sync.Map // tenant to the kv.Name at which DocumentNames continues

	timerQueues    map[*queue]struct{} // queues that may have timers
	timerTurns     uint64              // the highest queue.timerTurn
	nextTimer      atomic.Int64        // see NextTimer
	timerScheduled chan struct{}

	unstored    []*queue // queues that may have IDs only in memory (dedup.go)
	recentBytes int64    // bytes of the frames that hold those IDs

	maxRecent      int // the constants of the same names; lower in tests
	maxRecentBytes int64
	maxStartupIDs  int

	applied atomic.Uint64 // meta.applied, published
	now     atomic.Int64  // meta.now, published
	pushes  atomic.Uint64 // applied by this process

	applying atomic.Pointer[Activity] // see Applying
	storage  storageIndex

	deleting  map[record.QueueID]*queue // queues whose deletion is not nil
	deleteDue chan struct{}             // see DeleteDue
	sweepDue  chan struct{}             // see SweepDue

	losses        lossIndex
	inheritances  map[queueName][]*inheritance // only unfinished inheritances, oldest first
	registrations sync.Map                     // cache: tenant to registrationEntry

	unflushed atomic.Int64 // bytes of raft entries applied since the last flush began
	written   atomic.Int64 // see Written

	clusterVersion atomic.Int64 // meta.clusterVersion, published

	changedMu sync.Mutex
	changed   chan struct{} // nil means nobody waits

	reclaim []*queue // queues with files that may be removable

	skipHeadsMu sync.Mutex              // always the last lock to be taken
	skipHeads   map[record.QueueID]bool // purged since a flush took its heads: the flush must not write them

	flushMu   sync.Mutex // one flush at a time, and none after Close
	recovered bool       // Recover has run
	closed    bool

	// The segments are synced before pebble flushes entries that reference them (flush.go).
	syncMu      sync.Mutex
	syncPending atomic.Bool // pebble has begun a flush, and the segments are not synced yet

	writeFailed   chan struct{} // closed when that sync, a flush or a compaction has failed
	writeFailOnce sync.Once
	writeErr      error // valid once writeFailed is closed

	closing   chan struct{} // closed by Close
	closeOnce sync.Once
	rebuilds  sync.WaitGroup // goroutines of rebuild.go and storage.go; Close waits for them
	fatalOnce sync.Once
}

// Applied returns the index of the last raft entry whose effects can be read, or 0 if there is
// none.
func (s *State) Applied() uint64 { return s.applied.Load() }

// Pushes returns how many pushes this process has applied.
func (s *State) Pushes() uint64 { return s.pushes.Load() }

// Now returns the log clock: the safe time of this node. Everything that was applied up to it can
// be read.
func (s *State) Now() record.Micros { return record.Micros(s.now.Load()) }

// ClusterID returns the cluster ID; ok is false before the cluster was bootstrapped.
func (s *State) ClusterID() (id [16]byte, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.meta.clusterID, s.meta.clusterID != [16]byte{}
}

// Unflushed returns the bytes of raft entries applied since the last flush began. After a crash,
// raft replays about that much.
func (s *State) Unflushed() int64 { return s.unflushed.Load() }

// Written returns the bytes of the raft entries that this process has applied, plus what they added
// to the segments and to pebble.
func (s *State) Written() int64 { return s.written.Load() }

// Changed returns a channel that is closed when the next raft entry is applied. Call it first, then
// read the state, then wait.
func (s *State) Changed() <-chan struct{} {
	s.changedMu.Lock()
	defer s.changedMu.Unlock()
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.changed
}

// Read calls fn with a consistent view, under the read lock. fn blocks Apply, so it should only do
// short lookups; scan.go has helpers for long reads. Segment views remain usable afterwards, but
// the Reader does not.
func (s *State) Read(fn func(r *Reader) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.failed != nil {
		return s.failed
	}
	if s.hasWriteFailed() {
		return failedError{error: s.writeErr}
	}
	return fn(&Reader{s: s})
}

// publish makes an applied raft entry visible. The caller holds the write lock and has finished
// everything else.
func (s *State) publish(size int) {
	s.unflushed.Add(int64(size))
	s.written.Add(int64(size))
	s.clusterVersion.Store(int64(s.meta.clusterVersion))
	s.now.Store(int64(s.meta.now))
	s.applied.Store(s.meta.applied)
	s.changedMu.Lock()
	defer s.changedMu.Unlock()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// ErrFailed matches every error returned by a failed state. The node is shutting down, and the
// caller may retry on another node.
var ErrFailed = errors.New("state machine failed")

// failedError wraps the error that stopped the state and adds the "state: " prefix.
type failedError struct{ error }

func (f failedError) Error() string        { return "state: " + f.error.Error() }
func (f failedError) Is(target error) bool { return target == ErrFailed }
func (f failedError) Unwrap() error        { return f.error }

// fail stops the state: nothing is applied or read any more. The first error wins and is returned.
func (s *State) fail(err error) error {
	if s.failed == nil {
		s.failed = failedError{error: err}
	}
	return s.failed
}

// hasWriteFailed reports whether stopWriting was called.
func (s *State) hasWriteFailed() bool {
	select {
	case <-s.writeFailed:
		return true
	default:
		return false
	}
}

// fatal calls Options.Fatal at most once.
func (s *State) fatal(err error) { s.fatalOnce.Do(func() { s.opts.Fatal(err) }) }
