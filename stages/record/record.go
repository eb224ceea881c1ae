// Package record defines the basic types that the broker and the sink share: timestamps, ids,
// records, and the headers and listings of appends. It imports no other package of Queen.
package record

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
)

// Micros is a time on the broker's log clock, in microseconds since the Unix epoch. The sink
// derives window bounds only from record timestamps and safe times, never from the wall clock,
// which differs between nodes.
type Micros int64

// Beginning precedes every timestamp. A sink with the start `earliest` reads each queue from
// Beginning. Adding a duration to Beginning gives Beginning.
const Beginning = Micros(math.MinInt64)

// TenantHeader is the HTTP header with which a trusted proxy selects a tenant. Responses to
// requests on behalf of a tenant carry the header too.
const TenantHeader = "X-Queen-Tenant"

// QueueID identifies a queue. It comes from a counter in the replicated state and is never reused.
type QueueID uint64

// PartitionID identifies one incarnation of a partition. Like a QueueID it is never reused, so a
// partition that is deleted and recreated gets a new id.
type PartitionID uint64

// Ref locates one append in this node's segment files, where each append is stored as one frame: a
// header and the records. Gen changes at every startup, restore and rewrite of the store, and
// reading through an older Ref fails with ErrStaleRef.
type Ref struct {
	Gen uint32 // generation of the segment store
	Seg uint32 // number of the segment file of the queue
	Off uint32 // bytes from the start of the file to the frame
	Len uint32 // bytes of the whole frame, as it is stored
}

// Header describes one append (the records that one push put into one partition) without its body.
type Header struct {
	TS        Micros      // timestamp of the push, the same in all its partitions
	Partition PartitionID // the partition that received the append
	Base      int64       // offset of its first record
	Count     int32       // number of records, at least 1; their offsets are Base .. Base+Count-1
	Weight    int32       // sum of the records' weights, bytes (see Weight)
	Flags     uint32      // FlagLineBreaks and so on
	Ref       Ref
}

// Flags of a Header.
const (
	FlagLineBreaks uint32 = 1 << 0 // at least one payload of the append holds a raw CR or LF between its tokens
	FlagEncrypted  uint32 = 1 << 1 // payloads are stored as encryption envelopes
	FlagCompressed uint32 = 1 << 2 // the records are stored compressed
	// FlagNumbered means that Queen generated the transaction ids, and numbered them consecutively.
	FlagNumbered uint32 = 1 << 3
	FlagKafka    uint32 = 1 << 4 // each payload is an envelope that the Kafka listener has written

	// KnownFlags combines all the flags.
	KnownFlags = FlagLineBreaks | FlagEncrypted | FlagCompressed | FlagNumbered | FlagKafka
)

// PlainSize returns about how many bytes the append would take without compression.
func (h Header) PlainSize() int {
	if h.Flags&FlagCompressed != 0 {
		return int(h.Weight)
	}
	return int(h.Ref.Len)
}

// Record is one record of the log. Its slices are valid only during the call that receives the
// record.
type Record struct {
	Offset  int64
	TxID    []byte // transaction id as text, or the message id if the producer sent no transaction id
	Payload []byte // the producer's own text, byte for byte; empty means "no payload"
	// Encrypted is set if this node could not decrypt the payload. Payload is then the stored
	// envelope.
	Encrypted bool
}

// Weight is the size in bytes with which one record counts towards TARGET_MB, MEMORY_MB and
// bufferedBytes. The weight is 64 plus the lengths of the transaction id, the partition name
// and the payload text. A missing payload counts as 4 bytes.
func Weight(txID, partition, payload int) int {
	if payload == 0 {
		payload = 4
	}
	return 64 + txID + partition + payload
}

// Body is the body of one append as a reader sees it: its header and its records in offset order.
type Body interface {
	Header() Header
	// Records yields the records of the append, without those below Listing.MinOffset. An
	// undecodable body ends the sequence with an error that wraps ErrCorrupt.
	Records() iter.Seq2[Record, error]
}

// Range describes records of one partition that retention removed before they were mirrored. From
// and To are offsets, both included.
type Range struct {
	Partition string
	From, To  int64
}

// Append is one append of a Listing. It says where the append's frame is, and how to verify the
// frame. A window can have millions of appends, so Append stores no copy of the Header, to save
// memory.
type Append struct {
	Partition uint32 // index into Listing.Partitions
	Seg       uint32 // number of the segment file of the queue
	Off       uint32 // bytes from the start of the file to the frame
	Len       uint32 // bytes of the whole frame, as it is stored
	Weight    int32  // sum of the records' weights, bytes (see Weight)
	// Checksum is the CRC32C of queue, partition, timestamp, base, count, weight, flags and length.
	// The frame's header must match it.
	Checksum uint32
}

// AppendBytes is the memory per append of a listing: the Append, plus 4 bytes while the listing is
// built or sorted.
const AppendBytes = 24 + 4

// Partition is a partition of a Listing: one incarnation, and its name.
type Partition struct {
	ID   PartitionID
	Name string
}

// PartitionBytes is the peak memory per partition of a listing: the Partition, plus 48 bytes of
// scratch space while the listing is built or sorted. The name does not count, because its bytes
// are shared with the broker.
const PartitionBytes = 24 + 48

// Listing lists the appends of window K. Every node must list the same records (design invariant
// 2). So a Listing is read from one consistent view of this node's state, while the intent of K is
// open: stored, but not yet committed. The exception is a preview, which is read before the intent
// is stored.
//
// All timestamps satisfy Start <= TS < End. Before the sort stage, Appends are in log order (by
// Seg, then Off), which is also timestamp order.
//
// A Listing with K = 0 is not a window but an arbitrary selection of appends.
type Listing struct {
	K            uint64
	Start, End   Micros // from the end of the previous window to the end that the intent gives
	Queue        QueueID
	Gen          uint32 // generation of the segment store, see Ref
	Appends      []Append
	Partitions   []Partition // every partition with an append in the listing, once per ID
	Records      int64       // number of records in all appends
	Weight       int64       // total weight of all appends, in bytes
	MinTS, MaxTS Micros      // lowest and highest timestamp; meaningless when there is no append
	Lost         []Range
	// MinOffset lets a reader of one partition begin within an append, without decompressing the
	// records before this offset. It is 0 in a window.
	MinOffset int64
	// ReadAhead is a hint to the log: the records after this listing will be read next, and this
	// many reads may be in flight to load them from disk. With 0, nothing is read ahead.
	ReadAhead int
}

// Digest returns a SHA-256 of everything in the listing. It is not stored anywhere.
func (l *Listing) Digest() [sha256.Size]byte {
	hash := sha256.New()
	w := bufio.NewWriter(hash)
	_, _ = fmt.Fprintln(w, l.K, int64(l.Start), int64(l.End), l.Queue, l.Gen, l.Records, l.Weight,
		int64(l.MinTS), int64(l.MaxTS), len(l.Appends), len(l.Partitions))

	for _, a := range l.Appends {
		b := w.AvailableBuffer()
		for _, field := range [...]uint32{a.Partition, a.Seg, a.Off, a.Len, uint32(a.Weight), a.Checksum} {
			b = binary.LittleEndian.AppendUint32(b, field)
		}
		_, _ = w.Write(b)
	}
	for _, p := range l.Partitions {
		b := binary.AppendUvarint(w.AvailableBuffer(), uint64(p.ID))
		b = binary.AppendUvarint(b, uint64(len(p.Name)))
		_, _ = w.Write(append(b, p.Name...))
	}
	for _, r := range l.Lost {
		_, _ = fmt.Fprintf(w, "%q %d %d\n", r.Partition, r.From, r.To)
	}

	_ = w.Flush() // a hash cannot fail
	return [sha256.Size]byte(hash.Sum(nil))
}

// Errors that callers branch on.
var (
	ErrStaleRef = errors.New("stale reference") // the store was replaced or rewritten: list the window again
	ErrCorrupt  = errors.New("corrupt data")    // stored bytes do not match their checksum or description
)
