// Package segment stores record bodies. Each queue has one append-only log of segment files in
// timestamp order; docs/internals/formats.md sections 3 and 4 define the format. A segment file is
// a sequence of frames, and a frame is one append: a header and the records. Readers find frames by
// timestamp, and then read them by file position.
//
// The replicated state records where each log ends (its Tail). Only that Tail determines which
// frames exist, and startup removes anything after it. Readers take a lock only for a map lookup.
// The package reads no clock and starts no long-lived goroutine.
//
// Bodies never change, so an LSM tree would only keep rewriting them. Each queue has its own log,
// so that deleting or truncating one queue does not rewrite the others.
//
// Invariants:
//
//  1. There is one writer, and published bytes never change. The exceptions are Erase, which
//     overwrites the bodies of removed frames, and File.Repair, which gives damaged frames the
//     bytes that they had.
//  2. Sync returns nil only when all earlier appends are durable, directories included. A failed
//     write or fsync is permanent, because the kernel may have dropped the dirty pages.
//  3. Timestamps never decrease within a queue's log, so a time range is a contiguous file range.
//  4. Everything that is read from disk is verified. A mismatch wraps record.ErrCorrupt, and names
//     the file and offset. An index is derived data, so a missing or damaged index is rebuilt.
//  5. A Ref or a listing is valid only in the store generation that produced it.
//  6. Readers that have a removed segment open can finish. Later readers get record.ErrStaleRef.
//     Only the state can tell a removed segment from a missing segment.
//
// Start with store.go (writing), then read view.go (reading), block.go (compression) and
// recovery.go (startup).
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package segment
