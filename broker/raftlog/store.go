package raftlog

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// segmentBytes is the size of one file of the raft log. Files are preallocated, so even a small log
// takes this much disk space.
const segmentBytes = 64 << 20

// Store keeps the raft log and the few values (term, vote) that raft must not lose. StoreLogs
// returns once everything is durable.
type Store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// syncer is a Store that also keeps data which only needs to be durable from time to time.
type syncer interface{ Sync() error }

var (
	_ Store                  = (*store)(nil)
	_ raft.MonotonicLogStore = (*store)(nil)
	_ syncer                 = (*store)(nil)
	_ measured               = (*store)(nil)
	_ tailCutter             = (*store)(nil)
)

// store is raft-wal with the mark beside it.
type store struct {
	*wal.WAL
	mark    *tailMarker
	removed *remover
	bytes   atomic.Int64 // of its full files
}

// OpenDisk opens the log in a folder on disk, and creates the folder if it is missing (its parent
// must exist). fileBytes is the size of new log files; 0: 64 MiB.
func OpenDisk(dir string, fileBytes int, log zerolog.Logger) (Store, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if fileBytes == 0 {
		fileBytes = segmentBytes
	}
	return OpenWAL(dir, fs.New(), &metaFile{fs: vfs.Default}, fileBytes, log)
}

// OpenWAL opens raft-wal in an existing folder, on any file system and meta store, with files of
// the given size. It repairs what a power loss may have left (repairing), and refuses a log that
// lost acknowledged entries (mark). A refusal leaves the files unchanged.
func OpenWAL(dir string, files types.VFS, meta types.MetaStore, fileBytes int, log zerolog.Logger) (Store, error) {
	disk := files
	files = &dirSyncFS{VFS: disk}
	m, err := openMark(dir, files, log)
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	s := &store{mark: m, removed: newRemover(files, disk, log)}
	meta = sizing{MetaStore: repairing{MetaStore: meta, files: files, mark: m}, bytes: &s.bytes}
	w, err := unpanicked(func() (*wal.WAL, error) {
		return wal.Open(dir, wal.WithLogger(NewLogger(log, nil).Named("wal")), wal.WithSegmentSize(fileBytes),
			wal.WithSegmentFiler(segment.NewFiler(dir, s.removed)), wal.WithMetaStore(meta))
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open raft log %s: %w", dir, err), meta.Close(), m.close())
	}
	s.WAL = w
	last, err := w.LastIndex()
	if err == nil {
		err = m.check(dir, last)
	}
	if err == nil {
		err = m.begin(dir, files)
	}
	if err != nil {
		err = errors.Join(fmt.Errorf("open raft log: %w", err), w.Close())
		s.removed.close()
		return nil, errors.Join(err, m.close())
	}
	return s, nil
}

// unpanicked turns a panic of raft-wal into an error: raft-wal trusts the bytes that it reads and
// may panic on damaged ones.
func unpanicked[T any](run func() (T, error)) (got T, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the files are damaged, restore the folder from a copy: %v", p)
		}
	}()
	return run()
}

// StoreLog stores one entry.
func (s *store) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

// StoreLogs stores entries with one fsync, and notes the last one in the mark before any caller is
// answered.
func (s *store) StoreLogs(entries []*raft.Log) error {
	if err := s.WAL.StoreLogs(entries); err != nil || len(entries) == 0 {
		return err
	}
	if err := s.mark.note(entries[len(entries)-1].Index); err != nil {
		// %v: hides ENOSPC, because this must not be retried even if the disk is full
		return fmt.Errorf("after the entries were stored: %v", err)
	}
	return nil
}

// DeleteRange removes entries from either end of the log. It refuses a range that holds the last
// acknowledged entry: that one must never be lost.
func (s *store) DeleteRange(from, to uint64) error {
	if noted := s.mark.index.Load(); from <= noted && noted <= to {
		return fmt.Errorf("raft log: entries %d to %d may not be removed, entry %d was acknowledged", from, to, noted)
	}
	return s.WAL.DeleteRange(from, to)
}

// CutTail removes the entries from this index to the end. They were stored here but never
// committed.
func (s *store) CutTail(from uint64) error {
	last, err := s.WAL.LastIndex()
	if err != nil || from > last {
		return err
	}
	first, err := s.WAL.FirstIndex()
	if err != nil {
		return err
	}
	left := from - 1
	if from <= first {
		left = 0 // the log will be empty
	}
	if err := s.mark.lower(left); err != nil {
		return err
	}
	return s.WAL.DeleteRange(from, last)
}

// Bytes returns the size of the full files of the log.
func (s *store) Bytes() int64 { return s.bytes.Load() }

// Sync makes the mark durable; it is not synced with each entry.
func (s *store) Sync() error { return s.mark.sync() }

// Close closes the log.
func (s *store) Close() error {
	err := s.WAL.Close()
	s.removed.close()
	return errors.Join(err, s.mark.sync(), s.mark.close())
}

// logFile names a file of the log.
func logFile(dir string, info types.SegmentInfo) string {
	return filepath.Join(dir, segment.FileName(info))
}

// measured is a Store that knows its size.
type measured interface{ Bytes() int64 }

// sizing is a meta store of raft-wal that records the total size of the full log files.
type sizing struct {
	types.MetaStore
	bytes *atomic.Int64
}

var _ types.MetaStore = sizing{}

// Load reads the meta data.
func (z sizing) Load(dir string) (types.PersistentState, error) {
	s, err := z.MetaStore.Load(dir)
	z.note(s)
	return s, err
}

// CommitState replaces the list of log files.
func (z sizing) CommitState(s types.PersistentState) error {
	err := z.MetaStore.CommitState(s)
	if err == nil {
		z.note(s)
	}
	return err
}

// note adds up the sealed files. Each counts up to its index, which is at its end.
func (z sizing) note(s types.PersistentState) {
	n := int64(0)
	for _, f := range s.Segments {
		if !f.SealTime.IsZero() {
			n += int64(f.IndexStart)
		}
	}
	z.bytes.Store(n)
}
