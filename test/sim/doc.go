// Package sim runs a cluster of brokers and their sinks in one process, with simulated time,
// network, disks and bucket, and injects faults chosen by a random seed: power loss during a write,
// one-way and two-way partitions, clock steps of an hour, KV writes with unknown outcome, bucket
// errors, sinks that stall beyond their lease TTL, and downtime long enough to require a snapshot.
// Only the environment is simulated: hashicorp/raft, raft-wal, pebble and the AWS SDK are real.
//
// There are two scenarios, which share world.go, machine.go and process.go. TestSim keeps one cluster
// under heavy faults. TestStories forms, grows, wipes, restores and loses clusters.
//
// # The long scenario
//
// A run starts with a failing bucket. In half of the runs, this outage lasts so long that a queue
// with a limit stops waiting for the sink. The seed also chooses QUEEN_S3_START, and whether the
// queues have records before the sink is configured. Later, clients create queues with every kind
// of retention, delete some of the queues, and create some of those again.
//
// Clients add typed columns, and a queue that is created again gets a column with the old name and
// another type. Runs with an odd seed have Iceberg tables, and cross midnight so that the tables
// are compacted. In these runs, ambushes (ambush.go) crash a node at the steps of a compaction, and
// between a window's intent and its commit after a column was added. They also add a late PUT, a
// lost response, a takeover and a drop to a compaction. `make sim` prints how often each
// situation has occurred.
//
// In those runs, a client also requests and cancels fills (fills.go), which have ambushes of their own. In
// the end, each acknowledged fill must be done, and no file may lack its columns. Meanwhile gc runs (gc.go),
// and the final audit reads only what gc has left.
//
// In most runs, an operator makes mistakes (mistakes.go): a node is not started, or some nodes get
// another prefix, bucket, sink name, queue list or secret, or run without the sink. The operator
// also moves the sink to other lakes, and mirrors queues again. Every two seconds, the status of
// each node is checked (status.go): if it says Healthy, every acknowledged record that is older
// than the allowed lag must be in the lake and the table, unless the operator has acknowledged its
// loss or has left it behind. In the end, following the advice of the status must make it Healthy
// (operator.go).
//
// An administrator pauses two queues, and changes their format and window age (completeness.go). Every
// two seconds, a node is asked how complete the lake is. No record may be missing from what the node
// or an hour marker calls complete, and none may be added later.
//
// Two clients flush a queue, or all queues, at random times (flush.go). When a flush has succeeded, every
// record that was acknowledged before it must be in the lake and the table.
//
// If the bucket can be read, three queues have a history, and one of them is deleted again and again
// (readers.go). Readers seek at random on random nodes. They must never get a wrong record, and may skip only
// what is lost, dropped, or from before a move or a remirror. After the faults, every node serves all the rest.
//
// In two runs of eleven, operators erase records of four queues, twice each (eraser.go). They make mistakes,
// confirm late, and request fills, drops, remirrors and deletes meanwhile. An owner waits 120 s after each
// takeover, so these runs go on after the other faults, with ambushes at the writes of an erasure
// (erasure_ambush.go). Before each of those writes, the objects and the current table must have every record
// that is not named, once and unchanged (erasure_checks.go). Once an erasure is done, no object, table, log or
// history may have its records again. A refused erasure must change nothing, a confirmed one must end, and a
// lagging group must get every record that is not named. The checks below count an erased record as mirrored.
//
// In a quarter of the runs, the link to the bucket has faults too (link.go). Connections become sick: they
// answer 503 for good, while new connections work. Towards the end of the faults, the link becomes slow and
// gets a backlog that needs about three minutes. After the last other fault, the rest of that backlog must
// reach the lake in a time that follows from the link's rate, and a sick connection may delay a window by
// at most 20 s.
//
// Each run audits the lake against the log, and checks that:
//   - every acknowledged record is either in one of the sink's lakes or listed as lost, exactly
//     once, or else only in a part of a lake that the operator has chosen to empty (lakes.go);
//   - retention loses no record of a queue that is never paused and has no limit, which is
//     retentionSinkHoldMaxSeconds or maxWaitTimeSeconds;
//   - a delete loses no record, unless it has wait=false;
//   - every record that was not removed is on every node, exactly once and in order;
//   - no object appeared before its intent, even if its parts were sent earlier (parts.go);
//   - no object key had two different bodies, apart from keys that are rewritten, such as the roster
//     and the files that an erasure changes;
//   - no two pushes share a timestamp;
//   - only the holder of a queue's sink lease wrote the queue's KV entries;
//   - nodes have the same state at the same raft index;
//   - every typed cell matches its payload, and no field id has two definitions;
//   - every snapshot that was ever written holds exactly the windows up to some k.
//
// test/mutation verifies that these checks can fail.
//
// During the faults, consumers pop, ack, nack, let leases expire, run transactions and schedule
// timers. test/consumetest has these clients and lists their checks. The lake audit
// covers their queues, and the comparison of states covers groups, cursors, dead letters and
// timers.
//
// The Go scheduler is not part of the seed, so a seed that fails may pass the next time. The seed
// fixes the schedule of faults: their order, targets and durations, and the pauses between them. A
// fault may still begin at another time, because a node needs more or less time to stop. The seed
// does not fix which KV batches fail, or which node gets a request.
//
// A run that fails prints its faults, what was acknowledged and what is missing in each partition,
// and the logs of the nodes (report.go). For an Iceberg table that is behind, it prints what each
// node knows and the time and author of each write to version-hint.text (tables.go).
//
// A run of either scenario that stops making progress ends the tests within minutes, with its seed
// and the stacks of all goroutines (watchdog.go). The usual cause is a mutex or a sync.Once that is
// held during a request or a sleep: synctest does not advance its clock while a goroutine waits for
// one. Use a channel or a semaphore there.
//
// See simulation.go and setup.go for the setup, machine.go and process.go for a node, faults.go,
// clients.go, queues.go, columns.go and consumers.go for the workload, and check.go, balance.go,
// kv.go, states.go, tables.go and versions.go for the checks.
//
// # Stories
//
// A story (story.go) has a beginning, two or three events and a loss, which the seed chooses (plots.go).
// First three nodes form a cluster in any order, perhaps with a late node, a wrong clock or a mistyped list of
// peers, or one node grows to three. The events are:
//   - one or two nodes lose their disks, and start before or after the others;
//   - a backup is restored to one volume, beside running members or after a disaster;
//   - a drill restores a backup at other addresses, with production's sink settings;
//   - a node whose clock is ten days ahead becomes the leader.
//
// In a loss (losses.go), an empty cluster finds production's lake. Nodes crash while they load the roster,
// and during the confirmation. The losses are:
//   - all disks are lost once, or again before or right after the confirmation;
//   - all disks are lost, and the new cluster starts while the bucket is down;
//   - the original returns with its disks and its clients, before or after the confirmation;
//   - the original was only unreachable, and gets the bucket back with a window still open;
//   - nothing is lost, but a test cluster has production's sink settings.
//
// Meanwhile nodes crash, also while they start, links are cut, and a client pushes to each node. An
// operator does what the status advises (site_operator.go), and always answers truthfully whether the
// original is stopped. After one chapter in five, the operator is away for 90 s, while the sink
// cannot commit. After each chapter, the cluster must become Healthy with three voters.
//
// A witness (witness.go) sees every acknowledgement and every request to the bucket, and checks that:
//   - no cluster forms until every listed node has run with the same list;
//   - at most one cluster acknowledges pushes at the listed addresses;
//   - at most one cluster writes to a lake, so a replaced original writes nothing;
//   - a successor replaces the roster before it writes anything else;
//   - an unconfirmed cluster writes nothing to the bucket, and loses no record to retention;
//   - retention loses no record, although one queue keeps its records for only 10 s;
//   - the log clock is never ahead of the clocks of the majority;
//   - every acknowledged record is in the lake once. The exception is a record that the operator has
//     given up, because the backup or the survivor of a forced recovery lacks it, or a record that was
//     not mirrored when all disks were lost, or that an unconfirmed cluster took while the original ran.
//
// One queue has a history (offsets.go). A reader seeks in it at random, and each node must serve all of it
// after each chapter. The witness checks that:
//   - no offset has two records, acknowledged or served, in any two clusters. Only a restore, a forced
//     recovery or a start without the bucket may repeat offsets;
//   - no record is skipped that the lake must have, unless a cluster has since started without the bucket;
//   - after a restore or a forced recovery, none of the replaced cluster's later records is served.
//
// A cluster may take the place of another only if the operator has replaced that cluster by a restore
// or a recovery, or if all its disks are lost. A story that fails prints its steps and the logs of the nodes.
package sim
