// Package kv is the document store: versioned JSON values with an optional expiry. They are changed
// by conditional batches, which are applied completely or not at all. The sink's lease, fence and
// pointer depend on it (contract S3, S4, S6).
//
// The package is pure: Apply is a function of a Tx, the two clocks and the operations, so the
// outcome is the same on every node. broker/state owns the storage. The package knows no raft and
// no HTTP, with one exception: ParseBatch parses the HTTP form of a batch, because Apply relies on
// what it refuses. Read op.go for the terms, apply.go for the rules, parse.go for the refusals.
package kv
