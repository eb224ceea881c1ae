package dedup

import (
	"fmt"
	"runtime"
	"syscall"
	"unsafe"
)

// maxHeapBytes limits the memory of Bloom filters on the Go heap, across all queues. Further
// filters are memory-mapped, because filters may total gigabytes, and the heap may grow to twice
// its live size between collections. The first filters stay on the heap on purpose. With a smaller
// heap, the collector would run more often, and pushes would cost 3 to 7 % more.
const maxHeapBytes = 64 << 20

// minMappedBytes is the size below which a filter is always on the heap: a mapping takes whole
// pages, and a process may have only tens of thousands of mappings.
const minMappedBytes = 1 << 20

// allocate gives a filter the given number of zeroed blocks. It returns false if there is no memory
// for them. Memory outside of the heap is returned to the system once the filter is unreachable.
func (b *bloom) allocate(shared *Shared, blocks uint64) bool {
	if n := int64(blocks * blockBytes); n < minMappedBytes || shared.heapBytes+n <= maxHeapBytes {
		shared.heapBytes += n
		b.blocks = make([]block, blocks)
		b.onHeap = true
		return true
	}

	memory, err := syscall.Mmap(-1, 0, int(blocks*blockBytes), syscall.PROT_READ|syscall.PROT_WRITE,
		syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return false // treat an OS limit like an exhausted budget
	}
	b.blocks = unsafe.Slice((*block)(unsafe.Pointer(unsafe.SliceData(memory))), blocks)
	runtime.AddCleanup(b, unmap, memory)
	return true
}

func unmap(memory []byte) {
	if err := syscall.Munmap(memory); err != nil {
		// This cannot happen, because memory is a whole mapping that allocate created.
		panic(fmt.Sprintf("dedup: munmap %d bytes: %v", len(memory), err))
	}
}
