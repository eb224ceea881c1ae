// Package raftlog stores the raft log, term and vote on disk. It builds on hashicorp/raft-wal and
// adds what is needed to tell corruption from a torn write (marker.go, metafile.go and
// checksum.go).
//
// [OpenDisk] opens a [Store] and repairs a torn write at the end of the log; [OpenWAL] does the
// same on any file system. [Check] verifies that the log continues a given state. raft accesses the
// store through two wrappers: [Log] for entries and [StableStore] for the term and vote.
//
// raft-wal returns a flipped bit in an old entry without an error, so every entry gets a checksum
// (checksum.go). A flipped bit in the last batch looks like a torn write, and raft-wal silently
// drops that batch. So a marker file records the last acknowledged entry (marker.go).
//
// Invariants:
//
//   - An entry is durable when StoreLogs returns.
//   - Corruption is never repaired by dropping acknowledged entries. A missing end of the log, a
//     checksum mismatch or a corrupt meta file is reported in one line that names the file or the
//     entry, and nothing on disk is changed.
//   - A write that failed with [ErrDiskFull] may be retried. After any other write error, Log
//     rejects all further writes.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package raftlog
