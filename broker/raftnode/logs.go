package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"
)

// defaultCacheBytes is how much of the newest entries stays in memory for followers.
const defaultCacheBytes = 64 << 20

// entryOverhead is the memory that a cached entry takes beside its data, in bytes.
const entryOverhead = 160

var errLogBroken = errors.New("the raft log has failed before")

// logs is the raft.LogStore that raft sees. It adds three things to the store on disk:
//
//   - a cache of the newest entries, bounded in bytes (raft.LogCache counts entries, and one entry
//     may have 48 MiB);
//   - a guard that tells a full disk from a broken one;
//   - a checksum with each entry, so that a damaged entry is an error that names its index
//     (contract R7).
//
// The cache is either empty or holds a contiguous run of entries that ends with the newest one
// stored here.
type logs struct {
	store raft.LogStore
	limit int64       // bytes; below 1 nothing is kept
	fatal func(error) // called when a write failed and the disk can no longer be trusted

	shared  bool          // other nodes may lead: uncommitted entries at the end may be removed
	applied func() uint64 // last index that the machine applied: it must never be removed
	// the entry that a snapshot covers: its term is known even if the log begins after it; nil:
	// none
	base  atomic.Pointer[Base]
	leads func() bool // says whether raft leads here; nil: it does not

	full   atomic.Bool // the last write found the disk full
	cut    atomic.Bool // the end was removed and nothing stored since: raft thinks that it is still there
	broken atomic.Bool // a write failed and it is unknown what the disk holds: no more writes

	mu    sync.Mutex
	run   []*raft.Log
	bytes int64
}

var (
	_ raft.LogStore          = (*logs)(nil)
	_ raft.MonotonicLogStore = (*logs)(nil)
)

// FirstIndex returns the lowest index kept, 0 when the log is empty.
func (l *logs) FirstIndex() (uint64, error) { return l.store.FirstIndex() }

// LastIndex returns the highest index stored, 0 when the log is empty.
func (l *logs) LastIndex() (uint64, error) { return l.store.LastIndex() }

// IsMonotonic says whether the store below refuses gaps.
func (l *logs) IsMonotonic() bool {
	m, ok := l.store.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// GetLog reads one entry, from memory if it is cached.
func (l *logs) GetLog(index uint64, into *raft.Log) error {
	if e := l.cached(index); e != nil {
		*into = *e
		return nil
	}
	e, err := unpanicked(func() (e raft.Log, err error) { err = l.store.GetLog(index, &e); return e, err })
	if errors.Is(err, raft.ErrLogNotFound) {
		if base := l.base.Load(); base != nil && index == base.Index && index > 0 { // nobody needs more than its term
			*into = raft.Log{Index: index, Term: base.Term, Type: raft.LogNoop}
			return nil
		}
		return err // unwrapped: raft compares it with ==
	}
	if err == nil {
		err = verifyChecksum(index, &e)
	}
	if err != nil {
		return fmt.Errorf("raft log entry %d: %w", index, err)
	}
	*into = e
	return nil
}

func (l *logs) cached(index uint64) *raft.Log {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.run) == 0 || index < l.run[0].Index || index-l.run[0].Index >= uint64(len(l.run)) {
		return nil
	}
	return l.run[index-l.run[0].Index]
}

// StoreLog makes one entry durable.
func (l *logs) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs makes entries durable with one fsync. A full disk is ErrDiskFull and can be retried,
// except where raft already assumes a different log. After any other error it is unknown what the
// disk holds, so the node stops (design section 4).
func (l *logs) StoreLogs(entries []*raft.Log) error {
	if l.broken.Load() { // raft itself would go on, as the leader of another term
		return errLogBroken
	}
	stored := make([]*raft.Log, len(entries))
	for i, e := range entries {
		stored[i] = summed(e)
	}
	if err := l.store.StoreLogs(stored); err != nil {
		l.forget()
		if errors.Is(err, syscall.ENOSPC) && !l.cut.Load() && !l.changesMembers(entries) {
			l.full.Store(true)
			return fmt.Errorf("%w: %w", ErrDiskFull, err)
		}
		err = fmt.Errorf("write the raft log: %w", err)
		l.broken.Store(true)
		l.fatal(err)
		return err
	}
	l.full.Store(false)
	l.cut.Store(false)
	l.keep(entries)
	return nil
}

// changesMembers says whether a leader stores a membership change. raft uses the new members even
// if storing fails, and would go on with members that no log names.
func (l *logs) changesMembers(entries []*raft.Log) bool {
	return l.leads != nil && l.leads() && slices.ContainsFunc(entries, func(e *raft.Log) bool {
		return e.Type == raft.LogConfiguration
	})
}

// DeleteRange removes a prefix or a suffix of the log. A suffix is removed when another leader
// overrules it; nothing in it was applied.
func (l *logs) DeleteRange(from, to uint64) error {
	if l.broken.Load() {
		return errLogBroken
	}
	l.forget()
	last, err := l.store.LastIndex()
	if err != nil || !l.shared || to < last {
		return errors.Join(err, l.store.DeleteRange(from, to))
	}
	if applied := l.applied(); from <= applied {
		err := fmt.Errorf("raft log: entries %d to %d may not be taken back, entry %d is applied: "+
			"the leader lacks what was acknowledged, a member has lost its disk", from, to, applied)
		return l.stopAt(err)
	}
	l.cut.Store(true)
	if c, ok := l.store.(tailCutter); ok {
		err = c.CutTail(from)
	} else {
		err = l.store.DeleteRange(from, to)
	}
	if err != nil {
		return l.stopAt(fmt.Errorf("raft log: take back entries %d to %d: %w", from, to, err))
	}
	return nil
}

// stopAt stops the node: raft would go on with a wrong idea of the log.
func (l *logs) stopAt(err error) error {
	l.broken.Store(true)
	if l.fatal != nil {
		l.fatal(err)
	}
	return err
}

// tailCutter is a store that keeps a mark of its end, which has to be lowered before the end is
// removed.
type tailCutter interface{ CutTail(from uint64) error }

func (l *logs) keep(entries []*raft.Log) {
	if l.limit < 1 || len(entries) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.run); n > 0 && entries[0].Index != l.run[n-1].Index+1 {
		l.run = nil
		l.bytes = 0
	}
	for _, e := range entries {
		l.run = append(l.run, e)
		l.bytes += cost(e)
	}
	drop := 0
	for l.bytes > l.limit && drop < len(l.run) {
		l.bytes -= cost(l.run[drop])
		l.run[drop] = nil // the array may outlive the slice
		drop++
	}
	l.run = l.run[drop:]
}

func (l *logs) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.run = nil
	l.bytes = 0
}

func cost(e *raft.Log) int64 { return int64(len(e.Data)) + int64(len(e.Extensions)) + entryOverhead }
