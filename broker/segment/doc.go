// Package segment stores record bodies. Each queue has one append-only log of segment files in
// timestamp order; docs/reference/formats.md sections 3 and 4 define the format. A segment file is
// a sequence of frames, and a frame is one append: a header and the records. Readers find frames by
// timestamp, and then read them by file position.
//
// The replicated state records where each log ends (its Tail). Only that Tail determines which
// frames exist, and startup removes anything after it. Readers take a lock only for a map lookup.
// The package reads no clock and starts no long-lived goroutine.
//
// Read DESIGN.md for the invariants, then store.go (writing), view.go (reading) and recovery.go
// (startup).
package segment
