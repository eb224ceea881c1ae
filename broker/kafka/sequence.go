package kafka

import (
	"fmt"
	"hash/maphash"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/service"
)

// An idempotent producer sends batches 1, 2 and 3 without waiting. If batch 1 fails, batch 2 must
// not be stored before batch 1 has been sent again. So a batch is stored only if the record before
// it is in the same push, or is in the log (invariant 3). Any other batch is refused with an error
// that makes the producer retry. OUT_OF_ORDER_SEQUENCE_NUMBER is not sent for a gap, because
// librdkafka treats that error as fatal.
//
// The log may have forgotten the record before a batch: the producer was idle for longer than the
// deduplication window, or the queue was deleted. So the connection remembers the lowest batch that
// it has refused. A producer retries in order. If that batch comes again, the producer has nothing
// older left to send, and the batch is stored.

const (
	// maxTransactionID is the longest result of appendTransactionID, in bytes.
	maxTransactionID = len("k9223372036854775807.32767.2147483647")
	// maxSequence is the sequence number from which a producer must start a new epoch. The numbers
	// wrap around at 2^31, and new records would then be dropped as duplicates of old records.
	maxSequence = 1 << 30
	// maxRefusals is how many partitions a connection remembers a refusal for.
	maxRefusals = 4096
	// After refusalLifetime, a higher batch may replace the lowest refused batch. The producer may
	// have sent the lowest batch to another node, and would otherwise be refused here forever.
	refusalLifetime = 30 * time.Second
)

func (b *batch) isIdempotent() bool { return b.header.ProducerID >= 0 }

// appendTransactionID appends the transaction id of a record of the batch's producer (invariant 2).
func (b *batch) appendTransactionID(dst []byte, sequence int32) []byte {
	dst = strconv.AppendInt(append(dst, 'k'), b.header.ProducerID, 10)
	dst = strconv.AppendInt(append(dst, '.'), int64(b.header.ProducerEpoch), 10)
	return strconv.AppendInt(append(dst, '.'), int64(sequence), 10)
}

// checkIdempotent returns why the transaction ids of a batch would not prevent duplicates.
func (c *conn) checkIdempotent(call *service.Call, b *batch, dedupSeconds int64) failure {
	switch {
	case dedupSeconds < minDedupSeconds:
		text := fmt.Sprintf("queue %q has dedupWindowSeconds=%d, but an idempotent producer needs at least %d",
			b.topic, dedupSeconds, minDedupSeconds)
		c.server.warn(call.Log(), "dedup window").Str("error", text).Msg("Kafka request rejected")
		return failure{code: kerr.PolicyViolation, text: text}
	case b.header.FirstSequence >= maxSequence:
		return failure{code: kerr.UnknownProducerID, text: "the sequence numbers are used up: start a new epoch"}
	}
	return failure{}
}

// streamKey identifies the batches that share a series of sequence numbers.
type streamKey struct {
	topic     string
	partition int32
	producer  int64
	epoch     int16
}

func (b *batch) stream() streamKey {
	return streamKey{
		topic:     b.topic,
		partition: b.partition,
		producer:  b.header.ProducerID,
		epoch:     b.header.ProducerEpoch,
	}
}

// admitInOrder returns the batches that may be stored together, and gives the others a failure.
func (c *conn) admitInOrder(call *service.Call, batches []*batch) (admitted []*batch, err error) {
	next := map[streamKey]int32{} // the sequence number after the admitted batches
	caughtUp := false
	for _, b := range batches {
		sequence := b.header.FirstSequence
		inOrder := b.failed() || !b.isIdempotent() || sequence == next[b.stream()] || sequence == 0 ||
			c.refusals.isLowest(b)
		if !inOrder {
			inOrder, err = followsStored(call, b)
		}
		if err == nil && !inOrder && !caughtUp { // another node may have stored the record
			_ = call.CatchUp() // after an error, the batch is refused
			caughtUp = true
			inOrder, err = followsStored(call, b)
		}
		if err != nil {
			return nil, err
		}
		if !inOrder {
			b.failure = failure{code: retryLater, text: "the producer's previous record is not known: send it again"}
		}
		if !b.failed() && b.isIdempotent() {
			if err := c.checkRepeated(call, b); err != nil {
				b.failure = c.translate(call, err, retryLater)
			}
		}
		if b.failed() {
			c.refusals.note(b)
			continue
		}
		next[b.stream()] = sequence + b.header.NumRecords
		admitted = append(admitted, b)
	}
	return admitted, nil
}

// followsStored reports whether this node has applied the record before a batch.
func followsStored(call *service.Call, b *batch) (bool, error) {
	previous, err := findStored(call, b, b.appendTransactionID(nil, b.header.FirstSequence-1))
	return previous.found, err
}

// refusals remembers, for each stream, the lowest sequence number that the producer was told to
// send again.
type refusals struct {
	now    func() time.Time
	seed   maphash.Seed
	lowest map[uint64]refusal // by the hash of the streamKey, so that no names are kept
}

type refusal struct {
	sequence int32
	at       time.Time
}

func (r *refusals) keyOf(b *batch) uint64 {
	if r.lowest == nil {
		r.seed = maphash.MakeSeed()
		r.lowest = map[uint64]refusal{}
	}
	return maphash.Comparable(r.seed, b.stream())
}

func (r *refusals) isLowest(b *batch) bool {
	key := r.keyOf(b)
	lowest, refused := r.lowest[key]
	return refused && lowest.sequence == b.header.FirstSequence
}

// note records the outcome of a batch. Every error that the producer retries counts as a refusal.
// Otherwise batch 2 could be the lowest refused batch while batch 1 keeps failing.
func (r *refusals) note(b *batch) {
	if !b.isIdempotent() {
		return
	}
	key := r.keyOf(b)
	lowest, refused := r.lowest[key]
	switch sequence := b.header.FirstSequence; {
	case !b.failed() || !b.code.Retriable:
		delete(r.lowest, key)
	case refused:
		if sequence <= lowest.sequence || r.now().Sub(lowest.at) > refusalLifetime {
			r.lowest[key] = refusal{sequence: sequence, at: r.now()}
		}
	default:
		for other := range r.lowest { // forgetting a refusal only costs another retry
			if len(r.lowest) < maxRefusals {
				break
			}
			delete(r.lowest, other)
		}
		r.lowest[key] = refusal{sequence: sequence, at: r.now()}
	}
}
