// Package producer has the rules for idempotent Kafka producers. Such a producer numbers its records
// in each partition, sends up to five batches on a connection without waiting, and sends a batch again
// if it gets no response. So the state keeps the last five batches of each producer in each
// partition (broker/state/producers.go). They say which batch must come next, and what a repeated batch
// has to be answered. An older batch must be looked for in the log (service.Call.FindBatch).
//
// The package is deterministic, and has no storage of its own.
//
// Tests: go test ./broker/state ./internal/node -run 'Producer|Kafka.*(Retr|Batch)'
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package producer

import (
	"encoding/binary"
	"math"
	"slices"

	"queen/broker/wire"
)

// Remembered is the maximum number of batches in Recent. Kafka's clients rely on this number.
const Remembered = 5

// ID identifies a series of sequence numbers in a partition. Neither field is negative.
type ID struct {
	Producer int64
	Epoch    int16
}

// Batch describes the records that one request has for one partition.
type Batch struct {
	Sequence int32 // of the first record
	Count    int32 // at least 1
	// Hash covers the keys, values and headers. After a lost response, KafkaJS may reuse sequence
	// numbers for other records, and those must not be taken for a retry. In an encrypted queue,
	// the stored hash is concealed (encryption.Key.ConcealHash).
	Hash   uint64
	Offset int64 // of the first record; only set in Recent
}

// End returns the sequence number that follows the batch.
func (b Batch) End() int32 { return b.Sequence + b.Count }

// Append describes the batches that form one append.
type Append struct {
	ID
	Batches []Batch // at least one, with consecutive sequence numbers
	// SkipGap accepts the batches even if records before them are missing.
	SkipGap bool
}

// AppendTo appends the encoded form of a.
func (a *Append) AppendTo(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(a.Producer))
	dst = binary.AppendUvarint(dst, uint64(a.Epoch))
	return appendBatches(wire.AppendBool(dst, a.SkipGap), a.Batches)
}

// ReadAppend decodes an Append whose batches must have count records together.
func ReadAppend(r *wire.Reader, count int) *Append {
	a := &Append{ID: ID{Producer: r.Bounded(0, math.MaxInt64), Epoch: int16(r.Bounded(0, math.MaxInt16))}}
	a.SkipGap = r.Bool()
	a.Batches = readBatches(r)
	for i, b := range a.Batches {
		count -= int(b.Count)
		if i > 0 && b.Sequence != a.Batches[i-1].End() {
			r.Failf("batch %d does not follow the batch before it", i)
		}
	}
	if count != 0 {
		r.Failf("the batches do not have the records of their append")
	}
	return a
}

func appendBatches(dst []byte, batches []Batch) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(batches)))
	for _, b := range batches {
		dst = binary.AppendUvarint(dst, uint64(b.Sequence))
		dst = binary.AppendUvarint(dst, uint64(b.Count))
		dst = binary.BigEndian.AppendUint64(dst, b.Hash)
		dst = binary.AppendUvarint(dst, uint64(b.Offset))
	}
	return dst
}

func readBatches(r *wire.Reader) []Batch {
	const minBatchBytes = 11
	batches := make([]Batch, r.Count(minBatchBytes))
	for i := range batches {
		b := &batches[i]
		b.Sequence = int32(r.Bounded(0, math.MaxInt32))
		b.Count = int32(r.Bounded(1, int64(math.MaxInt32-b.Sequence)))
		b.Hash = r.U64()
		b.Offset = r.Bounded(0, math.MaxInt64)
	}
	return batches
}

// Recent is the last batches that a producer has stored in a partition, oldest first. It is empty
// if the producer is new, or has expired.
type Recent []Batch

// AppendTo appends the encoded form of h.
func (h Recent) AppendTo(dst []byte) []byte { return appendBatches(dst, h) }

// ReadRecent decodes the result of Recent.AppendTo.
func ReadRecent(r *wire.Reader) Recent { return readBatches(r) }

// Verdict says how a batch relates to the recent batches.
type Verdict uint8

// The verdicts.
const (
	Next      Verdict = iota // the batch follows the last stored batch, or is the producer's first
	Gap                      // records before the batch are missing, or the producer has expired
	Duplicate                // the batch is stored already
	Reused                   // a different batch has some of its sequence numbers
	TooOld                   // the batch is older than the recent batches, so it may or may not be stored
)

// Judge returns the verdict on a batch. For a Duplicate, it also returns the offset of the first
// record.
func (h Recent) Judge(b Batch) (_ Verdict, offset int64) {
	var next int32
	if len(h) > 0 {
		next = h[len(h)-1].End()
	}
	switch {
	case b.Sequence == next:
		return Next, 0
	case b.Sequence > next:
		return Gap, 0
	}

	for _, stored := range h {
		switch {
		case stored.Sequence == b.Sequence && stored.Count == b.Count && stored.Hash == b.Hash:
			return Duplicate, stored.Offset
		case stored.Sequence < b.End() && b.Sequence < stored.End():
			return Reused, 0
		}
	}
	return TooOld, 0
}

// Accepts reports whether an append may be stored.
func (h Recent) Accepts(a *Append) bool {
	verdict, _ := h.Judge(a.Batches[0])
	return verdict == Next || (verdict == Gap && a.SkipGap)
}

// With returns the recent batches after an append has been stored at an offset.
func (h Recent) With(a *Append, offset int64) Recent {
	all := slices.Concat(h, a.Batches)
	for i := len(h); i < len(all); i++ {
		all[i].Offset = offset
		offset += int64(all[i].Count)
	}
	return all[max(len(all)-Remembered, 0):]
}
