// Package snapshot manages snapshots in the broker's data directory. A snapshot holds the state and
// the segments as of one raft index, made of hard links, and replaces the raft log up to that index
// (docs/reference/formats.md section 6).
//
// The package takes a snapshot (take.go), lists and validates snapshots (find.go), converts a
// snapshot back to a state and segments (restore.go), and sends a snapshot to another node
// (send.go, receive.go) or to a backup (backup.go). The package has no policy: when to take or use
// a snapshot, and what of the log may be removed, is up to the broker (broker/snapshot.go,
// broker/restore.go).
//
// Invariants:
//
//   - A directory whose name is an index was complete and durable when it got that name: the rename
//     is the last step.
//   - A snapshot's files never change below their recorded length, not even through the live state:
//     segments are only appended to, and only truncated above what the state has applied.
//   - A snapshot that fails a check is never used, and is reported.
package snapshot
