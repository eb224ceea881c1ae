// Package segment stores record bodies. Each queue has one append-only log of segment files in
// timestamp order; docs/reference/formats.md sections 3 and 4 define the format. A log is scanned
// by time, read by reference, and truncated at startup to match the replicated state.
//
// The Tail recorded in the state determines which frames exist; the presence of a file never does.
// Readers take a lock only for a map lookup. The package reads no clock and starts no long-lived
// goroutine.
//
// Read DESIGN.md for the invariants, then store.go (writing), view.go (reading) and recovery.go
// (startup).
package segment
