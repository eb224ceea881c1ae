// Package kv is the document store: versioned JSON values with an optional expiry. Documents are
// changed by conditional batches, which are applied completely or not at all. The sink's
// exactly-once guarantee relies on these batches for the sink lease, the fence and the commit
// pointer.
//
// Apply is a pure function of a Tx, the two clocks and the operations, so its outcome is the same
// on every node. broker/state owns the storage. The package is independent of raft and HTTP, with
// one exception. ParseBatch, which parses the HTTP form of a batch, is here because Apply relies on
// its validation. See op.go for the types, apply.go for the semantics, and parse.go and validate.go
// for input validation.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package kv
