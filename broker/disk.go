package broker

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"

	"queen/broker/raftnode"
)

const (
	// defaultDiskReserve is the default of Options.DiskReserve. The reserve is the space that is
	// kept free on the disk. It has room for the last command that was admitted, a new raft log
	// file, and pebble's flushes and compactions.
	defaultDiskReserve = 512 << 20
	// lowSpaceMargin says when the disk counts as low: when less than the reserve plus this margin
	// is free. The broker then frees the space that the raft log and the snapshot hold, so that
	// pushes are not rejected while that space could be reclaimed.
	lowSpaceMargin = 256 << 20
	diskCheckBytes = 1 << 20 // free space is checked each time Apply has written this many bytes

	// minLogRoom is how many bytes commands of the class growsLog may claim together, even if less
	// disk space is free.
	minLogRoom = 4 << 20
	// maxSpaceWait is how long a command waits for disk space. Two rounds of the flush loop are
	// enough to truncate the raft log.
	maxSpaceWait = 2 * flushInterval
)

// diskSpace keeps commands from filling the disk.
//
// A command is written some time after it is admitted, and the free space does not show the command
// until then. A hundred small acks that are admitted together can write gigabytes, because an ack
// may copy records as dead letters. So each command claims the most that it can write, and holds
// the claim until it is applied. A command waits while the earlier claims exceed the room, which is
// the free space above the reserve. At most one command can therefore reach into the reserve.
//
// A tenant's commands may wait in the proposer for seconds, and their claims must not hold up other
// tenants. So a tenant may claim only about half of the room that the other tenants leave: 50 of
// 100 MiB, or 30 MiB if the others have claimed 40. To get this limit, tryClaim counts the tenant's
// own claims twice.
//
// Commands that store nothing, such as pops, may use half of the reserve, because they only make
// the raft log grow. Beyond that they wait until a snapshot has truncated the log.
//
// In a cluster, commands that store data must also fit on the other members (disk_peers.go).
type diskSpace struct {
	fs      vfs.FS
	dir     string
	reserve int64  // Options.DiskReserve
	self    string // ID of this node
	log     zerolog.Logger

	ballast ballast
	checkMu sync.Mutex  // one check at a time
	full    atomic.Bool // less than the reserve is free
	low     atomic.Bool // less than the reserve plus lowSpaceMargin is free
	short   atomic.Bool // less than the reserve plus half of lowSpaceMargin is free

	mu       sync.Mutex
	disk     raftnode.DiskStatus  // as of the last check
	dataRoom int64                // free bytes above the reserve
	logRoom  int64                // free bytes that growsLog commands may use; may be negative
	claimed  int64                // bytes claimed by the commands in flight
	byTenant map[[16]byte]int64   // the claimed bytes of each tenant
	peers    map[string]peerSpace // free space of the other members, by node ID
	changed  chan struct{}        // closed when the room or the claims change; nil if nobody waits
}

func newDiskSpace(fs vfs.FS, opts Options) *diskSpace {
	return &diskSpace{
		fs:      fs,
		dir:     opts.Dir,
		reserve: opts.DiskReserve,
		self:    strconv.Itoa(opts.NodeID),
		log:     opts.Log,
		peers:   map[string]peerSpace{},
	}
}

// DiskReserve returns how many bytes are kept free on a disk of total bytes. option is the value of
// Options.DiskReserve.
func DiskReserve(option int64, total uint64) uint64 {
	return cmp.Or(uint64(option), min(defaultDiskReserve, total/2))
}

// check checks whether the disk still has its reserve. A file system that does not report
// its free space (such as an in-memory file system) is never full.
func (s *diskSpace) check() {
	s.checkMu.Lock()
	defer s.checkMu.Unlock()
	usage, err := s.fs.GetDiskUsage(s.dir)
	if err != nil {
		usage.AvailBytes = math.MaxInt64
	}
	free := int64(min(usage.AvailBytes, math.MaxInt64))
	reserve := int64(DiskReserve(s.reserve, usage.TotalBytes))
	wanted := reserve + s.ballast.missing.Load()
	full := free < wanted
	s.low.Store(free < wanted+lowSpaceMargin)
	s.short.Store(free < wanted+lowSpaceMargin/2)

	s.mu.Lock()
	wasFull := s.full.Swap(full)
	if err == nil {
		s.disk.Free = free
		s.disk.Used = int64(usage.UsedBytes)
		s.disk.Reserve = wanted
	}
	s.dataRoom = free - wanted
	s.logRoom = free - min(reserve, defaultDiskReserve)/2
	s.wakeWaiters()
	s.mu.Unlock()

	switch {
	case full && !wasFull:
		s.log.Error().Str("dir", s.dir).Int64("free", free).Int64("wanted", wanted).
			Msg("disk is nearly full, rejecting pushes with 507; " +
				"set or shorten a retention, enlarge the volume or lower QUEEN_DISK_RESERVE_MB")
	case wasFull && !full:
		s.log.Info().Msg("disk space recovered, accepting pushes again")
	}
}

// status returns the result of the last check.
func (s *diskSpace) status() raftnode.DiskStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.disk
}

// room returns the free bytes above the reserve, as of the last check.
func (s *diskSpace) room() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dataRoom
}

// updateGrowth adds the result of the last check to an estimate of the growth.
func (s *diskSpace) updateGrowth(growth *diskGrowth, now time.Time) {
	perSecond := growth.observe(now, s.status().Used)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disk.GrowthPerSecond = perSecond
}

// claim waits until the disks have room for a command, or fails with a raftnode.DiskFullError.
// The caller calls release once the command is applied or has failed. written is state.Written, and
// hasSealedLog reports whether a snapshot would free a file of the raft log.
func (s *diskSpace) claim(
	ctx context.Context, use diskUse, written func() int64, hasSealedLog func() bool,
) (release func(), err error) {
	var timeout <-chan time.Time
	for {
		changed, err := s.tryClaim(use, written, hasSealedLog)
		if err == nil {
			return func() { s.release(use) }, nil
		}
		if changed == nil {
			return nil, err
		}
		if timeout == nil {
			timeout = time.After(maxSpaceWait)
		}
		select {
		case <-changed:
		case <-timeout:
			return nil, fmt.Errorf("%w: no room for the command within %s", err, maxSpaceWait)
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for disk space: %w", ctx.Err())
		}
	}
}

// tryClaim is one attempt of claim. If tryClaim fails and changed is not nil, the caller waits
// for changed and tries again.
func (s *diskSpace) tryClaim(
	use diskUse, written func() int64, hasSealedLog func() bool,
) (changed <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fits := true
	node := s.self
	counted := s.claimed + s.byTenant[use.tenant]
	switch use.class {
	case storesData:
		if id, full := s.fullNode(); full {
			return nil, &raftnode.DiskFullError{Node: id}
		}
		var room int64
		node, room = s.leastRoom(written())
		fits = counted <= room
	case growsLog:
		fits = counted <= max(s.logRoom, minLogRoom) && (s.logRoom >= 0 || !hasSealedLog())
	case essential:
	}
	if fits {
		if s.byTenant == nil {
			s.byTenant = make(map[[16]byte]int64)
		}
		s.claimed += use.bytes
		s.byTenant[use.tenant] += use.bytes
		return nil, nil
	}
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.changed, &raftnode.DiskFullError{Node: node}
}

// anyFull reports whether this node or another member has less free space than its reserve.
func (s *diskSpace) anyFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, full := s.fullNode()
	return full
}

// fullNode returns a node that has less free space than its reserve. The caller holds mu.
func (s *diskSpace) fullNode() (id string, found bool) {
	if s.full.Load() {
		return s.self, true
	}
	for id, p := range s.peers {
		if p.full() {
			return id, true
		}
	}
	return "", false
}

// leastRoom returns the node that will have the least room for data after catching up with this
// node. written is the current state.Written. The caller holds mu.
func (s *diskSpace) leastRoom(written int64) (node string, room int64) {
	node = s.self
	room = s.dataRoom
	for id, p := range s.peers {
		left := p.room - (written - p.written)
		if left < room {
			node = id
			room = left
		}
	}
	return node, room
}

func (s *diskSpace) release(use diskUse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.claimed -= use.bytes
	s.byTenant[use.tenant] -= use.bytes
	if s.byTenant[use.tenant] == 0 {
		delete(s.byTenant, use.tenant)
	}
	s.wakeWaiters()
}

// wakeWaiters makes the waiting commands try again. The caller holds mu.
func (s *diskSpace) wakeWaiters() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}
