package dedup

import (
	"fmt"
	"runtime"
	"syscall"
	"unsafe"
)

// onHeap is how many bytes of filters of all queues lie on Go's heap. All filters may take
// gigabytes, and the heap may grow by its live size before the next garbage collection, so the rest
// is outside of the heap. The first filters stay on it: without them the collector runs more often,
// and pushes cost 3 to 7 % more.
const onHeap = 64 << 20

// smallFilter is the size below which a filter is always on the heap: a mapping takes whole pages,
// and a process may have only some ten thousand mappings.
const smallFilter = 1 << 20

// allocate gives a filter this many zeroed blocks. It returns false if there is no memory for them.
// Memory outside of the heap is returned to the system once the filter is unreachable.
func (b *bloom) allocate(shared *Shared, blocks uint64) bool {
	if n := int64(blocks * blockBytes); n < smallFilter || shared.heap+n <= onHeap {
		shared.heap += n
		b.blocks = make([]block, blocks)
		b.heap = true
		return true
	}
	memory, err := syscall.Mmap(-1, 0, int(blocks*blockBytes), syscall.PROT_READ|syscall.PROT_WRITE,
		syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return false // a limit of the system: treated as if the memory budget were used up
	}
	b.blocks = unsafe.Slice((*block)(unsafe.Pointer(unsafe.SliceData(memory))), blocks)
	runtime.AddCleanup(b, unmap, memory)
	return true
}

func unmap(memory []byte) {
	if err := syscall.Munmap(memory); err != nil {
		// cannot fail: it is a whole mapping that we created
		panic(fmt.Sprintf("dedup: give %d bytes back: %v", len(memory), err))
	}
}
