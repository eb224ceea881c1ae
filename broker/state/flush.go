package state

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

// Write ordering. pebble runs without its own write-ahead log, so a crash loses whatever was not
// flushed. Records are stored in segment files, and pebble stores where each queue's segments end.
// If pebble reached the disk first, a crash could leave it pointing at records that were lost. So
// the segments are always synced first:
//
//   - State.Flush syncs the segments, writes the changed partition entries (the heads), and flushes
//     pebble.
//   - Every pebble flush syncs the segments before it creates its first table file.
//
// pebble calls FlushBegin for every flush, including the flushes that pebble starts itself. At that
// point the contents of the flush are fixed, but not written yet. Apply writes records to a segment
// first, and commits their pebble entries second. A sync after FlushBegin therefore covers every
// record that the flush points at.
//
// The sync does not run inside FlushBegin: pebble holds its lock there, so pushes would stall for
// tens of milliseconds. Instead, the sync runs when pebble creates its next table file.
//
// A failed sync terminates the process, but not immediately. Until then, or until Close, file
// creation blocks, so no flush can complete. Unflushed writes are lost and replayed from the raft
// log.

// Flush makes everything applied before the call durable. It may run concurrently with Apply: after
// a crash, the state is at or beyond the index that was applied at the time of the call.
func (s *State) Flush() error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return errors.New("flush state: closed")
	}
	return s.flush()
}

func (s *State) flush() error {
	if err := s.segments.Sync(); err != nil {
		return s.abort(fmt.Errorf("sync segments: %w", err))
	}
	heads, err := s.takeDirty()
	if err != nil {
		return err
	}
	if err := s.writeHeads(heads); err != nil {
		return s.abort(fmt.Errorf("write heads: %w", err))
	}
	return s.flushDB()
}

// flushDB flushes pebble and waits for it.
func (s *State) flushDB() error {
	flushed, err := s.db.AsyncFlush()
	if err != nil {
		return s.abort(fmt.Errorf("flush pebble: %w", err))
	}
	select {
	case <-flushed:
		return nil
	case <-s.writeFailed:
		return s.abort(s.writeErr)
	}
}

// queueHeads holds copies of a queue's partition entries (its heads) that changed since the last
// flush. marker says how much of the queue's log the copies include.
type queueHeads struct {
	queue     record.QueueID
	marker    headsMarker
	heads     []Partition
	originals []*partition // what each head is a copy of
}

// takeDirty returns the heads that changed since the last flush and marks them clean.
func (s *State) takeDirty() ([]queueHeads, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}
	s.unflushed.Store(0)
	s.unflushedGarbage.Store(0)
	taken := make([]queueHeads, 0, len(s.dirty))
	for _, q := range s.dirty {
		t := queueHeads{
			queue:     q.config.ID,
			marker:    headsMarker{below: q.tail, removed: q.removed.Below},
			heads:     make([]Partition, len(q.dirty)),
			originals: q.dirty,
		}
		for i, p := range q.dirty {
			t.heads[i] = p.Partition
			p.dirty = false
		}
		q.heads = t.marker
		q.dirty = nil
		q.inDirtyList = false
		taken = append(taken, t)
	}
	s.dirty = nil
	s.skipHeadsMu.Lock()
	defer s.skipHeadsMu.Unlock()
	clear(s.skipHeads)
	return taken, nil
}

// writeHeads writes the partition entries and their heads markers in one batch.
func (s *State) writeHeads(taken []queueHeads) error {
	if len(taken) == 0 {
		return nil
	}
	batch := s.db.NewBatch()
	defer batch.Close()
	// Hold the lock until the commit. A concurrent purgeQueue then runs after the commit, and
	// deletes the entries that this batch wrote.
	s.skipHeadsMu.Lock()
	defer s.skipHeadsMu.Unlock()
	for _, t := range taken {
		if s.skipHeads[t.queue] {
			continue
		}
		for i := range t.heads {
			if t.originals[i].removed {
				continue
			}
			if err := batch.Set(partitionKey(t.queue, t.heads[i].ID), t.heads[i].append(nil), nil); err != nil {
				return err
			}
		}
		if err := batch.Set(queueKey(tableHeads, t.queue), t.marker.append(), nil); err != nil {
			return err
		}
	}
	return batch.Commit(pebble.NoSync)
}

// syncBeforeFlush runs before pebble creates a table file. Concurrent callers also wait for the
// sync, because any caller may be creating the flush's file.
func (s *State) syncBeforeFlush() {
	s.syncMu.Lock()
	defer s.syncMu.Unlock()
	if !s.syncPending.Swap(false) {
		return
	}
	if err := s.segments.Sync(); err != nil {
		s.stopWriting(fmt.Errorf("sync segments before a flush: %w", err))
	}
}

// stopWriting records a write error and calls Options.Fatal. It runs on one of pebble's goroutines.
// Without stopWriting, pebble would retry a failed flush without a pause, and Flush and Close would
// wait forever.
func (s *State) stopWriting(err error) {
	s.writeFailOnce.Do(func() {
		s.writeErr = err
		close(s.writeFailed)
	})
	s.fatal(failedError{error: s.writeErr})
}

// syncingFS is the file system that pebble sees. It syncs the segments before the first file of a
// flush is created. After stopWriting, it creates no more files.
type syncingFS struct {
	vfs.FS
	sync                 func()
	writeFailed, closing <-chan struct{}
}

var _ vfs.FS = syncingFS{}

// Create creates a file. After stopWriting it blocks until the state closes, and then fails.
// Blocking is safe, because pebble holds no lock while it creates the file of a flush.
func (g syncingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if ext := path.Ext(name); ext == ".sst" || ext == ".blob" {
		g.sync()
	}
	// A marker names the current manifest. pebble creates both files before it syncs their directory,
	// so a power loss could keep the marker and lose the manifest.
	if strings.HasPrefix(g.PathBase(name), "marker.manifest.") {
		if err := durable.SyncDir(g.FS, g.PathDir(name)); err != nil {
			return nil, err
		}
	}
	select {
	case <-g.writeFailed:
		<-g.closing
		return nil, errors.New("an earlier write has failed")
	default:
		return g.FS.Create(name, category)
	}
}

// Unwrap returns the underlying file system.
func (g syncingFS) Unwrap() vfs.FS { return g.FS }

// abort marks the state as failed and calls Options.Fatal.
func (s *State) abort(err error) error {
	s.mu.Lock()
	err = s.fail(err)
	s.mu.Unlock()
	s.fatal(err)
	return err
}

// Close flushes and closes the state; a second call does nothing. The caller must not apply or read
// during the call or afterwards. The segment store stays open.
func (s *State) Close() error {
	if s.hasWriteFailed() {
		// Close the channel before taking flushMu. A flush may be blocked in syncingFS.Create, and
		// an Apply may be waiting for that flush.
		s.closeOnce.Do(func() { close(s.closing) })
	}
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.mu.RLock()
	failed := s.failed
	s.mu.RUnlock()
	var err error
	if s.recovered && failed == nil && !s.hasWriteFailed() {
		err = s.flush()
	}
	s.closeOnce.Do(func() { close(s.closing) })
	s.mu.Lock()
	_ = s.fail(errors.New("closed")) // keeps Apply from starting another background goroutine
	s.mu.Unlock()
	s.rebuilds.Wait()
	s.entryReads.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.db != nil {
		err = errors.Join(err, s.db.Close())
	}
	return err
}
