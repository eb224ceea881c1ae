package segment

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
	"queen/internal/record"
)

// writeCategory is the category under which a vfs counts the writes of this package.
const writeCategory vfs.DiskWriteCategory = "queen-segment"

const (
	segmentExt = ".seg"
	indexExt   = ".idx"
	tempExt    = durable.TempExt
)

func segmentName(seg uint32) string { return fmt.Sprintf("%08x%s", seg, segmentExt) }
func indexName(seg uint32) string   { return fmt.Sprintf("%08x%s", seg, indexExt) }

func (s *Store) queueDir(queue record.QueueID) string {
	return s.o.FS.PathJoin(s.o.Dir, fmt.Sprintf("%016x", uint64(queue)))
}

// parseName parses a file name in a queue's folder. ok is false if it is not a name of this
// package.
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

// Limits of the number of segments that are open for appending. If all of them were written to
// since the last sync, the next push to another queue waits until closeAtOnce files are synced, and
// all pushes behind it wait too. So the limit should exceed the number of queues that are written
// to within a few seconds.
const (
	leastAppendFiles = 512
	mostAppendFiles  = 16 << 10
	closeAtOnce      = 64
)

// appendFiles returns how many segments may be open for appending. Each takes two file descriptors,
// and all together may take a quarter of this process's limit.
func appendFiles() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return leastAppendFiles
	}
	return int(min(max(uint64(limit.Cur)/8, leastAppendFiles), mostAppendFiles))
}

// appendFile is a segment file that is open for appending, or a sealed segment or its index that is
// not durable yet. A segment has two handles, because a vfs.File allows only one Write or Sync at a
// time, and Sync runs concurrently with Append. The second handle is opened before the first write,
// so that it receives every write-back error. Store.mu guards the flags.
type appendFile struct {
	path  string
	w     vfs.File // used by the writer; nil: the file is complete
	sync  vfs.File // only used while holding Store.syncing
	dirty bool     // written to since the last fsync began
	done  bool     // sealed: to be closed when durable
	used  uint64
	owner *queueLog
}

// writeOutBytes is after how many bytes of a segment the system is told to begin writing them to
// disk. A sync comes only every few seconds, and the raft log's own syncs wait for everything that
// it has to write: without this, the slowest hundredth of pushes took half as long again.
const writeOutBytes = 1 << 20

func (f *appendFile) close() error {
	if f.w == nil {
		return f.sync.Close()
	}
	return errors.Join(f.w.Close(), f.sync.Close())
}

// write writes buf at the tail and marks the file as dirty. It creates the folder and the file if
// they are missing.
func (s *Store) write(q *queueLog, tail Tail, buf []byte) error {
	if q.file == nil {
		if err := s.openForAppend(q, tail); err != nil {
			return err
		}
	}
	n, err := q.file.w.WriteAt(buf, tail.Len)
	if err == nil && n < len(buf) {
		err = fmt.Errorf("%d of %d bytes written", n, len(buf))
	}
	if from, end := tail.Len&^(writeOutBytes-1), (tail.Len+int64(n))&^(writeOutBytes-1); err == nil && from < end {
		s.tryBeginWriting(q.file.w, from, end-from)
	}
	s.mu.Lock()
	s.uses++
	q.file.dirty, q.file.used = true, s.uses
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("write %s at byte %d: %w", q.file.path, tail.Len, err)
	}
	return nil
}

func (s *Store) openForAppend(q *queueLog, tail Tail) error {
	if err := s.makeRoom(); err != nil {
		return err
	}
	if !q.made {
		if err := s.makeDir(q.dir); err != nil {
			return err
		}
		q.made = true
	}
	path := s.o.FS.PathJoin(q.dir, segmentName(tail.Seg))
	if tail.Len == 0 {
		// An existing file was never cut back to the state's tail: writing over it would mix two
		// histories.
		if _, err := s.o.FS.Stat(path); err == nil {
			return fmt.Errorf("create %s: it is there already and was not attached", path)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("create %s: %w", path, err)
		}
	}
	f := &appendFile{path: path, owner: q}
	var err error
	if f.w, err = s.o.FS.OpenReadWrite(path, writeCategory); err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	if f.sync, err = s.o.FS.Open(path); err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", path, err), f.w.Close())
	}
	if tail.Len == 0 {
		s.markDir(q.dir)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[f] = struct{}{}
	q.file = f
	return nil
}

// makeRoom limits the number of files open for appending by closing some of the least recently
// used. It syncs dirty ones first, because a handle that is opened later would miss their
// write-back errors. A Sync may use the files for seconds; meanwhile twice as many may be open.
func (s *Store) makeRoom() error {
	s.mu.Lock()
	open := len(s.files)
	s.mu.Unlock()
	if open < s.appendFiles {
		return nil
	}
	if !s.syncing.TryLock() {
		if open < 2*s.appendFiles {
			return nil
		}
		s.syncing.Lock()
	}
	defer s.syncing.Unlock()
	s.mu.Lock()
	oldest := make([]*appendFile, 0, len(s.files))
	for f := range s.files {
		oldest = append(oldest, f)
	}
	s.mu.Unlock()
	slices.SortFunc(oldest, func(a, b *appendFile) int { return cmp.Compare(a.used, b.used) })
	oldest = oldest[:min(len(oldest), closeAtOnce)]
	for _, f := range oldest {
		if !f.dirty { // only this goroutine and Sync change this flag
			continue
		}
		if err := f.sync.Sync(); err != nil {
			return s.fail(fmt.Errorf("sync %s: %w", f.path, err)) // before a Sync may run: its fsync would succeed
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

// makeDir creates a folder of a queue, or the store's own. Either may be new, so it marks both
// parent folders for the next Sync.
func (s *Store) makeDir(dir string) error {
	if err := s.o.FS.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("make %s: %w", dir, err)
	}
	s.markDir(s.o.FS.PathDir(s.o.Dir))
	s.markDir(s.o.Dir)
	return nil
}

// markDir records that names in dir have changed. Call it after the change: if it came first, a
// concurrent Sync could take the mark and sync the folder without the new name, and no later Sync
// would repeat that.
func (s *Store) markDir(dir string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.dirtyDirs, dir) {
		s.dirtyDirs = append(s.dirtyDirs, dir)
	}
}

// Sync makes everything durable that Append wrote before the call: first the files, then the
// folders that name them. It may run concurrently with Append; what is appended meanwhile is left
// to the next Sync. An error is permanent, see Store.failed.
func (s *Store) Sync() error {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	s.mu.Lock()
	if err := s.usable(); err != nil {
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
		if err := f.sync.Sync(); err != nil {
			return s.fail(fmt.Errorf("sync %s: %w", f.path, err))
		}
	}
	for _, dir := range dirs {
		if err := s.syncDir(dir); err != nil {
			return s.fail(err)
		}
	}
	return s.closeDone()
}

// closeDone closes sealed segments that are durable. The caller holds syncing.
func (s *Store) closeDone() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for f := range s.files {
		if f.done && !f.dirty {
			delete(s.files, f)
			errs = append(errs, f.close())
		}
	}
	return errors.Join(errs...)
}

func (s *Store) syncDir(dir string) error { return durable.SyncDir(s.o.FS, dir) }

// writeFile writes a file of the queue's folder atomically: after a crash it is complete or does
// not exist. The next Sync syncs the folder.
func (s *Store) writeFile(q *queueLog, name string, data []byte) error {
	if err := durable.Replace(s.o.FS, q.dir, name, data, writeCategory); err != nil {
		return err
	}
	s.markDir(q.dir)
	return nil
}

// writeIndex writes the index of a segment that is being sealed. Every push waits for this, so the
// next Sync makes it durable. If a crash comes first, the remains of the file fail their checksum,
// and Attach rebuilds the index.
func (s *Store) writeIndex(q *queueLog, seg uint32, index []byte) error {
	path := s.o.FS.PathJoin(q.dir, indexName(seg))
	f, err := s.o.FS.Create(path, writeCategory)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	if _, err := f.Write(index); err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", path, err), f.Close())
	}
	s.markDir(q.dir)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[&appendFile{path: path, sync: f, dirty: true, done: true, owner: q}] = struct{}{}
	return nil
}

// Queues returns the ids of all queues that have a folder on disk, attached or not, in rising
// order.
func (s *Store) Queues() ([]record.QueueID, error) {
	names, err := s.o.FS.List(s.o.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list %s: %w", s.o.Dir, err)
	}
	slices.Sort(names)
	var ids []record.QueueID
	for _, name := range names {
		id, err := strconv.ParseUint(name, 16, 64)
		if err == nil && name == s.o.FS.PathBase(s.queueDir(record.QueueID(id))) {
			ids = append(ids, record.QueueID(id))
		}
	}
	return ids, nil
}

// forget removes the folders of queues that are not attached.
func (s *Store) forget() error {
	ids, err := s.Queues()
	if err != nil {
		return err
	}
	for _, id := range ids {
		if s.queues[id] != nil {
			continue
		}
		if err := s.o.FS.RemoveAll(s.queueDir(id)); err != nil {
			return fmt.Errorf("remove the folder of queue %d: %w", id, err)
		}
	}
	return s.syncDir(s.o.Dir)
}
