// Package sinkapi is the contract between the broker and the stages: the interfaces that the broker
// implements for them (Log, KV), and the KV entries that both read (Intent, Pointer, Start). The two
// never import each other, so each is tested without the other.
package sinkapi

import (
	"context"
	"errors"
	"iter"
	"time"

	"queen/stages/record"
	"queen/stages/typed"
)

// Intent is the entry that fixes window k before anything is uploaded. It stores the window's
// bounds and every value that affects the bytes or the keys, so that another node can write the
// same window again after a crash. The JSON form of an Intent is the stored entry
// (docs/reference/formats.md section 8).
type Intent struct {
	K     uint64         `json:"k"`
	Start record.Micros  `json:"tStart"` // as shown in keys and manifest (Window.KeyStart)
	End   record.Micros  `json:"tEnd"`
	From  *record.Micros `json:"from,omitempty"` // the last window's end, or the queue's start; nil = the beginning
	// At is the wall-clock time of the intent, formatted like Micros.ISO. It becomes the manifest's
	// committedAt.
	At          string `json:"at"`
	Format      string `json:"format"`      // jsonl
	Compression string `json:"compression"` // effective codec: zstd, gzip, none
	Level       int    `json:"level"`
	Layout      string `json:"layout"` // merged, per-partition
	Align       string `json:"align"`  // hour, day, none
	Prefix      string `json:"prefix"`
	// Bucket and Endpoint are only for information. A repeated upload uses the current settings.
	Bucket   string `json:"bucket"`
	Endpoint string `json:"endpoint"`
	Writer   string `json:"writer"`  // as in the manifest
	Encoder  string `json:"encoder"` // library, version and options: the same encoder writes the same bytes
	// Key is the fingerprint of the queue's encryption key (QueueInfo.Key), or empty.
	Key string `json:"key,omitempty"`
	// OmitEmpty means that a window without records gets no data object, whatever the layout.
	OmitEmpty bool `json:"omitEmpty,omitempty"`
	// NotBefore is set when an intent is rewritten for another encoder. Uploads wait until the safe
	// time reaches NotBefore, so that the previous owner's in-flight requests finish first.
	NotBefore record.Micros `json:"notBefore,omitempty"`
	// These four are the window's typed.Schema. In JSON, no other field may follow them (see cutColumns).
	LastID  int                `json:"lastColumnId,omitempty"`
	Columns []typed.LakeColumn `json:"columns,omitempty"`
	Dropped []typed.Column     `json:"dropped,omitempty"`
	Notices []typed.Notice     `json:"leftOut,omitempty"`
	// Unknown is empty unless the entry contains a field that this binary does not understand. It
	// then describes that field, for error messages. The window is left to a node that knows the
	// field.
	Unknown string `json:"-"`
}

// Schema returns the schema of the window.
func (in Intent) Schema() typed.Schema {
	return typed.Schema{Columns: in.Columns, LastID: in.LastID, Dropped: in.Dropped, Notices: in.Notices}
}

// Position is where reading a partition continues.
type Position struct {
	Name   string
	Offset int64
	ID     [16]byte // the partition's UUID as users see it; a recreated partition gets a new UUID
	// MaxTime is the highest Kafka timestamp of all records below Offset, in milliseconds, or an upper bound
	// (docs/reference/formats.md 7.5). It is nil if that is unknown, or if Kafka does not see the partition.
	MaxTime *int64
}

// PositionBytes is the memory per Position. It excludes the name, whose bytes are shared with the
// broker.
const PositionBytes = 16 + 8 + 16 + 8

// QueueInfo is what the sink needs to know about a queue.
type QueueInfo struct {
	ID         record.QueueID
	Name       string
	CreatedAt  record.Micros // earlier timestamps belong to a previous queue with this name
	Partitions int           // how many there were at the time of the call
	// Key is the fingerprint of the key that encrypts the queue's payloads, or empty if no payload
	// is encrypted. Once set, Key never changes.
	Key string
	// Columns and Dropped are the queue options `columns` and `droppedColumns`. The caller must not modify them.
	Columns, Dropped []typed.Column
}

// ColumnOptions returns Columns and Dropped.
func (q QueueInfo) ColumnOptions() typed.Options {
	return typed.Options{Columns: q.Columns, Dropped: q.Dropped}
}

// Log is read-only access to one tenant's records in this node's applied state.
type Log interface {
	// SafeTime returns this node's safe time: every append that the node has not applied yet will
	// have a later timestamp. The safe time never decreases.
	SafeTime() record.Micros
	// ChangedQueues returns the queues that contain an append with TS >= since. safe is the safe
	// time just before the search began.
	ChangedQueues(ctx context.Context, since record.Micros) (queues []record.QueueID, safe record.Micros, err error)
	// Headers yields the appends with from <= TS < before in timestamp order. Bodies are not read.
	Headers(ctx context.Context, queue record.QueueID, from, before record.Micros) iter.Seq2[record.Header, error]
	// Listing lists window k of a queue from one consistent view of the state. In that view, the
	// sink's intent for the window must be open: applied, but not yet committed. Otherwise Listing
	// fails with ErrNoIntent.
	Listing(ctx context.Context, queue record.QueueID, sink string, k uint64) (record.Listing, error)
	// Preview is like Listing, for a window k from start to end whose intent is not written yet.
	// Without an intent, retention may still remove the listed appends, and Bodies then fails.
	Preview(
		ctx context.Context, queue record.QueueID, sink string, k uint64, start, end record.Micros,
	) (record.Listing, error)
	// Positions returns the partitions of a queue that had a record with TS < at, sorted bytewise
	// by name. Each Position contains the offset of the partition's first record with TS >= at,
	// even if that record does not exist yet. The result is the same on every node and at any time,
	// provided that SafeTime() >= at and that retention has removed nothing with TS >= at.
	Positions(ctx context.Context, queue record.QueueID, at record.Micros) ([]Position, error)
	// Bodies reads the appends in the order given, and passes each Body to the callback. The
	// appends must belong to list. A Body is valid until the callback returns.
	//
	// Bodies never skips an append. It fails with ErrStaleRef if the store was reopened, restored
	// or rewritten after the listing was made. It fails with ErrCorrupt if a stored append is
	// damaged, is not the listed append, or holds other records than its header says.
	Bodies(
		ctx context.Context, list *record.Listing, appends []record.Append, into func(i int, body record.Body) error,
	) error
}

// OpKind is the kind of one KV operation.
type OpKind string

// The KV operations that the sink uses, spelled as on the wire.
const (
	OpGet         OpKind = "get"
	OpGetMany     OpKind = "getMany"
	OpGetPrefix   OpKind = "getPrefix"
	OpPut         OpKind = "put"
	OpPutIfAbsent OpKind = "putIfAbsent"
	OpDelete      OpKind = "delete"
)

// Op is one operation of a KV batch in the namespace queen-s3 of the sink's tenant. The comment on
// a field names the kinds of operation that use the field.
type Op struct {
	Kind     OpKind
	Key      string   // getPrefix: the prefix
	Keys     []string // getMany
	Value    []byte   // put, putIfAbsent: JSON text
	TTL      time.Duration
	Forever  bool    // put, putIfAbsent: exactly one of TTL (whole seconds) and Forever
	Expect   *uint64 // put, delete: only if the live entry has this version; 0 = only if there is none
	Required bool    // if its precondition fails, the whole batch writes nothing
	Limit    int     // getPrefix: 1..1000
	After    string  // getPrefix: only keys above this one; "" = from the first
}

// Entry is a live KV entry.
type Entry struct {
	Key     string
	Value   []byte
	Version uint64
}

// Result is the outcome of the Op at the same index. The comment on a field names the kinds of
// operation that set the field.
type Result struct {
	Applied bool    // writes
	Reason  string  // why a write was not applied: exists, absent, version
	Entry   Entry   // get; writes: the entry as it is now (Version 0 = there is none)
	Found   bool    // get
	Entries []Entry // getMany, getPrefix
	More    bool    // getPrefix: more entries follow
}

// Conflict reports that the precondition of a required operation failed, so the batch wrote
// nothing. If several preconditions failed, Index may refer to any of them, so read all the entries
// before deciding what to do.
type Conflict struct {
	Index   int
	Reason  string
	Version uint64
	Value   []byte
}

// KV is the replicated document store, in the namespace queen-s3 of one tenant. Batches are atomic
// and reads in them are linearizable.
type KV interface {
	// Batch runs ops as one log entry. Exactly one of results, conflict and err is set. If err
	// wraps ErrOutcomeUnknown, the batch may have been applied; after any other error it was not.
	Batch(ctx context.Context, ops []Op) (results []Result, conflict *Conflict, err error)
}

// Errors that callers branch on.
var (
	// ErrOutcomeUnknown means that a write may or may not have been applied: read the entries back.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrNoIntent means that an intent is not applied on this node yet, or is already committed.
	ErrNoIntent = errors.New("intent not open on this node")
	// ErrUnknownQueue means that the log has no queue with this ID, because the queue was deleted.
	ErrUnknownQueue = errors.New("unknown queue")
)
