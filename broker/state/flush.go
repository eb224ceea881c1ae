package state

import (
	"errors"
	"fmt"
	"path"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/record"
)

// Crash order. pebble runs without its own write-ahead log, so after a crash it has only what was
// flushed. T rows name positions in segments, so the frames below those positions must be on disk
// before the rows are:
//
//	Flush:                           sync segments -> put R and H rows -> flush pebble
//	the first file after FlushBegin: sync segments -> create the file
//
// pebble calls FlushBegin when the content of a flush is fixed and nothing of it is written, also
// for flushes that it starts itself. Frames are written before the rows that name them are
// committed, so a sync after FlushBegin covers every row of the flush. The sync does not run in
// FlushBegin itself, because pebble holds its lock there: pushes waited tens of ms for it, every 5
// s. It runs when pebble creates the next file of rows.
//
// A failed sync ends the process, but not at once. A flush has to write its rows into a new file,
// so from that moment on pebble gets none. It waits until the process ends, or until Close. Rows
// that were not flushed are lost then, and raft replays them.

// Flush makes everything durable that was applied when it was called. Entries that are applied
// meanwhile may be durable or not: after a crash, the state is at some applied index at or above
// the one at the call. Flush may run concurrently with Apply.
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
		return s.stop(fmt.Errorf("sync segments: %w", err))
	}
	heads, err := s.takeDirty()
	if err != nil {
		return err
	}
	if err := s.writeHeads(heads); err != nil {
		return s.stop(fmt.Errorf("write heads: %w", err))
	}
	return s.flushRows()
}

// flushRows flushes pebble and waits for it.
func (s *State) flushRows() error {
	flushed, err := s.db.AsyncFlush()
	if err != nil {
		return s.stop(fmt.Errorf("flush rows: %w", err))
	}
	select {
	case <-flushed:
		return nil
	case <-s.unsynced:
		return s.stop(s.cause)
	}
}

// queueHeads are the heads of a queue at one point of its log: they count every frame below it.
type queueHeads struct {
	queue record.QueueID
	row   heads
	heads []Partition
}

// takeDirty returns the heads that changed since the last flush and marks them clean.
func (s *State) takeDirty() ([]queueHeads, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}
	s.unflushed.Store(0)
	taken := make([]queueHeads, 0, len(s.dirty))
	for _, q := range s.dirty {
		t := queueHeads{
			queue: q.row.ID,
			row:   heads{below: q.tail, removed: q.removed.Below},
			heads: make([]Partition, len(q.dirty)),
		}
		for i, p := range q.dirty {
			t.heads[i], p.dirty = p.Partition, false
		}
		q.heads = t.row
		q.dirty = nil
		q.listed = false
		taken = append(taken, t)
	}
	s.dirty = nil
	s.goneMu.Lock()
	defer s.goneMu.Unlock()
	clear(s.gone)
	return taken, nil
}

// writeHeads puts the R rows into one batch, together with the H rows that say which frames they
// count.
func (s *State) writeHeads(taken []queueHeads) error {
	if len(taken) == 0 {
		return nil
	}
	rows := s.db.NewBatch()
	defer rows.Close()
	s.goneMu.Lock() // held until the commit: a queue that is purged meanwhile removes these rows again
	defer s.goneMu.Unlock()
	for _, t := range taken {
		if s.gone[t.queue] {
			continue
		}
		for i := range t.heads {
			if err := rows.Set(partitionKey(t.queue, t.heads[i].ID), t.heads[i].append(nil), nil); err != nil {
				return err
			}
		}
		if err := rows.Set(queueKey(tableHeads, t.queue), t.row.append(), nil); err != nil {
			return err
		}
	}
	return rows.Commit(pebble.NoSync)
}

// syncBeforeFlush runs before pebble creates a file of rows. Other creations wait for the sync too,
// because theirs may be the file of the flush.
func (s *State) syncBeforeFlush() {
	s.begunMu.Lock()
	defer s.begunMu.Unlock()
	if !s.flushBegun.Swap(false) {
		return
	}
	err := s.segments.Sync()
	if err == nil {
		return
	}
	s.unsyncOnce.Do(func() {
		s.cause = fmt.Errorf("sync segments before a flush: %w", err)
		close(s.unsynced)
	})
	s.fatal(failure{error: s.cause})
}

// gate is the file system that pebble sees. It syncs the segments before the first file of a flush
// is created. Once that sync has failed, it creates no more files.
type gate struct {
	vfs.FS
	sync              func()
	unsynced, closing <-chan struct{}
}

var _ vfs.FS = gate{}

// Create creates a file. After a failed sync it blocks until the state closes, and then fails.
// pebble holds no lock while it creates the file of a flush.
func (g gate) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if ext := path.Ext(name); ext == ".sst" || ext == ".blob" {
		g.sync()
	}
	select {
	case <-g.unsynced:
		<-g.closing
		return nil, errors.New("the segments could not be synced")
	default:
		return g.FS.Create(name, category)
	}
}

// Unwrap returns the underlying file system.
func (g gate) Unwrap() vfs.FS { return g.FS }

// stop stops the state and ends the process.
func (s *State) stop(err error) error {
	s.mu.Lock()
	err = s.fail(err)
	s.mu.Unlock()
	s.fatal(err)
	return err
}

// Close flushes and closes the state; a second call does nothing. Nobody may apply or read during
// the call or afterwards. The segment store stays open.
func (s *State) Close() error {
	if s.broken() {
		// first: a flush may be blocked in gate.Create, and an Apply may wait for that flush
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
	if s.begun && failed == nil && !s.broken() {
		err = s.flush()
	}
	s.closeOnce.Do(func() { close(s.closing) })
	s.mu.Lock()
	s.fail(errors.New("closed")) // from now on no Apply starts a refill
	s.mu.Unlock()
	s.refills.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.db != nil {
		err = errors.Join(err, s.db.Close())
	}
	return err
}
