package segment

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

// A sealed segment is complete and has an index file. The open segment still receives appends. The
// tail is the position at which a queue's log ends.

// writeCategory is the category under which a vfs counts the writes of this package.
const writeCategory vfs.DiskWriteCategory = "queen-segment"

const (
	segmentExt = ".seg"
	indexExt   = ".idx"
	summaryExt = ".sum"
	tempExt    = durable.TempExt
)

func queueDirName(queue record.QueueID) string { return fmt.Sprintf("%016x", uint64(queue)) }

func segmentName(seg uint32) string { return fmt.Sprintf("%08x%s", seg, segmentExt) }
func indexName(seg uint32) string   { return fmt.Sprintf("%08x%s", seg, indexExt) }
func summaryName(seg uint32) string { return fmt.Sprintf("%08x%s", seg, summaryExt) }

func (s *Store) queueDir(queue record.QueueID) string {
	return s.opts.FS.PathJoin(s.opts.Dir, queueDirName(queue))
}

// parseName parses a file name in a queue's directory. ok is false for unrelated files.
func parseName(name string) (seg uint32, ext string, ok bool) {
	stem, ext, found := strings.Cut(name, ".")
	if !found || len(stem) != 8 {
		return 0, "", false
	}
	n, err := strconv.ParseUint(stem, 16, 32)
	if err != nil || n == 0 || stem != strings.ToLower(stem) {
		return 0, "", false
	}
	return uint32(n), "." + ext, true
}

// evictBatch is how many files are closed when too many are open for appending. If these files were
// written since the last sync, they are synced first, and all pushes wait meanwhile. The limit on
// open files should therefore exceed the number of queues written within a few seconds.
const evictBatch = 64

// appendFile is a segment file that is open for appending. It may also be a sealed segment or an
// index file that is not durable yet. Store.mu guards the flags.
//
// A segment has two handles, because Sync runs concurrently with Append, and a vfs.File allows only
// one call at a time. The syncer handle is opened before the first write, so that it receives every
// write-back error.
type appendFile struct {
	path     string
	writer   vfs.File // used by Append; nil for an index file, which is already complete
	syncer   vfs.File // only used while holding Store.syncMu
	dirty    bool     // written to since the last fsync began
	sealed   bool     // the file is complete, and is closed once it is durable
	lastUsed uint64
	owner    *queueLog
}

// writebackBytes is the interval at which the kernel is asked to start writing a segment back to
// disk. Sync runs only every few seconds, so it could have much to write, and the raft log's fsyncs
// would wait behind those writes. Without early write-back, p99 push latency was 50% higher.
const writebackBytes = 1 << 20

func (f *appendFile) close() error {
	if f.writer == nil {
		return f.syncer.Close()
	}
	return errors.Join(f.writer.Close(), f.syncer.Close())
}

// write writes buf at the tail and marks the file as dirty. It creates the directory and the file
// if they are missing.
func (s *Store) write(q *queueLog, tail Tail, buf []byte) error {
	if q.file == nil {
		if err := s.openForAppend(q, tail); err != nil {
			return err
		}
	}

	n, err := q.file.writer.WriteAt(buf, tail.Len)
	if err == nil && n < len(buf) {
		err = fmt.Errorf("%d of %d bytes written", n, len(buf))
	}
	if from, end := tail.Len&^(writebackBytes-1), (tail.Len+int64(n))&^(writebackBytes-1); err == nil && from < end {
		s.startWriteback(q.file.writer, from, end-from)
	}

	s.mu.Lock()
	s.useClock++
	q.file.dirty = true
	q.file.lastUsed = s.useClock
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("write %s at byte %d: %w", q.file.path, tail.Len, err)
	}
	return nil
}

func (s *Store) openForAppend(q *queueLog, tail Tail) error {
	if err := s.evictAppendFiles(); err != nil {
		return err
	}
	if !q.dirExists {
		if err := s.makeDir(q.dir); err != nil {
			return err
		}
		q.dirExists = true
	}

	path := s.opts.FS.PathJoin(q.dir, segmentName(tail.Seg))
	if tail.Len == 0 {
		// A new segment must not exist yet. An existing file is left over from before a restart,
		// and recovery did not remove it. Overwriting the file would mix old and new records.
		if _, err := s.opts.FS.Stat(path); err == nil {
			return fmt.Errorf("create %s: file already exists and was not attached", path)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("create %s: %w", path, err)
		}
	}

	f := &appendFile{path: path, owner: q}
	var err error
	if f.writer, err = s.opts.FS.OpenReadWrite(path, writeCategory); err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	if f.syncer, err = s.opts.FS.Open(path); err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", path, err), f.writer.Close())
	}
	if tail.Len == 0 {
		s.markDirDirty(q.dir)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[f] = struct{}{}
	q.file = f
	return nil
}

// evictAppendFiles limits the number of files open for appending by closing the least recently used
// files. Dirty files are synced first, because a handle that is opened later would miss their
// write-back errors. A running Sync may need the files for seconds. Rather than wait for that Sync,
// the store opens up to twice the usual number of files.
func (s *Store) evictAppendFiles() error {
	s.mu.Lock()
	open := len(s.files)
	s.mu.Unlock()
	if open < s.maxOpenFiles {
		return nil
	}

	if !s.syncMu.TryLock() {
		if open < 2*s.maxOpenFiles {
			return nil
		}
		s.syncMu.Lock()
	}
	defer s.syncMu.Unlock()

	s.mu.Lock()
	oldest := make([]*appendFile, 0, len(s.files))
	for f := range s.files {
		oldest = append(oldest, f)
	}
	s.mu.Unlock()
	slices.SortFunc(oldest, func(a, b *appendFile) int { return cmp.Compare(a.lastUsed, b.lastUsed) })
	oldest = oldest[:min(len(oldest), evictBatch)]

	for _, f := range oldest {
		if !f.dirty { // only this goroutine and Sync change this flag
			continue
		}
		if err := f.syncer.Sync(); err != nil {
			// Record the failure before a Sync can run: a second fsync would report success.
			return s.fail(fmt.Errorf("sync %s: %w", f.path, err))
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, f := range oldest {
		delete(s.files, f)
		if f.owner.file == f {
			f.owner.file = nil
		}
		errs = append(errs, f.close())
	}
	return errors.Join(errs...)
}

// makeDir creates a queue's directory or the store's root. Either directory may be new, so the
// parents of both are marked for the next Sync.
func (s *Store) makeDir(dir string) error {
	if err := s.opts.FS.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create directory %s: %w", dir, err)
	}
	s.markDirDirty(s.opts.FS.PathDir(s.opts.Dir))
	s.markDirDirty(s.opts.Dir)
	return nil
}

// markDirDirty records that names in dir have changed. Call it after the change. If the mark came
// first, a concurrent Sync could take the mark and sync the directory without the new name, and no
// later Sync would sync the directory again.
func (s *Store) markDirDirty(dir string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dirtyDirs == nil {
		s.dirtyDirs = make(map[string]struct{})
	}
	s.dirtyDirs[dir] = struct{}{}
}

// Sync makes all earlier appends durable: first the files, then their directories. It may run
// concurrently with Append; concurrent appends are left to the next Sync. An error is permanent:
// all later appends and syncs fail.
func (s *Store) Sync() error {
	s.syncMu.Lock()
	defer s.syncMu.Unlock()
	s.mu.Lock()
	if err := s.checkUsable(); err != nil {
		s.mu.Unlock()
		return err
	}

	var files []*appendFile
	for f := range s.files {
		if f.dirty {
			f.dirty = false
			files = append(files, f)
		}
	}
	dirs := s.dirtyDirs
	s.dirtyDirs = nil
	s.mu.Unlock()

	slices.SortFunc(files, func(a, b *appendFile) int { return strings.Compare(a.path, b.path) })
	for _, f := range files {
		if err := f.syncer.Sync(); err != nil {
			return s.fail(fmt.Errorf("sync %s: %w", f.path, err))
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		if err := s.syncDir(dir); err != nil {
			return s.fail(err)
		}
	}
	return s.closeSealed()
}

// closeSealed closes sealed segments that are durable. The caller holds syncMu.
func (s *Store) closeSealed() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for f := range s.files {
		if f.sealed && !f.dirty {
			delete(s.files, f)
			errs = append(errs, f.close())
		}
	}
	return errors.Join(errs...)
}

func (s *Store) syncDir(dir string) error { return durable.SyncDir(s.opts.FS, dir) }

// writeFile writes a file of the queue's directory atomically: after a crash, the file is complete
// or does not exist. The next Sync syncs the directory.
func (s *Store) writeFile(q *queueLog, name string, data []byte) error {
	if err := durable.Replace(s.opts.FS, q.dir, name, data, writeCategory); err != nil {
		return err
	}
	s.markDirDirty(q.dir)
	return nil
}

// writeIndex writes the index of a segment that is being sealed. Every push waits for this write,
// so the fsync is left to the next Sync. If a crash comes first, the state does not have the seal
// either, and recovery removes the partial file.
func (s *Store) writeIndex(q *queueLog, seg uint32, index []byte) error {
	if err := s.evictAppendFiles(); err != nil {
		return err
	}

	path := s.opts.FS.PathJoin(q.dir, indexName(seg))
	f, err := s.opts.FS.Create(path, writeCategory)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	if _, err := f.Write(index); err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", path, err), f.Close())
	}

	s.markDirDirty(q.dir)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[&appendFile{path: path, syncer: f, dirty: true, sealed: true, owner: q}] = struct{}{}
	return nil
}

// Queues returns the IDs of all queues that have a directory on disk, attached or not, in ascending
// order.
func (s *Store) Queues() ([]record.QueueID, error) {
	names, err := s.opts.FS.List(s.opts.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list %s: %w", s.opts.Dir, err)
	}
	slices.Sort(names)
	var ids []record.QueueID
	for _, name := range names {
		id, err := strconv.ParseUint(name, 16, 64)
		if err == nil && name == s.opts.FS.PathBase(s.queueDir(record.QueueID(id))) {
			ids = append(ids, record.QueueID(id))
		}
	}
	return ids, nil
}

// removeUnattached removes the directories of queues that are not attached.
func (s *Store) removeUnattached() error {
	ids, err := s.Queues()
	if err != nil {
		return err
	}
	for _, id := range ids {
		if s.queues[id] != nil {
			continue
		}
		if err := s.opts.FS.RemoveAll(s.queueDir(id)); err != nil {
			return fmt.Errorf("remove directory of queue %d: %w", id, err)
		}
	}
	return s.syncDir(s.opts.Dir)
}

// truncate durably shortens a file to size bytes. vfs has no such operation. An OS file is
// truncated directly, and after a crash has either the old or the new length. On other file systems
// the prefix is copied to a new file that atomically replaces the old one.
func (s *Store) truncate(dir, path string, size int64) error {
	f, err := s.opts.FS.OpenReadWrite(path, writeCategory)
	if err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}

	if t, ok := f.(interface{ Truncate(size int64) error }); ok {
		err = t.Truncate(size)
		if err == nil {
			err = f.Sync()
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("truncate %s: %w", path, err)
		}
		return nil
	}

	if err := errors.Join(s.copyPrefix(path+tempExt, f, size), f.Close()); err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}
	if err := s.opts.FS.Rename(path+tempExt, path); err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}
	return s.syncDir(dir)
}

func (s *Store) copyPrefix(temp string, from vfs.File, size int64) error {
	to, err := s.opts.FS.Create(temp, writeCategory)
	if err != nil {
		return err
	}
	n, err := io.Copy(to, io.NewSectionReader(from, 0, size))
	if err == nil && n < size {
		err = io.ErrUnexpectedEOF
	}
	if err == nil {
		err = to.Sync()
	}
	return errors.Join(err, to.Close())
}
