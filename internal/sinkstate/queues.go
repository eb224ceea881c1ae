package sinkstate

import (
	"context"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Queues finds the queues of one tenant for one sink, in this node's applied state. A deleted queue
// stays visible until the sink has committed the queue's open window and listed its lost records.
type Queues interface {
	Find(name string) (sinkapi.QueueInfo, bool)
	// Created returns when a queue was created. Unlike Find, it ignores deleted queues.
	Created(name string) (at record.Micros, exists bool)
	// List returns all queues in creation order, and then the deleted queues.
	List() []sinkapi.QueueInfo
	// CreatedAfter returns the queues that were created after the queue with this ID, in creation
	// order. It is cheap enough to be polled.
	CreatedAfter(id record.QueueID) []sinkapi.QueueInfo
	// Urgent returns the queues that are about to be deleted, and the deleted queues with lost
	// records. It is cheap enough to be polled.
	Urgent() []UrgentQueue
	// Start returns where mirroring of a queue starts, according to the sink's registration. The
	// result is record.Beginning if no record is to be skipped.
	Start(name string) (record.Micros, error)
	// UnreportedLosses returns the records of a queue that were removed before the sink read them,
	// and that no committed window lists yet.
	UnreportedLosses(name string) Losses
	// Options returns the options with which a queue overrides the sink's settings.
	Options(name string) QueueOptions
	// Paused returns the names of the queues whose Relation is Paused. It reads the options of every queue.
	Paused() []string
	// HasOpenIntent reports whether a window of the queue has an intent and is not committed.
	HasOpenIntent(name string) bool
	// Completeness returns the zero value if the sink neither mirrors the queue nor has paused it.
	Completeness(name string) (Completeness, error)
}

// UrgentQueue is a queue that the sink has to look at now.
type UrgentQueue struct {
	Name string
	// FlushThrough is the timestamp of the last record that a flush or a delete is waiting for, or 0.
	FlushThrough record.Micros
}

// Losses describes lost records.
type Losses struct {
	Records int64
	// Since is the timestamp of the oldest lost record. The next window that ends after Since lists
	// that record as lost. Since is 0 if nothing is lost.
	Since record.Micros
}

// LiveEntry is a live KV entry as this node has applied it.
type LiveEntry struct {
	sinkapi.Entry
	TTL time.Duration // time until it expires, on the TTL clock; negative = not known, or never
}

// LocalKV reads the same entries as KV, but from this node's applied state. A read costs no log
// entry and never waits. The node may be behind, so the sink uses the result only to decide when to
// send a KV batch through the log. Expired entries are left out. The caller owns the result.
type LocalKV interface {
	// Entries returns the live entries under keys, in any order; keys without an entry are left
	// out.
	Entries(ctx context.Context, keys []string) ([]LiveEntry, error)
	// Prefix returns all live entries whose keys begin with prefix, in byte order.
	Prefix(ctx context.Context, prefix string) ([]LiveEntry, error)
}
