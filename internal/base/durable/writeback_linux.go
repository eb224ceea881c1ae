package durable

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// StartWriteback asks the kernel to start writing a range of f to disk, without making it durable.
// It is for callers that write a lot and sync rarely, because one large fsync delays every other
// fsync on the disk. It may block when the disk's queue is full.
//
// Errors are ignored: the system call may be unavailable, and the next fsync reports disk errors.
func StartWriteback(f vfs.File, offset, length int64) {
	if fd := f.Fd(); fd != vfs.InvalidFd { // a real file
		_ = unix.SyncFileRange(int(fd), offset, length, unix.SYNC_FILE_RANGE_WRITE) // only a hint
	}
}
