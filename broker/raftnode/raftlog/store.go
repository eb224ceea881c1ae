package raftlog

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// defaultSegmentBytes is the size of one file of the raft log. Files are preallocated, so even a
// small log takes this much disk space.
const defaultSegmentBytes = 64 << 20

// Store keeps the raft log and the few values (term, vote) that raft must not lose. StoreLogs
// returns once everything is durable. A missing key is no error: its value is empty, or 0.
type Store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// syncer is a Store that also keeps data which only needs to be durable from time to time.
type syncer interface{ Sync() error }

var (
	_ Store                  = (*walStore)(nil)
	_ raft.MonotonicLogStore = (*walStore)(nil)
	_ syncer                 = (*walStore)(nil)
	_ sizer                  = (*walStore)(nil)
	_ tailTruncater          = (*walStore)(nil)
	_ rotator                = (*walStore)(nil)
)

// walStore is raft-wal plus a tailMarker, the file that records the last acknowledged index.
type walStore struct {
	*wal.WAL
	marker      *tailMarker
	remover     *remover
	rotationDue atomic.Bool // see Rotate
	listFiles   func() ([]string, error)
	listed      atomic.Pointer[[]types.SegmentInfo] // the files that the meta file lists
	// closing keeps Close apart from the reads of raft's metrics goroutine, which raft's shutdown does not
	// wait for. raft-wal panics if it is closed during a read.
	closing sync.RWMutex
}

// OpenDisk opens the log in a directory on disk, and creates the directory if it is missing (its
// parent must exist). fileBytes is the size of new log files; 0: 64 MiB.
func OpenDisk(dir string, fileBytes int, log zerolog.Logger) (Store, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if fileBytes == 0 {
		fileBytes = defaultSegmentBytes
	}
	return OpenWAL(dir, fs.New(), &metaFile{fs: vfs.Default}, fileBytes, log)
}

// OpenWAL opens raft-wal in an existing directory, on any file system and meta store, with files of
// the given size. OpenWAL repairs what a power loss may have left, and rejects a log that lost
// acknowledged entries (see tailMarker). A rejection leaves the files unchanged.
func OpenWAL(dir string, files types.VFS, meta types.MetaStore, fileBytes int, log zerolog.Logger) (Store, error) {
	disk := files
	files = &dirSyncFS{VFS: disk}
	m, err := openMarker(dir, files, log)
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}

	s := &walStore{marker: m, remover: newRemover(files, disk, log)}
	s.listFiles = func() ([]string, error) { return disk.ListDir(dir) }
	meta = listingMetaStore{
		MetaStore: repairingMetaStore{MetaStore: meta, files: files, marker: m},
		listed:    &s.listed,
	}
	filer := rotatingFiler{SegmentFiler: segment.NewFiler(dir, s.remover), due: &s.rotationDue}

	w, err := catchPanic(func() (*wal.WAL, error) {
		return wal.Open(dir, wal.WithLogger(NewLogger(log, nil).Named("wal")), wal.WithSegmentSize(fileBytes),
			wal.WithSegmentFiler(filer), wal.WithMetaStore(meta))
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
		err = m.prepare(dir, files)
	}
	if err != nil {
		err = errors.Join(fmt.Errorf("open raft log: %w", err), w.Close())
		s.remover.close()
		return nil, errors.Join(err, m.close())
	}
	return s, nil
}

// catchPanic turns a panic of raft-wal into an error: raft-wal trusts what it reads, and may panic
// on corrupt bytes.
func catchPanic[T any](run func() (T, error)) (got T, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("log files are corrupt, restore the directory from a backup: %v", p)
		}
	}()
	return run()
}

// FirstIndex returns the lowest index stored, or 0 if the log is empty.
func (s *walStore) FirstIndex() (uint64, error) {
	s.closing.RLock()
	defer s.closing.RUnlock()
	return s.WAL.FirstIndex()
}

// GetLog reads one entry. It checks the first index itself, because raft-wal keeps returning
// entries that were truncated from the front of its newest file until the log is reopened.
func (s *walStore) GetLog(index uint64, dst *raft.Log) error {
	s.closing.RLock()
	defer s.closing.RUnlock()
	if first, err := s.WAL.FirstIndex(); err == nil && index < first {
		return raft.ErrLogNotFound
	}
	return s.WAL.GetLog(index, dst)
}

// StoreLog stores one entry.
func (s *walStore) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

// StoreLogs stores entries with one fsync and advances the marker before it returns.
func (s *walStore) StoreLogs(entries []*raft.Log) error {
	err := s.WAL.StoreLogs(entries)
	if errors.Is(err, types.ErrSealed) {
		// raft-wal creates the next file in the background, and only logs why that failed.
		return fmt.Errorf(`%w, and the next one could not be created: usually no space left on device, `+
			`see "rotate error" in the log`, err)
	}
	if err != nil || len(entries) == 0 {
		return err
	}

	if err := s.marker.advance(entries[len(entries)-1].Index); err != nil {
		//nolint:errorlint // hides ENOSPC: the data was written, so the caller must not retry
		return fmt.Errorf("update tail marker: %v", err)
	}
	return nil
}

// DeleteRange removes entries from either end of the log. It rejects a range that holds the last
// acknowledged entry, which must never be lost.
func (s *walStore) DeleteRange(from, to uint64) error {
	if acked := s.marker.index.Load(); from <= acked && acked <= to {
		return fmt.Errorf("raft log: cannot delete entries %d to %d: entry %d was acknowledged", from, to, acked)
	}
	return s.WAL.DeleteRange(from, to)
}

// TruncateTail removes the entries from this index to the end. These entries were stored here but
// never committed.
func (s *walStore) TruncateTail(from uint64) error {
	last, err := s.LastIndex()
	if err != nil || from > last {
		return err
	}
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}

	newLast := from - 1
	if from <= first {
		newLast = 0 // the log will be empty
	}
	if err := s.marker.rewind(newLast); err != nil {
		return err
	}
	return s.WAL.DeleteRange(from, last)
}

// Files implements sizer. A file's size is taken to be the offset of its index, which is the last part of
// the file.
func (s *walStore) Files() (files []File) {
	for _, f := range *s.listed.Load() {
		if !f.SealTime.IsZero() {
			files = append(files, File{Last: f.MaxIndex, Bytes: int64(f.IndexStart)})
		}
	}
	return files
}

// CheckFiles fails if a log file has been deleted. The log goes on working, because the file is open, but
// it could not be opened again.
func (l *Log) CheckFiles() error {
	s, ok := l.store.(*walStore)
	if !ok {
		return nil
	}

	listed := s.listed.Load()
	last, _ := s.LastIndex() // 0 if the log is closed
	names, err := s.listFiles()
	if err != nil || listed != s.listed.Load() { // a truncation may have deleted files meanwhile
		return err
	}

	for _, f := range *listed {
		// A file is listed before it is created, so only a file with entries has to exist.
		if name := segment.FileName(f); f.BaseIndex <= last && !slices.Contains(names, name) {
			return fmt.Errorf("the file %s of the raft log is missing", name)
		}
	}
	return nil
}

// Sync makes the marker durable; it is not synced with each entry.
func (s *walStore) Sync() error { return s.marker.sync() }

// Close closes the log.
func (s *walStore) Close() error {
	s.closing.Lock()
	err := s.WAL.Close()
	s.closing.Unlock()
	s.remover.close()
	return errors.Join(err, s.marker.sync(), s.marker.close())
}

// segmentPath returns the path of a log file.
func segmentPath(dir string, info types.SegmentInfo) string {
	return filepath.Join(dir, segment.FileName(info))
}

// File describes a full (sealed) file of the log.
type File struct {
	Last  uint64 // index of the last entry
	Bytes int64
}

// sizer is a Store that knows its full files. The oldest comes first.
type sizer interface{ Files() []File }

// listingMetaStore is a meta store of raft-wal that records the list of log files.
type listingMetaStore struct {
	types.MetaStore
	listed *atomic.Pointer[[]types.SegmentInfo]
}

var _ types.MetaStore = listingMetaStore{}

// Load reads the metadata.
func (z listingMetaStore) Load(dir string) (types.PersistentState, error) {
	s, err := z.MetaStore.Load(dir)
	z.listed.Store(&s.Segments)
	return s, err
}

// CommitState replaces the list of log files.
func (z listingMetaStore) CommitState(s types.PersistentState) error {
	err := z.MetaStore.CommitState(s)
	if err == nil {
		z.listed.Store(&s.Segments)
	}
	return err
}
