// Package snapshot manages snapshots in the broker's data folder. A snapshot holds the state and
// the segments as of one raft index, made of hard links, and replaces the raft log up to that index
// (docs/formats.md section 6).
//
// The package takes a snapshot (take.go), lists the snapshots of a folder and what is wrong with
// them (find.go), converts one back to a state and segments (lay.go), and sends one to another node
// (send.go, receive.go). It decides nothing: when to take or use a snapshot, and what of the log
// may be removed, is up to the broker (broker/snapshots.go, broker/restore.go).
//
// Invariants:
//
//   - A folder whose name is an index was complete and durable: it got that name last.
//   - Its files never change below their recorded length, not even through the live state: segments
//     are only appended to, and only cut above what the state has applied.
//   - A snapshot that fails a check is never used, and is reported.
package snapshot
