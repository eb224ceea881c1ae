package config

import (
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// MemoryLimit returns the memory limit of the process in bytes: the container's limit, or else the
// machine's memory. It returns 0 if neither is known.
func MemoryLimit() uint64 { return memoryLimit() }

// memoryLimit reads the limit only once, because every call of Settings needs it.
var memoryLimit = sync.OnceValue(func() uint64 {
	n, err := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)()
	if err != nil {
		return 0
	}
	return n
})

// defaultSinkMemoryMB is a quarter of the memory limit, and at most 512. A backlog fills the whole
// budget, so with a budget near the limit, the kernel would kill the node after every start.
func defaultSinkMemoryMB(limit uint64) int {
	const most = 512
	if limit == 0 {
		return most
	}
	return int(min(limit/4>>20, most))
}

// defaultMaxBody is 32 MiB, or less where such a push would get the node killed: a push takes up to 16
// times its size until it is stored. It is a power of two, so that similar machines agree on it.
func defaultMaxBody(limit uint64) int {
	const most, least, share = 32 << 20, 4 << 20, 48
	size := most
	for limit > 0 && size > least && uint64(size) > limit/share {
		size /= 2
	}
	return size
}
