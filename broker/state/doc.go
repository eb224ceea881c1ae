// Package state is the replicated state machine of the broker. It applies raft entries, and holds
// queues, partitions, heads, documents and remembered transaction ids. The same entries give the
// same state on every node: nothing here depends on a wall clock, a random source, a host name or
// the order of a map.
//
// The package owns the small rows (in pebble), and tells broker/segment which bodies to append. It
// is not raft (broker/raftnode feeds it) and knows nothing about HTTP (broker/api). Its only
// goroutine rebuilds filters after a boot (refill.go). The rules for documents and transaction ids
// are in broker/kv and broker/dedup, which are pure.
//
// Read apply.go first: it is the whole life of an entry. Then push.go, configure.go and document.go
// for what the commands do, state.go for what is held in RAM, reader.go for what others see, and
// open.go and flush.go for crash safety.
package state
