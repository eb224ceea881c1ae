// Package segment stores the bodies of records. Each queue has one append-only log of segment files
// in stamp order; docs/formats.md sections 3 and 4 define every byte. A log is scanned by time,
// read by reference, and cut back at boot to what the replicated state knows.
//
// The package is not a database and decides nothing: the state's rows (Tail) say which frames
// exist, never the presence of a file. Readers take a lock only for a map look-up. The package
// reads no clock and starts no long-lived goroutine.
//
// Read DESIGN.md for the invariants, then store.go (the writer), view.go (readers), attach.go
// (boot).
package segment
