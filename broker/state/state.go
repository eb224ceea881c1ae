package state

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/dedup"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// Options of a State.
type Options struct {
	FS       vfs.FS         // nil: the real file system
	Dir      string         // folder of pebble; created if missing
	Segments *segment.Store // bodies of records. The caller closes it after the State
	Filters  int64          // RAM for the filters that avoid most look-ups of transaction ids, in bytes; 0: 512 MiB
	// Fatal is called once, when the state cannot go on. After a failed sync, written data may be
	// lost, and only a restart from the raft log is safe. Fatal has to end the process, but may
	// return before that: nothing is applied, read or written any more. It is called while pebble
	// holds locks, so it must not wait for Close.
	Fatal func(error)
}

// State is the state machine.
//
// Invariants, each one with a test:
//   - Apply is the only writer, and all effects of an entry become visible together: Apply holds
//     the write lock from the first effect to the last, and readers hold the read lock.
//   - The log clock rises with every command, whatever time was proposed (contract R4). The stamp
//     of a push is the clock after its step, the same in all its partitions.
//   - safeTime closes the past (design invariant 1): Applied and Now move last, after the frames
//     are in the segments and the rows are in pebble. Everything that is applied later gets a
//     higher stamp.
//   - TTLs run on the led clock. A command moves it by at most one second, so no leap, pause or
//     election expires anything.
//   - Offsets of a partition are contiguous from 0. A push that contains only duplicates uses no
//     offset and writes no frame.
//   - Rows on disk never name a frame that is not on disk (flush.go). The meta row and all effects
//     of an entry are one pebble batch. So after a crash the rows are those of some applied index,
//     the segments are cut back to them, and raft replays the rest.
//   - An error inside Apply is final. Either the same entry fails on every node, or this node's
//     disk is at fault; in both cases nothing is answered any more.
//
// Outline of Apply:
//  1. Skip an index that is not above the applied one: it was applied before a restart.
//  2. Decode all commands and their records, before taking the lock.
//  3. Take the write lock. For each command, step the clocks, then apply its effect (found, tick,
//     push, kv, configure, retain, delete): it changes RAM, collects frames and puts rows into one
//     pebble batch.
//  4. Remove documents that have expired on the led clock, at most 512.
//  5. Append the frames to the segments, queue by queue, and put each new tail into the batch.
//  6. Move transaction ids from RAM to rows where that is due (ids.go).
//  7. Put the meta row into the batch and commit it without a sync: the raft log is the write-ahead
//     log.
//  8. Publish the applied index and the clock, release the lock, and wake everyone who waits for a
//     change.
type State struct {
	opts     Options
	db       *pebble.DB
	cache    *pebble.Cache // of db
	segments *segment.Store

	mu      sync.RWMutex
	meta    meta
	tenants map[[16]byte]*tenant
	queues  map[record.QueueID]*queue
	ids     dedup.Shared
	dirty   []*queue         // queues whose R rows or H row are out of date
	purged  []record.QueueID // deleted since the last Reclaim: their files may be removed once that is durable
	expiry  record.Micros    // no document expires before this time on the led clock; 0: not known yet
	failed  error            // final

	unstored    []*queue // queues that may have ids only in RAM (ids.go)
	recentBytes int64    // bytes of the frames that hold those ids

	maxRecent      int // the constants of the same names; lower in tests
	maxRecentBytes int64
	loadFilters    int

	applied   atomic.Uint64 // meta.applied, published
	now       atomic.Int64  // meta.now, published
	pushes    atomic.Uint64 // applied by this process
	unflushed atomic.Int64  // bytes of entries applied since the last flush began

	changedMu sync.Mutex
	changed   chan struct{} // nil: nobody waits

	reclaim []*queue // queues with files that may be removable

	goneMu sync.Mutex              // always the last lock to be taken
	gone   map[record.QueueID]bool // purged since a flush took its heads: the flush must not write them

	flushMu sync.Mutex // one flush at a time, and none after Close
	begun   bool       // Begin has run
	closed  bool

	// Before pebble writes rows to disk, the segments that they name are synced (flush.go).
	begunMu    sync.Mutex
	flushBegun atomic.Bool   // pebble has begun a flush, and the segments are not synced yet
	unsynced   chan struct{} // closed when that sync has failed: pebble writes nothing any more
	unsyncOnce sync.Once
	cause      error // why it failed; readable once unsynced is closed

	closing   chan struct{} // closed by Close
	closeOnce sync.Once
	refills   sync.WaitGroup // goroutines that rebuild filters (refill.go); Close waits for them
	fatalOnce sync.Once
}

// tenant holds the queues of one tenant.
type tenant struct {
	byName map[string]*queue
	queues []*queue // in creation order
	hidden []*queue // deleted, but kept for open windows (delete.go)
}

// queue is the part of a queue that is held in RAM.
type queue struct {
	row        *QueueRow // replaced as a whole, never modified
	byName     map[string]*partition
	partitions []*partition  // in creation order, which is the order of their ids
	last       record.Micros // stamp of the newest append
	tail       segment.Tail  // end of its log
	heads      heads         // what its R rows cover
	dirty      []*partition  // partitions whose R row is out of date
	listed     bool          // in State.dirty
	removed    retention.Removed
	dropped    segment.DroppedSet // segments that are removed or about to be
	hidden     bool               // deleted, but kept for open windows
	holders    []holder           // the sinks that have these windows open
	reclaim    bool               // in State.reclaim
	times      idTimes

	ids         *dedup.Index
	idsBelow    *idPlace // from the U row, at boot; nil: there is none
	unstored    bool     // in State.unstored
	recentBytes int64    // bytes of the frames whose ids are only in RAM
}

// idTimes are the times for which transaction ids of a queue count and are kept. They are computed
// once per row, not once per append.
type idTimes struct {
	of              *QueueRow
	window, horizon record.Micros
}

// idTimes returns the times for the queue's current row.
func (q *queue) idTimes() idTimes {
	if q.times.of != q.row {
		window := q.row.Int(command.OptDedupWindowSeconds)
		q.times = idTimes{of: q.row, window: dedup.Seconds(window),
			horizon: dedup.Horizon(window, q.row.Int(command.OptCompletedRetentionSeconds))}
	}
	return q.times
}

// partition is the part of a partition that is held in RAM.
type partition struct {
	Partition
	dirty bool // its R row is out of date
}

// Applied returns the raft index of the last entry whose effects can be read, or 0 if there is
// none.
func (s *State) Applied() uint64 { return s.applied.Load() }

// Pushes returns how many pushes this process has applied.
func (s *State) Pushes() uint64 { return s.pushes.Load() }

// Now returns the log clock: the safe time of this node. Everything that was applied up to it can
// be read.
func (s *State) Now() record.Micros { return record.Micros(s.now.Load()) }

// Seed returns the cluster seed; ok is false before the cluster was founded.
func (s *State) Seed() (seed [16]byte, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.meta.seed, s.meta.seed != [16]byte{}
}

// Unflushed returns the bytes of entries applied since the last flush began. After a crash, raft
// replays about that much.
func (s *State) Unflushed() int64 { return s.unflushed.Load() }

// Changed returns a channel that is closed when the next entry is applied. Call it first, then read
// the state, then wait.
func (s *State) Changed() <-chan struct{} {
	s.changedMu.Lock()
	defer s.changedMu.Unlock()
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.changed
}

// Read calls fn under the read lock. fn sees only whole entries, and the next entry waits for it:
// so fn should do short look-ups and return values. Segment views may be used later, but the Reader
// is invalid once fn has returned.
func (s *State) Read(fn func(r *Reader) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.failed != nil {
		return s.failed
	}
	if s.broken() {
		return failure{error: s.cause}
	}
	return fn(&Reader{s: s})
}

// publish makes an applied entry visible. The caller holds the write lock and has finished
// everything else.
func (s *State) publish(size int) {
	s.unflushed.Add(int64(size))
	s.now.Store(int64(s.meta.now))
	s.applied.Store(s.meta.applied)
	s.changedMu.Lock()
	defer s.changedMu.Unlock()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// ErrFailed matches (errors.Is) every answer of a state that has stopped at an error. The node is
// ending; the caller may ask another node.
var ErrFailed = errors.New("the state stopped at an error")

// failure is the error at which a state stopped. Only here does its text say that it is one of the
// state.
type failure struct{ error }

func (f failure) Error() string        { return "state: " + f.error.Error() }
func (f failure) Is(target error) bool { return target == ErrFailed }
func (f failure) Unwrap() error        { return f.error }

// fail stops the state: nothing is applied or read any more. The first error wins and is returned.
func (s *State) fail(err error) error {
	if s.failed == nil {
		s.failed = failure{error: err}
	}
	return s.failed
}

// broken says whether the segments could not be synced before a pebble flush.
func (s *State) broken() bool {
	select {
	case <-s.unsynced:
		return true
	default:
		return false
	}
}

// fatal tells the owner, once.
func (s *State) fatal(err error) { s.fatalOnce.Do(func() { s.opts.Fatal(err) }) }
