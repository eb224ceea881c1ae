package state

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/internal/base/durable"
)

// Write ordering. pebble runs without its own write-ahead log, so a crash loses whatever was not
// flushed. Records are stored in segment files, and pebble stores where each queue's segments end.
// If pebble reached the disk first, a crash could leave it pointing at records that were lost. So
// the segments are always synced first:
//
//   - State.Flush syncs the segments, writes the changed partition entries (the heads), and flushes
//     pebble.
//   - Every pebble flush syncs the segments before it creates its first table file (syncingFS).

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
	heads, err := s.beginFlush()
	if err != nil {
		return err
	}
	if err := writeHeads(&s.heads, dbOf(s), heads); err != nil {
		return s.abort(fmt.Errorf("write heads: %w", err))
	}
	return s.flushDB()
}

// flushDB flushes pebble and waits for it.
func (s *State) flushDB() error {
	flushed, err := dbOf(s).AsyncFlush()
	if err != nil {
		return s.abort(fmt.Errorf("flush pebble: %w", err))
	}
	select {
	case <-flushed:
		return nil
	case <-s.fs.failed:
		return s.abort(s.fs.err)
	}
}

// beginFlush resets the counts of unflushed bytes, and returns the heads that the flush must write.
func (s *State) beginFlush() ([]queueHeads, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}
	s.unflushed.Store(0)
	s.unflushedGarbage.Store(0)
	return s.heads.take(), nil
}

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
	if s.fs.hasFailed() {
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
	if s.recovered && failed == nil && !s.fs.hasFailed() {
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
		err = errors.Join(err, dbOf(s).Close())
	}
	return err
}

// syncingFS is the file system that pebble sees. It syncs the segments before the first file of a
// flush is created.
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
//
// The methods run on pebble's goroutines, for which Apply may be waiting. So they never take a lock
// of the State.
type syncingFS struct {
	vfs.FS
	segments *segment.Store
	fatal    func(error)
	closing  <-chan struct{}

	syncMu      sync.Mutex  // held during the sync
	syncPending atomic.Bool // pebble has begun a flush, and the segments are not synced yet

	failed   chan struct{} // closed when that sync, a flush or a compaction has failed
	failOnce sync.Once
	err      error // valid once failed is closed
}

// Create creates a file. After stopWriting it blocks until the state closes, and then fails.
// Blocking is safe, because pebble holds no lock while it creates the file of a flush.
func (g *syncingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if ext := path.Ext(name); ext == ".sst" || ext == ".blob" {
		g.syncBeforeFlush()
	}

	// A marker names the current manifest. pebble creates both files before it syncs their directory,
	// so a power loss could keep the marker and lose the manifest.
	if strings.HasPrefix(g.PathBase(name), "marker.manifest.") {
		if err := durable.SyncDir(g.FS, g.PathDir(name)); err != nil {
			return nil, err
		}
	}

	select {
	case <-g.failed:
		<-g.closing
		return nil, errors.New("an earlier write has failed")
	default:
		return g.FS.Create(name, category)
	}
}

// Unwrap returns the underlying file system.
func (g *syncingFS) Unwrap() vfs.FS { return g.FS }

// syncBeforeFlush runs before pebble creates a table file. Concurrent callers also wait for the
// sync, because any caller may be creating the flush's file.
func (g *syncingFS) syncBeforeFlush() {
	g.syncMu.Lock()
	defer g.syncMu.Unlock()
	if !g.syncPending.Swap(false) {
		return
	}
	if err := g.segments.Sync(); err != nil {
		g.stopWriting(fmt.Errorf("sync segments before a flush: %w", err))
	}
}

// stopWriting records a write error and calls Options.Fatal. It runs on one of pebble's goroutines.
// Without stopWriting, pebble would retry a failed flush without a pause, and Flush and Close would
// wait forever.
func (g *syncingFS) stopWriting(err error) {
	g.failOnce.Do(func() {
		g.err = err
		close(g.failed)
	})
	g.fatal(failedError{error: g.err})
}

// handleBackgroundError ends the process after a flush or a compaction has failed.
func (g *syncingFS) handleBackgroundError(err error) {
	if !errors.Is(err, errNoRoomToCompact) {
		g.stopWriting(wrapCorruption(err))
	}
}

// hasFailed reports whether stopWriting was called.
func (g *syncingFS) hasFailed() bool {
	select {
	case <-g.failed:
		return true
	default:
		return false
	}
}
