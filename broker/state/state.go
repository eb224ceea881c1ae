package state

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/broker/state/retention"
	"queen/broker/state/watch"
	"queen/stages/record"
)

// Options configures a State.
type Options struct {
	FS          vfs.FS         // nil means the real file system
	Dir         string         // pebble directory, created if missing
	Segments    *segment.Store // record bodies; the caller closes it after the State
	FilterBytes int64          // memory for deduplication filters; 0 means 512 MiB
	// SmallReserve says that a full disk has no room for large compactions (open.go).
	SmallReserve bool
	// MaxClusterVersion is the highest cluster version that the state accepts; 0 means
	// command.MaxClusterVersion. Tests set it to stand in for a later release.
	MaxClusterVersion int
	// Fatal is called once, when the state cannot continue. After a failed sync, written data may
	// be lost, and only a restart from the raft log is safe. Fatal must end the process. Fatal may
	// return before the process has ended, because the state no longer applies, reads or writes
	// anything. Fatal must not wait for Close, because pebble may hold locks during the call.
	Fatal func(error)
	// Repair, if set, is called when Apply cannot read an append. It returns once the append is readable
	// again. After an error, Apply fails. Repair must not read the state.
	Repair func(record.QueueID, record.Header) error
	// WithoutSegments makes Load ignore the segments. Such a state shows its queues as empty, and must
	// neither be recovered nor apply anything.
	WithoutSegments bool
}

// State is the state machine. It keeps records in segment files, and everything else in pebble. A
// frame is one append as a segment file stores it: a header and the records. A queue's tail is the
// position at which its segment files end. A partition's head is its range of offsets and its last
// timestamp. A document is an entry of the KV store.
//
// Invariants, each with a test:
//   - Apply is the only writer, and all effects of a raft entry become visible together: Apply
//     holds the write lock from the first effect to the last, and readers hold the read lock.
//   - The log clock increases with every command, whatever time was proposed. So a wall clock that
//     goes back cannot reorder records. The timestamp of a push is the clock after
//     that increase, and is the same in all partitions of the push.
//   - Nothing is added at or before safeTime (design invariant 1). Applied and Now advance only
//     after the writes to the segments and pebble, and later commands get higher timestamps.
//   - TTLs run on the TTL clock. A command advances that clock by at most one second, so a clock
//     jump, pause or election expires nothing.
//   - Offsets of a partition are contiguous from 0, or from the end of its last gap (continue.go). A
//     push that contains only duplicates uses no offset and writes no frame.
//   - pebble's files never reference a frame that is not durable (flush.go), and each raft entry is
//     one pebble batch. After a crash, pebble is therefore at some applied index, the segments are
//     truncated to match, and raft replays the rest.
//   - An error in Apply is fatal, and the state then serves no more requests. Such an error means
//     that the raft entry fails on every node, or that this node's disk is faulty.
//
// Outline of Apply:
//  1. Skip the entry if its index is not above the applied index: the entry was applied before a
//     restart.
//  2. Decode all commands and their records, before taking the lock.
//  3. Take the write lock. For each command, advance the clocks and apply its effect, which updates
//     memory, collects frames and writes to one pebble batch.
//  4. End up to 512 consumer leases and 512 delivery delays that are over.
//  5. Append the frames to the segments, queue by queue, seal the segments that are due (seal.go),
//     and put each new tail into the batch.
//  6. If it is time, move the buffered transaction IDs from memory to pebble (dedup.go).
//  7. Put the meta entry (applied index, clocks and counters) into the batch, and commit the batch.
//     No sync is needed, because the raft log is the write-ahead log.
//  8. Publish the applied index and the clock, release the lock, and wake everyone who waits for a
//     change.
type State struct {
	opts     Options
	db       any        // a *database (see dbOf), or nil
	fs       *syncingFS // db's file system
	segments *segment.Store
	fatal    func(error) // calls Options.Fatal at most once

	mu      sync.RWMutex
	meta    meta
	tenants map[record.TenantID]*tenant
	queues  map[record.QueueID]*queue
	ids     dedup.Shared
	heads   headTracker
	purged  []record.QueueID // queues whose files the next Reclaim may remove
	failed  error            // the first fatal error; never cleared

	pauses   []retention.Span         // in which the cluster did not run (pauses.go)
	recovery atomic.Pointer[Recovery] // nil if there was none; replaced only under the write lock

	coordinator *consume.Coordinator
	owners      ownerTable
	watches     watch.Registry
	timers      TimerSchedule

	turns      *Turns         // limits how many long reads run at once (scan.go)
	entryReads sync.WaitGroup // pebble reads that run without the lock; Close waits for them

	localScans   sync.Map // maps a scan ID to its *LocalScan
	purgeCursors sync.Map // maps a tenant to the kv.Name at which DocumentNames continues

	unstored    []*queue // queues that may have transaction IDs only in memory (dedup.go)
	recentBytes int64    // bytes of the frames that hold those IDs

	openAppends int // appends in the open segments of all queues (seal.go)

	// These fields copy the constants of the same names, so that tests can lower the limits.
	maxRecent      int
	maxProducers   int64
	maxRecentBytes int64
	maxStartupIDs  int
	maxOpenAppends int

	applied atomic.Uint64 // copy of meta.applied, readable without the lock
	now     atomic.Int64  // copy of meta.now, readable without the lock
	pushes  atomic.Uint64 // number of pushes that this process has applied

	applying atomic.Pointer[Activity] // see Applying
	storage  storageIndex

	deleting  map[record.QueueID]*queue // deleted queues whose losses are still being recorded
	deleteDue chan struct{}             // see DeleteDue
	sweepDue  chan struct{}             // see SweepDue

	losses        lossIndex
	registrations sync.Map // caches the registrationEntry of each tenant

	unflushed        atomic.Int64 // bytes of raft entries applied since the last flush began
	unflushedGarbage atomic.Int64 // estimate of the bytes that those entries have deleted
	written          atomic.Int64 // see Written

	identity       atomic.Pointer[identity] // copied from meta, so that a handshake never waits for Apply
	clusterVersion atomic.Int64             // copy of meta.clusterVersion, readable without the lock

	changedMu sync.Mutex
	changed   chan struct{} // nil means nobody waits

	reclaim []*queue // queues with files that may be removable

	flushMu   sync.Mutex // allows one flush at a time, and none after Close; taken before mu
	recovered bool       // Recover has run
	closed    bool

	closing   chan struct{} // closed by Close
	closeOnce sync.Once
	rebuilds  sync.WaitGroup // goroutines of rebuild.go and storage.go; Close waits for them
}

// Applied returns the index of the last raft entry whose effects can be read, or 0 if there is
// none.
func (s *State) Applied() uint64 { return s.applied.Load() }

// Pushes returns how many pushes this process has applied.
func (s *State) Pushes() uint64 { return s.pushes.Load() }

// Now returns the log clock, which is this node's safeTime. Everything with a timestamp up to that
// time can be read.
func (s *State) Now() record.Micros { return record.Micros(s.now.Load()) }

// ClusterID returns the cluster ID; ok is false before the cluster was bootstrapped.
func (s *State) ClusterID() (id [16]byte, ok bool) {
	id = s.identity.Load().cluster
	return id, id != [16]byte{}
}

// Unflushed returns the bytes of raft entries applied since the last flush began. After a crash,
// raft replays about that much.
func (s *State) Unflushed() int64 { return s.unflushed.Load() }

// Written returns the total size of the raft entries that this process has applied, plus the bytes
// that those entries added to the segments and to pebble.
func (s *State) Written() int64 { return s.written.Load() }

// Changed returns a channel that is closed when the next raft entry is applied. To miss no change,
// call Changed first, then read the state, then wait.
func (s *State) Changed() <-chan struct{} {
	s.changedMu.Lock()
	defer s.changedMu.Unlock()
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.changed
}

// Read calls fn with a consistent view, under the read lock. fn blocks Apply, so it should only do
// short lookups; scan.go has helpers for long reads. After fn returns, the Reader is invalid, but
// any segment.View from the Reader remains usable.
func (s *State) Read(fn func(r *Reader) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.failed != nil {
		return s.failed
	}
	if s.fs.hasFailed() {
		return failedError{error: s.fs.err}
	}
	return fn(&Reader{s: s})
}

// publish makes an applied raft entry visible. The caller holds the write lock and has finished
// everything else.
func (s *State) publish(size int) {
	s.unflushed.Add(int64(size))
	s.written.Add(int64(size))
	s.publishMeta()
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
