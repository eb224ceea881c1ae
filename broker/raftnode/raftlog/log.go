package raftlog

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"
)

// entryOverhead is the size of a cached entry in bytes, excluding its data.
const entryOverhead = 160

// ErrDiskFull reports that a write stored nothing because the disk is full. The write may be
// retried.
var ErrDiskFull = errors.New("raft log disk is full")

// ErrDiverged reports that the leader's log contradicts an entry that this node has applied.
var ErrDiverged = errors.New("the nodes have two histories, for example because a majority has returned to old " +
	"disk copies; this node may have the only copy of acknowledged records, so preserve its data directory " +
	"(see `queen docs operations a-node-contradicts-the-leader`)")

var errLogFailed = errors.New("raft log is read-only after a failed write")

// Options configures a Log. The zero value is enough for reading.
type Options struct {
	// CacheBytes limits the cache of recent entries. Zero or less disables it.
	CacheBytes int64
	// Fatal is called when a failed write leaves the disk in an unknown state. It is required for
	// storing entries.
	Fatal func(error)
	// Clustered allows removing entries from the end of the log (a tail truncation). A follower has
	// to do that when a new leader overwrites its entries.
	Clustered bool
	// Applied returns the last applied index. A tail truncation that reaches this index is fatal.
	// Applied is required if Clustered is set.
	Applied func() uint64
	// IsLeader reports whether this node is the raft leader. Nil counts as false.
	IsLeader func() bool
}

// Log is the raft.LogStore given to raft. It adds three things to the store on disk:
//
//   - a cache of the latest entries, bounded in bytes (raft.LogCache counts entries, and one entry
//     may have 48 MiB);
//   - a check that tells a full disk from a broken disk;
//   - a checksum with each entry, so that a corrupt entry is never applied, but gives an error that
//     names its index.
//
// The cache is either empty or holds a contiguous run of entries that ends with the entry that was
// stored last.
type Log struct {
	store raft.LogStore
	opts  Options
	base  atomic.Pointer[Base] // see SetBase; may be nil

	full atomic.Bool // the last write found the disk full
	// tailTruncated is set from a tail truncation until the next append. Meanwhile raft has a wrong
	// last index.
	tailTruncated atomic.Bool
	writeSteps    atomic.Uint64 // see WriteSteps
	unreadable    atomic.Uint64 // see Unreadable
	failed        atomic.Bool   // a write left the disk in an unknown state

	mu         sync.Mutex
	cache      []*raft.Log
	cacheBytes int64
}

var (
	_ raft.LogStore          = (*Log)(nil)
	_ raft.MonotonicLogStore = (*Log)(nil)
)

// New returns a Log on top of store. The caller remains responsible for closing store.
func New(store raft.LogStore, opts Options) *Log {
	return &Log{store: store, opts: opts}
}

// SetBase records the last entry of the latest snapshot, so that GetLog can return that entry's
// term even if the log starts later.
func (l *Log) SetBase(base Base) { l.base.Store(&base) }

// OldestAfter returns the oldest entry whose term GetLog still knows. ok is true only if that entry
// comes after index, because the log was truncated. The entry is committed: it is either the last
// entry of the snapshot (SetBase), or the log's first entry, which is applied.
func (l *Log) OldestAfter(index uint64) (oldest Base, ok bool) {
	first, err := l.store.FirstIndex()
	if err != nil || first == 1 {
		return Base{}, false
	}
	base := l.base.Load()
	if base != nil && (first == 0 || first == base.Index+1) {
		return *base, index < base.Index
	}
	var e raft.Log
	if index >= first || first > l.opts.Applied() || l.GetLog(first, &e) != nil {
		return Base{}, false
	}
	return Base{Index: e.Index, Term: e.Term}, true
}

// DiskFull reports whether the last write failed with ErrDiskFull.
func (l *Log) DiskFull() bool { return l.full.Load() }

// WriteSteps returns a number that rises when StoreLogs begins to write, and again when it has finished.
func (l *Log) WriteSteps() uint64 { return l.writeSteps.Load() }

func (l *Log) files() []File {
	if s, ok := l.store.(sizer); ok {
		return s.Files()
	}
	return nil
}

// SizeAfter returns the size in bytes of the full (sealed) log files that have entries after index. It
// returns 0 if the store does not track its files.
func (l *Log) SizeAfter(index uint64) (size int64) {
	for _, f := range l.files() {
		if f.Last > index {
			size += f.Bytes
		}
	}
	return size
}

// TrailStart returns the first entry to keep, so that at most size bytes of full files stay before the
// entry at index. The result is 0 if the whole log may stay.
func (l *Log) TrailStart(index uint64, size int64) uint64 {
	if size <= 0 {
		return index
	}
	for _, f := range slices.Backward(l.files()) {
		if f.Last >= index {
			continue
		}
		if size -= f.Bytes; size < 0 {
			return f.Last + 1
		}
	}
	return 0
}

// Unreadable returns the highest index for which GetLog has failed, or 0. The entry may have been
// truncated since.
func (l *Log) Unreadable() uint64 { return l.unreadable.Load() }

// Sync syncs the file that records the log's last index (see tailMarker). Entries are durable
// without a call of Sync.
func (l *Log) Sync() error {
	if s, ok := l.store.(syncer); ok {
		return s.Sync()
	}
	return nil
}

// FirstIndex returns the lowest index kept, 0 when the log is empty.
func (l *Log) FirstIndex() (uint64, error) { return l.store.FirstIndex() }

// LastIndex returns the highest index stored, 0 when the log is empty.
func (l *Log) LastIndex() (uint64, error) { return l.store.LastIndex() }

// IsMonotonic reports whether the store below rejects gaps.
func (l *Log) IsMonotonic() bool {
	m, ok := l.store.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// GetLog reads one entry, from memory if it is cached.
func (l *Log) GetLog(index uint64, dst *raft.Log) error {
	if e := l.cached(index); e != nil {
		*dst = *e
		return nil
	}
	return l.ReadStored(index, dst)
}

// ReadStored is like GetLog, but ignores the cache.
func (l *Log) ReadStored(index uint64, dst *raft.Log) error {
	e, err := catchPanic(func() (e raft.Log, err error) { err = l.store.GetLog(index, &e); return e, err })
	if errors.Is(err, raft.ErrLogNotFound) {
		if base := l.base.Load(); base != nil && index == base.Index && index > 0 { // raft only needs the term
			*dst = raft.Log{Index: index, Term: base.Term, Type: raft.LogNoop}
			return nil
		}
		return err // unwrapped: raft compares it with ==
	}

	if err == nil {
		err = verifyChecksum(index, &e)
	}
	if err != nil {
		l.unreadable.Store(max(index, l.unreadable.Load()))
		return fmt.Errorf("raft log entry %d: %w", index, err)
	}
	*dst = e
	return nil
}

func (l *Log) cached(index uint64) *raft.Log {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.cache) == 0 || index < l.cache[0].Index || index-l.cache[0].Index >= uint64(len(l.cache)) {
		return nil
	}
	return l.cache[index-l.cache[0].Index]
}

// StoreLog makes one entry durable.
func (l *Log) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs makes entries durable with one fsync. A full disk gives ErrDiskFull, and the write can
// be retried. After any other error the content of the disk is unknown, so the node stops (design
// section 4).
//
// A full disk also stops the node in two cases: right after a tail truncation, and when a leader
// stores a membership change. In both cases raft's view of the log would stay wrong.
func (l *Log) StoreLogs(entries []*raft.Log) error {
	if l.failed.Load() { // raft would keep writing in a new term
		return errLogFailed
	}

	stored := make([]*raft.Log, len(entries))
	for i, e := range entries {
		stored[i] = withChecksum(e)
	}

	l.writeSteps.Add(1)
	defer l.writeSteps.Add(1)
	if err := l.store.StoreLogs(stored); err != nil {
		l.clearCache()
		if errors.Is(err, syscall.ENOSPC) && !l.tailTruncated.Load() && !l.changesMembers(entries) {
			l.full.Store(true)
			return fmt.Errorf("%w: %w", ErrDiskFull, err)
		}

		err = fmt.Errorf("write the raft log: %w", err)
		l.failed.Store(true)
		l.opts.Fatal(err)
		return err
	}

	l.full.Store(false)
	l.tailTruncated.Store(false)
	l.addToCache(entries)
	return nil
}

// changesMembers reports whether this node leads and the entries contain a membership change. raft
// uses the new members even if storing fails, and would continue with a configuration that is in no
// log.
func (l *Log) changesMembers(entries []*raft.Log) bool {
	return l.opts.IsLeader != nil && l.opts.IsLeader() && slices.ContainsFunc(entries, func(e *raft.Log) bool {
		return e.Type == raft.LogConfiguration
	})
}

// DeleteRange removes a prefix or a suffix of the log. A suffix is removed when another leader
// overwrites these entries; none of them was applied.
func (l *Log) DeleteRange(from, to uint64) error {
	if l.failed.Load() {
		return errLogFailed
	}

	l.clearCache()
	last, err := l.store.LastIndex()
	if err != nil || !l.opts.Clustered || to < last {
		return errors.Join(err, l.store.DeleteRange(from, to))
	}
	if applied := l.opts.Applied(); from <= applied {
		return l.fail(fmt.Errorf("raft log: cannot truncate entries %d to %d because entry %d is applied: %w",
			from, to, applied, ErrDiverged))
	}

	l.tailTruncated.Store(true)
	if c, ok := l.store.(tailTruncater); ok {
		err = c.TruncateTail(from)
	} else {
		err = l.store.DeleteRange(from, to)
	}
	if err != nil {
		return l.fail(fmt.Errorf("raft log: truncate entries %d to %d: %w", from, to, err))
	}
	return nil
}

// fail rejects further writes and stops the node, because raft's view of the log is now wrong.
func (l *Log) fail(err error) error {
	l.failed.Store(true)
	if l.opts.Fatal != nil {
		l.opts.Fatal(err)
	}
	return err
}

// tailTruncater is a store that records its last index in a tailMarker. TruncateTail lowers that
// index before it removes the entries.
type tailTruncater interface{ TruncateTail(from uint64) error }

func (l *Log) addToCache(entries []*raft.Log) {
	if l.opts.CacheBytes < 1 || len(entries) == 0 {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.cache); n > 0 && entries[0].Index != l.cache[n-1].Index+1 {
		l.cache = nil
		l.cacheBytes = 0
	}
	for _, e := range entries {
		l.cache = append(l.cache, e)
		l.cacheBytes += cacheCost(e)
	}

	drop := 0
	for l.cacheBytes > l.opts.CacheBytes && drop < len(l.cache) {
		l.cacheBytes -= cacheCost(l.cache[drop])
		l.cache[drop] = nil // the array may outlive the slice
		drop++
	}
	l.cache = l.cache[drop:]
}

func (l *Log) clearCache() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cache = nil
	l.cacheBytes = 0
}

func cacheCost(e *raft.Log) int64 {
	return int64(len(e.Data)) + int64(len(e.Extensions)) + entryOverhead
}
