// Package raftnode replicates a broker's commands with hashicorp/raft. It makes each command
// durable on a majority of the nodes and applies it, in log order, to a [StateMachine]. A single
// node uses an in-memory transport and opens no port.
//
// Commands are opaque here: broker/command encodes them, broker/state executes them and
// broker/raftnode/raftlog stores the log. A command takes this path:
//
//	Propose -> queue -> entry of up to 256 KiB -> raft (one fsync for all entries in flight)
//	        -> StateMachine.Apply -> result
//
// Invariants:
//
//   - When Propose succeeds, the command is durable and applied on this node.
//   - A command is proposed at most once. After [ErrOutcomeUnknown] the command may or may not be
//     applied. After any other error, the command is not applied.
//   - Each term begins with a raft barrier, so no command is proposed before this node has applied
//     everything that earlier leaders may have committed.
//   - After the state machine or the log's disk fails, nothing more is applied and no command
//     succeeds (Options.Fatal).
//   - Startup does not replay entries that the state has already made durable.
//
// Start with node.go (lifecycle), proposer.go (group commit) and clock.go (timestamps).
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package raftnode
