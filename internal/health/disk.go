package health

import (
	"fmt"
	"time"

	"queen/internal/base/human"
)

const (
	// The reserve is the free space below which a node rejects pushes. A disk is nearly full if the
	// free space above the reserve is less than a tenth of the disk, and also less than
	// lowDiskBytes. So a disk of 4 TiB with 300 GiB free is not nearly full.
	lowDiskBytes = 10 << 30
	// A disk is filling if its free space will fall to the reserve within fillingWithin.
	fillingWithin = 6 * time.Hour
)

// diskProblem returns the most urgent problem of a node's disk, or nil.
func diskProblem(n Node) *Problem {
	size := n.DiskFreeBytes + n.DiskUsedBytes
	room := n.DiskFreeBytes - n.DiskReserveBytes
	space := fmt.Sprintf("Node %d has %s of %s free, and pushes are rejected below %s (%d MiB).", n.ID,
		human.Bytes(n.DiskFreeBytes), human.Bytes(size), human.Bytes(n.DiskReserveBytes), n.DiskReserveBytes>>20)
	growth := n.DiskGrowthBytesPerSecond

	switch {
	case n.DiskFull && size == 0:
		return newProblem(CauseDiskFull, "Node %d has less free space than its reserve, QUEEN_DISK_RESERVE_MB.", n.ID)
	case n.DiskFull:
		return newProblem(CauseDiskFull, "%s", space)
	case size == 0: // the node did not respond, or its file system does not report its size
		return nil
	case growth > 0 && room/growth < int64(fillingWithin.Seconds()):
		return newProblem(CauseDiskLow, "%s At the recent growth of %s per hour, that happens in about %d min.",
			space, human.Bytes(growth*3600), max(room/growth/60, 1))
	case room < min(size/10, lowDiskBytes):
		return newProblem(CauseDiskLow, "%s", space)
	}
	return nil
}
