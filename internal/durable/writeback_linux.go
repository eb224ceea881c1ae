package durable

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// StartWriteback asks the system to begin writing bytes of a file to the disk. It makes nothing
// durable. It is for code that writes much and syncs seldom, because one large fsync delays every
// other fsync on the disk. The call may take a while when the disk's queue is full.
//
// It is a hint, so its errors are ignored: a system or a sandbox may not have the call, and the
// next fsync reports what the disk refuses.
func StartWriteback(f vfs.File, offset, length int64) {
	if fd := f.Fd(); fd != vfs.InvalidFd { // a real file
		_ = unix.SyncFileRange(int(fd), offset, length, unix.SYNC_FILE_RANGE_WRITE) // what is not being written yet
	}
}
