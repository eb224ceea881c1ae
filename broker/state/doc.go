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
// Sinks are part of apply, because what they have committed decides what retention and deletes may
// remove, and every node must decide alike. A record that is removed unread must be noted as lost in
// the same transaction, or a crash could hide the loss. These files deal with sinks:
//
//   - Registrations: registrations.go stores which queues a sink mirrors, and sinks.go reads its
//     commit pointers. rebind.go, rewind.go and sink_removal.go move, rewind and remove a sink.
//   - Removal: owed.go says which records a sink still owes, and exemptions.go how long retention
//     waits for them. retain.go, delete.go and remover.go remove the records. protections.go keeps
//     what a name must not lose with its queue.
//   - Lost ranges: lost.go stores them, and losses.go reads them. lost_merge.go, lost_sweep.go and
//     lost_unlisted.go bound and delete them. loss_tally.go and completeness.go keep what outlives a
//     manifest.
//   - The history: history.go finds the windows that consumers may read. history_option.go and
//     history_start.go check changes to its options.
//   - Recovery: recovery.go stops sinks and retention until an operator confirms the cluster.
//     roster.go and continue.go take over the queues of a lost cluster.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package state
