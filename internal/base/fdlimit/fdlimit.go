// Package fdlimit divides the process's limit on open files (RLIMIT_NOFILE) among the components
// whose use of file descriptors grows with the load. Failing to open a segment or a log file is
// fatal, so no component may take descriptors that another component needs.
package fdlimit

import "syscall"

// Min is the lowest supported limit. With a lower limit, the components in Shares would leave too
// few descriptors for everything else: the raft log, snapshots, listeners, raft streams and 64
// handshakes on the raft port.
const Min = 1024

// Shares holds the maximum for each component. In a cluster of five nodes these maximums add up to
// 13/16 of the limit.
type Shares struct {
	Limit int // the limit of the whole process

	// AppendFiles counts segments that are open for appending. Each segment has two descriptors,
	// and during a sync twice as many segments may be open.
	AppendFiles int
	ReadFiles   int // segments and indexes that are cached for reading
	StateFiles  int // pebble's tables
	// ClientConns counts connections to the HTTP API. Each connection may need a second descriptor,
	// to read a segment.
	ClientConns  int
	ForwardConns int // connections from each follower to the leader
	BucketConns  int // connections to the S3 endpoint
	// TenantSinks counts the sinks of tenants, each of which may have TenantConns connections, and
	// three more for probes.
	TenantSinks, TenantConns int
}

// Current returns the shares of this process. The Go runtime raises the soft limit to about the
// hard limit at startup, so the hard limit decides.
func Current() Shares {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return divide(Min)
	}
	return divide(int(min(limit.Cur, 1<<30)))
}

// divide returns the shares of a limit. Every share is at least 1, because libraries treat 0 as
// unlimited.
func divide(limit int) Shares {
	share := func(divisor int) int { return max(limit/divisor, 1) }
	tenantConns := min(max(share(16)/128, 4), 64)
	return Shares{
		Limit:        limit,
		AppendFiles:  min(share(16), 16<<10),
		ReadFiles:    min(share(32), 256),
		StateFiles:   min(share(16), 1000),
		ClientConns:  share(8),
		ForwardConns: share(32),
		BucketConns:  share(32),
		TenantSinks:  share(16 * tenantConns),
		TenantConns:  tenantConns,
	}
}
