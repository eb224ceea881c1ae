// Package snapshot manages snapshots in the broker's data directory. A snapshot holds the state and
// the segments as of one raft index, and replaces the raft log up to that index. It consists mostly
// of hard links (docs/internals/formats.md section 6).
//
// The package takes a snapshot (take.go), lists and validates snapshots (find.go), converts a
// snapshot back to a state and segments (restore.go), downloads the snapshot of another node
// (download.go), and streams a snapshot as a backup (send.go, receive.go, backup.go). The package
// has no policy. The broker decides when to take or use a snapshot, and how much of the raft log to remove
// (broker/snapshot.go, broker/restore.go).
//
// Invariants:
//
//   - A snapshot's directory is named after its raft index only once the snapshot is complete and
//     durable. The rename is the last step.
//   - The snapshot shares files with the live state, but the bytes within a file's recorded length
//     never change. Segments are only appended to, and truncation removes only what the state has
//     not applied. The exceptions are the repair of damaged bytes, and the erasure of removed records.
//   - A snapshot that fails a check is never used, and is reported.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package snapshot
