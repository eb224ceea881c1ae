package raftlog

import (
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
)

// remover removes log files in the background.
//
// raft-wal removes files while it holds the lock that every append needs. Removing a file of 64 MiB
// takes 30 ms, so pushes would stall for 200 to 400 ms when a snapshot replaces eight files.
// Also, every fsync has to wait while a file system frees a lot of space at once. So remover
// shrinks each file in steps before it removes the file.
//
// An interrupted removal does no harm. A file is dropped from the durable list of log files before
// it is removed, and no name is used twice. The next startup removes every file that is not in the
// list, whatever its length. Files that can't be truncated, such as those in memory, are removed
// immediately.
type remover struct {
	types.VFS
	disk      types.VFS // unwrapped, so that its files expose Truncate
	log       zerolog.Logger
	mu        sync.Mutex // one file at a time
	wg        sync.WaitGroup
	closing   chan struct{} // closed by close; ends the pauses between steps
	closeOnce sync.Once
}

const (
	shrinkStep  = 4 << 20
	shrinkPause = 10 * time.Millisecond
)

func newRemover(files, disk types.VFS, log zerolog.Logger) *remover {
	return &remover{VFS: files, disk: disk, log: log, closing: make(chan struct{})}
}

// truncatableFile is implemented by files on a real disk.
type truncatableFile interface {
	Stat() (os.FileInfo, error)
	Truncate(size int64) error
}

// Delete schedules the removal of an obsolete file.
func (r *remover) Delete(dir, name string) error {
	f, err := r.disk.OpenWriter(dir, name)
	if err != nil {
		return r.VFS.Delete(dir, name)
	}
	disk, ok := f.(truncatableFile)
	if !ok {
		if err := f.Close(); err != nil {
			return err
		}
		return r.VFS.Delete(dir, name)
	}

	r.wg.Go(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.tryShrink(disk)
		_ = f.Close() // the file is about to be deleted
		if err := r.VFS.Delete(dir, name); err != nil {
			r.log.Error().Err(err).Str("file", filepath.Join(dir, name)).
				Msg("failed to remove obsolete raft log file, will retry at next startup")
		}
	})
	return nil
}

// tryShrink truncates a file in steps, down to at most shrinkStep. If that fails, the rest of the
// file is removed at once.
func (r *remover) tryShrink(f truncatableFile) {
	info, err := f.Stat()
	if err != nil {
		return
	}

	for size := info.Size() - shrinkStep; size > 0; size -= shrinkStep {
		if f.Truncate(size) != nil {
			return
		}
		select {
		case <-time.After(shrinkPause):
		case <-r.closing:
			return
		}
	}
}

// close removes the remaining files without pauses. Delete must not be called any more.
func (r *remover) close() {
	r.closeOnce.Do(func() { close(r.closing) })
	r.wg.Wait()
}
