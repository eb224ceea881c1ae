package kafka

import (
	"fmt"
	"hash/maphash"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/kafka/envelope"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/producer"
)

// An idempotent producer sends batches 1, 2 and 3 without waiting. If batch 1 fails, batch 2 must
// not be stored before batch 1 has been sent again. So the state stores a batch only if it follows
// the producer's last batch (invariant 3). A batch after a gap is refused with an error that makes
// the producer retry. OUT_OF_ORDER_SEQUENCE_NUMBER is not sent for a gap, because librdkafka treats
// that error as fatal.
//
// A gap may never close: the producer has expired, or its queue was deleted or restored from a
// backup. So the connection remembers the lowest batch that it has refused. A producer retries in
// order. If that batch comes again, the producer has nothing older left to send, and the batch is
// stored.

const (
	// maxSequence is the sequence number from which a producer must start a new epoch. The numbers
	// would wrap around at 2^31, and transaction ids would then repeat.
	maxSequence = 1 << 30
	// maxRefusals is how many partitions a connection remembers a refusal for.
	maxRefusals = 4096
	// After refusalLifetime, a higher batch may replace the lowest refused batch. The producer may
	// have sent the lowest batch to another node, and would otherwise be refused here forever.
	refusalLifetime = 30 * time.Second
)

func (b *batch) isIdempotent() bool { return b.header.ProducerID >= 0 }

// sequenced describes the batch of an idempotent producer, after its conversion.
func (b *batch) sequenced() producer.Batch {
	return producer.Batch{Sequence: b.header.FirstSequence, Count: b.header.NumRecords, Hash: b.hash}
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

// takePush returns the batches that can be stored in one push, and the batches that must wait for a
// later push. A push has one append for each partition. So the batches of a partition must all be
// plain, or be consecutive batches of one idempotent producer.
func (c *conn) takePush(batches []*batch) (push, later []*batch) {
	type partitionKey struct {
		topic     string
		partition int32
	}

	last := map[partitionKey]*batch{} // nil once a batch of the partition has to wait
	for _, b := range batches {
		key := partitionKey{topic: b.topic, partition: b.partition}
		previous, seen := last[key]
		switch {
		case seen && (previous == nil || !b.follows(previous)):
			last[key] = nil
			later = append(later, b)
			continue
		case seen:
			b.records.Producer = previous.records.Producer
		case b.isIdempotent():
			id := producer.ID{Producer: b.header.ProducerID, Epoch: b.header.ProducerEpoch}
			b.records.Producer = &producer.Append{ID: id, SkipGap: c.refusals.isLowest(b)}
		}

		if a := b.records.Producer; a != nil {
			a.Batches = append(a.Batches, b.sequenced())
		}
		last[key] = b
		push = append(push, b)
	}
	return push, later
}

// follows reports whether b can join the append of the previous batch for its partition.
func (b *batch) follows(previous *batch) bool {
	if !b.isIdempotent() {
		return !previous.isIdempotent()
	}
	return b.stream() == previous.stream() && b.header.FirstSequence == previous.sequenced().End()
}

// settleRefused gives an offset or a failure to a batch whose append the state has refused. It
// returns false if the batch may be in order, and was only refused together with an earlier batch.
func (c *conn) settleRefused(call *service.Call, b *batch, refusal *state.Refusal) (settled bool) {
	reject := func(code *kerr.Error, kind, text string) {
		c.server.warn(call.Log(), kind).Str("error", text).Msg("Kafka request rejected")
		b.failure = failure{code: code, text: text}
	}

	if refusal.TooManyProducers {
		reject(kerr.PolicyViolation, "producers", fmt.Sprintf("topic %q cannot take producer %d, because %d pairs of "+
			"a producer and a partition were used in the last two hours: keep producers open, instead of creating "+
			"one for each record", b.topic, b.header.ProducerID, state.MaxProducers))
		return true
	}

	reused := func(reason string) string {
		return fmt.Sprintf("producer %d has reused sequence number %d of partition %d of topic %q %s",
			b.header.ProducerID, b.header.FirstSequence, b.partition, b.topic, reason)
	}

	switch verdict, offset := call.JudgeBatch(refusal.Recent, b.sequenced()); verdict {
	case producer.Next:
		return false
	case producer.Gap:
		if first, _ := refusal.Recent.Judge(b.records.Producer.Batches[0]); first != producer.Gap {
			return false
		}
		b.failure = failure{code: retryLater, text: "the producer's previous record is not known: send it again"}
	case producer.Duplicate:
		b.offset = offset
	case producer.Reused:
		reject(kerr.OutOfOrderSequenceNumber, "reused sequence", reused("in a different batch: "+
			"send the records again with a new producer; with KafkaJS, wait for each send before the next"))
	case producer.TooOld:
		// The Java client allows five requests on each connection. So while it waits for the old leader's
		// response, it may store any number of batches through the new leader.
		switch offset, found, err := call.FindBatch(b.records, envelope.IsSameRecord); {
		case err != nil:
			b.failure = c.translate(call, err, retryLater)
		case found:
			b.offset = offset
		default:
			// Acknowledging the batch could lose records. OUT_OF_ORDER_SEQUENCE_NUMBER could duplicate
			// them without notice, because most clients answer it by sending the batch again in a new
			// epoch. So the batch gets an error that reaches the application.
			reject(kerr.InvalidRecord, "reused sequence", reused("after later batches, and this node cannot find "+
				"or decrypt these records in the log: send them again only if you accept duplicates"))
		}
	}
	return true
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
