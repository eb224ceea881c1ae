// Package record defines the basic types that the broker and the sink share: timestamps, ids,
// records, and the headers and listings of appends. It imports no other package of Queen.
package record

import (
	"errors"
	"iter"
	"math"
)

// Micros is a moment on the broker's log clock, in microseconds since the Unix epoch, UTC. No wall
// clock ever becomes a Micros inside the sink: window bounds come from stamps and safe times only
// (contract S5).
type Micros int64

// Beginning stands for "before every stamp": where a queue starts under `earliest`. Arithmetic on
// it saturates.
const Beginning = Micros(math.MinInt64)

// DefaultTenant is the tenant of a broker without tenancy.
const DefaultTenant = "00000000-0000-0000-0000-000000000001"

// QueueID and PartitionID are counters of the replicated state and are never reused. A PartitionID
// names one incarnation: a partition that is deleted and created again under its name has another
// id.
type (
	QueueID     uint64
	PartitionID uint64
)

// Ref is where this node keeps the frame of one append. It is node-local: Gen is the generation of
// the store, new at each boot, restore and rewrite, and a read through an old one fails with
// ErrStaleRef.
type Ref struct {
	Gen uint32 // generation of the segment store
	Seg uint32 // number of the segment file of the queue
	Off uint32 // bytes from the start of the file to the frame
	Len uint32 // bytes of the whole frame
}

// Header describes one append (the records that one push put into one partition) without its body.
type Header struct {
	TS        Micros      // stamp of the push, the same in all its partitions
	Partition PartitionID // incarnation it went to
	Base      int64       // offset of its first record
	Count     int32       // records, at least 1; their offsets are Base .. Base+Count-1
	Weight    int32       // sum of the records' weights, bytes (see Weight)
	Flags     uint32      // FlagLineBreaks and so on
	Ref       Ref
}

// Flags of a Header.
const (
	FlagLineBreaks uint32 = 1 << 0 // at least one payload of the append holds a raw CR or LF between its tokens
	FlagEncrypted  uint32 = 1 << 1 // payloads are stored as encryption envelopes
)

// Record is one message. Its slices are valid only until the function they were handed to returns.
type Record struct {
	Offset  int64
	TxID    []byte // transaction id as text; the message id where the producer sent none
	Payload []byte // the producer's own text, byte for byte; empty means "no payload"
	// this node could not open it: Payload is the stored envelope, not the producer's text
	// (contract S9)
	Encrypted bool
}

// Weight is what one record counts towards TARGET_MB, MEMORY_MB and bufferedBytes: 64 + transaction
// id + partition name + payload text, in bytes, a missing payload counting as 4 (contract S5;
// "uncompressed records").
func Weight(txID, partition, payload int) int {
	if payload == 0 {
		payload = 4
	}
	return 64 + txID + partition + payload
}

// Body is the body of one append as a reader sees it: its header and its records in offset order.
type Body interface {
	Header() Header
	// Records yields every record of the append. An undecodable body ends the sequence with an
	// error that wraps ErrCorrupt.
	Records() iter.Seq2[Record, error]
}

// Range names records of one partition that are in no object because retention removed them first;
// both ends are included.
type Range struct {
	Partition string
	From, To  int64
}

// Append is one append of a Listing: where its frame is, and how to verify it. A window has
// millions of them, so it holds no header: that is in the frame.
type Append struct {
	Partition uint32 // place of its partition in the listing's Parts
	Seg       uint32 // number of the segment file of the queue
	Off       uint32 // bytes from the start of the file to the frame
	Len       uint32 // bytes of the whole frame
	// CRC32C of queue, partition, stamp, base, count, weight, flags and length, which the frame's
	// header must repeat
	Checksum uint32
}

// AppendBytes is what one append of a listing costs in memory, bytes: the Append, and 4 more while
// the listing is made or sorted.
const AppendBytes = 20 + 4

// Partition is a partition of a Listing: one incarnation, and its name.
type Partition struct {
	ID   PartitionID
	Name string
}

// PartitionBytes is what one partition of a listing costs at most in memory, bytes: the Part, and
// 48 more while the listing is made (an index of partitions by id, when the ids are far apart) or
// sorted. The bytes of its name are not included: Name refers to the broker's.
const PartitionBytes = 24 + 48

// Listing is the content of window K as one view of this node's applied state shows it, a view in
// which the intent of K is the open one (design invariant 2). All stamps obey Start <= TS < End.
// Within a queue, stamp order is the order of places, (Seg, Off): that of Appends, until they are
// sorted.
//
// K = 0 is no window but a few appends picked out of the log.
type Listing struct {
	K            uint64
	Start, End   Micros // [position, intent.tEnd)
	Queue        QueueID
	Gen          uint32 // generation of the segment store, see Ref
	Appends      []Append
	Partitions   []Partition // each incarnation that has an append, once
	Records      int64       // in all appends
	Weight       int64       // of all appends, bytes
	MinTS, MaxTS Micros      // lowest and highest stamp; meaningless when there is no append
	Lost         []Range
}

// Errors that callers branch on.
var (
	ErrStaleRef = errors.New("stale reference") // the store was replaced or rewritten: list the window again
	ErrCorrupt  = errors.New("damaged data")    // stored bytes do not match their checksum or description
)
