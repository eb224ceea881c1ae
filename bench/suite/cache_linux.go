package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// evictFromPageCache makes the next read of a file go to the disk.
func evictFromPageCache(f *os.File) error {
	if err := f.Sync(); err != nil { // the kernel keeps pages that are not written yet
		return err
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}
