package segment

import (
	"errors"
	"fmt"
	"syscall"
)

// populateRead is MADV_POPULATE_READ (Linux 5.14), which package syscall does not define.
const populateRead = 22

// mapFile maps the first size bytes of a file for reading. The mapping stays valid after the file
// is closed.
func mapFile(fd uintptr, size int64) ([]byte, error) {
	if int64(int(size)) != size {
		return nil, errors.New("the file is larger than the address space")
	}
	data, err := syscall.Mmap(int(fd), 0, int(size), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %d bytes: %w", size, err)
	}
	return data, nil
}

// tryPopulate loads the pages of a mapping into memory ahead of their use. A page fault on a slow
// disk would block a processor (P) of the Go runtime, and every goroutine queued there. A system
// call does not, because the runtime hands the processor to another thread. The call is only
// advice: a page that the kernel does not load causes a page fault later.
func tryPopulate(data []byte) {
	if err := syscall.Madvise(data, populateRead); errors.Is(err, syscall.EINVAL) {
		_ = syscall.Madvise(data, syscall.MADV_WILLNEED)
	}
}

func unmapFile(data []byte) error { return syscall.Munmap(data) }
