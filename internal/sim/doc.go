// Package sim runs a cluster of brokers and their sinks in one process, with simulated time,
// network, disks and bucket, and injects faults chosen by a random seed: power loss during a write,
// one-way and two-way partitions, clock steps of an hour, KV writes with unknown outcome, bucket
// errors, sinks that stall beyond their lease TTL, and downtime long enough to require a snapshot.
// Only the environment is simulated: hashicorp/raft, raft-wal, pebble and the AWS SDK are real.
//
// A run starts with a bucket that fails, in half of the runs for longer than retention waits for a
// sink. The seed also chooses the start mode, and whether the queues are older than the sink.
// Later, clients create queues with every kind of retention, delete some and create some again.
//
// Each run audits the lake against the log, and checks that every acknowledged record is either in
// the lake or listed as lost, once. It also checks that every record that was not removed is on
// every node exactly once and in order, that no object key had two different bodies, that no two
// pushes share a timestamp, that only a queue's lease holder wrote its KV entries, and that nodes
// have the same state at the same raft index. test/mutation verifies that these checks can fail.
//
// Consumers pop, ack, nack, let leases expire, run transactions and schedule timers meanwhile.
// internal/testutil/consumetest has these clients and lists their checks. The lake audit covers
// their queues, and the comparison of states covers groups, cursors, dead letters and timers.
//
// The Go scheduler is not part of the seed, so a seed that fails may pass the next time. The seed
// fixes the schedule of faults: their order, targets and durations, and the pauses between them. A
// fault may still begin at another time, because a node needs more or less time to stop. Which KV
// batches fail and which node gets a request is not fixed.
//
// A run that fails prints its faults, what was acknowledged and what is missing in each partition,
// and the logs of the nodes (report.go). For an Iceberg table that is behind, it prints what each
// node knows and which node wrote the hint when (tables.go).
//
// See simulation.go and setup.go for the setup, machine.go and process.go for a node, faults.go,
// clients.go, queues.go and consumers.go for the workload, and check.go, balance.go, kv.go,
// states.go and tables.go for the checks.
package sim
