// Package state is the broker's replicated state machine. It applies raft entries and holds queues,
// partitions with their heads (offset range and last timestamp), consumer groups, timers, KV
// documents and the deduplication index. The same log produces the same state on every node:
// nothing here depends on a wall clock, a random source, a host name or map order.
//
// Metadata is stored in pebble and record bodies in broker/segment. broker/raftnode supplies the
// raft entries; broker/state/kv, broker/state/dedup and broker/state/consume define the semantics of documents,
// transaction IDs and groups. The package starts goroutines only to rebuild deduplication filters
// (rebuild.go) and to count what a tenant stores (storage.go).
//
// Start with apply.go. Then read push.go, consumers.go, atomic.go and document.go for the commands,
// state.go for the in-memory state, reader.go for queries, encoding.go for the storage format, and
// open.go, flush.go and heads.go for crash safety.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package state
