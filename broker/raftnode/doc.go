// Package raftnode is the raft log of a broker. It makes each command durable on a majority of the
// nodes and passes it, in log order, to a Machine. A cluster of one node uses an in-memory
// transport and opens no port.
//
// The package is not the state machine: broker/state defines what a command does, and can replay a
// log without this package. It does not read commands either; it only wraps their bodies into
// entries (broker/command).
//
// The life of a command:
//
//	Propose -> queue (proposer.go) -> entry of up to 256 KiB -> raft: one fsync for all entries in flight
//	        -> Machine.Apply (machine.go) -> the caller's answer
//
// Invariants:
//
//   - An answer without an error means that the command is durable and applied on this node.
//
//   - A command is proposed at most once. ErrOutcomeUnknown means that the outcome is unknown;
//     every other error means that it did not happen.
//
//   - Each term begins with a barrier: no command is proposed before this node has applied
//     everything that earlier leaders may have committed.
//
//   - After an error of the Machine, or of the disk below the log, nothing more is applied and no
//     command succeeds (Options.Fatal).
//
//   - A log is opened whole or not at all. A lost end that was acknowledged, an entry that does not
//     match its checksum, a damaged meta file or a damaged mark is reported in one line that names
//     the file or the entry, and nothing is changed on the disk. A start does not read entries that
//     the state has applied and made durable.
//
// Read next: node.go (open, lead, close), proposer.go (group commit), clock.go (the time that a
// command carries). The files that let raft-wal tell damage from a torn write: store.go, mark.go,
// checksum.go, tail.go, metafile.go.
package raftnode
