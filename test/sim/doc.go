// Package sim runs whole brokers with their sinks in one process, on simulated time, network, disks
// and bucket, and breaks them by seed: power loss in the middle of a write, partitions one way and
// both ways, clocks that step by an hour, unclear answers at KV writes, bucket faults, sinks that
// stand still for longer than the TTL of their leases, snapshots to nodes that were away. Only what
// is outside of the process is simulated: raft is hashicorp's, the log is raft-wal's, the rows are
// pebble's, and the requests are the AWS SDK's.
//
// The checker is the audit of the lake against the log, and more: every acknowledged record is
// there once and in its client's order on every node, the same key never had two different bodies,
// no two pushes have the same stamp, only a queue's owner moved its rows, and the nodes have the
// same rows at the same entry of the log. test/mutation (simulation_test.go) shows that it can
// fail.
//
// The Go scheduler is not part of the seed, so a seed that fails may pass the next time. The seed
// fixes only the schedule of faults.
//
// Read world.go (what a world is), life.go (one process of a node), faults.go (what goes wrong),
// clients.go (who pushes), check.go, rows.go and states.go (what must hold).
package sim
