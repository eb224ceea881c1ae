package kafka

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
)

// After a lost response, KafkaJS may reuse sequence numbers for other records, which deduplication
// would drop. So the records of a batch that have known transaction ids are compared with the stored
// records (invariant 2).
//
// A record that retention has removed cannot be compared. Acknowledging the batch could then lose
// records. OUT_OF_ORDER_SEQUENCE_NUMBER could duplicate them without notice, because most clients
// answer it by sending the batch again in a new epoch. So the batch gets an error that reaches the
// application.

// maxComparisonReads limits the reads for one batch. A retry needs one read for each 8 MiB
// or 10,000 records.
const maxComparisonReads = 64

var (
	errDifferent = errors.New("the records differ")
	errRemoved   = errors.New("the stored record was removed")
)

// firstOverlap returns the index of the first batch that goes back to the sequence numbers of an
// earlier batch, or 0. Such a batch can only be compared once the earlier batch is stored.
func firstOverlap(batches []*batch) int {
	next := map[streamKey]int32{}
	for i, b := range batches {
		if b.failed() || !b.isIdempotent() {
			continue
		}
		if b.header.FirstSequence < next[b.stream()] {
			return i
		}
		next[b.stream()] = b.header.FirstSequence + b.header.NumRecords
	}
	return 0
}

// checkRepeated gives a batch a failure unless it equals the stored records with the same sequence
// numbers. It stops at the first record that is not stored, and sets b.compared.
func (c *conn) checkRepeated(call *service.Call, b *batch) error {
	var code *kerr.Error
	var reason string
	switch err := b.compareWithStored(call); {
	case errors.Is(err, errDifferent):
		code = kerr.OutOfOrderSequenceNumber
		reason = "for another record: send the records again with a new producer; " +
			"with KafkaJS, wait for each send before the next"
	case errors.Is(err, errRemoved):
		code = kerr.InvalidRecord
		reason = "after retention has removed its record, so it is unknown whether the batch was stored before: " +
			"keep records for longer than the producer's delivery timeout"
	default:
		return err
	}
	text := fmt.Sprintf("producer %d has reused sequence number %d of partition %d of topic %q %s",
		b.header.ProducerID, int(b.header.FirstSequence)+b.compared, b.partition, b.topic, reason)
	c.server.warn(call.Log(), "reused sequence").Str("error", text).Msg("Kafka request rejected")
	b.failure = failure{code: code, text: text}
	return nil
}

func (b *batch) compareWithStored(call *service.Call) error {
	data, sizes := b.records.Data, b.records.Records // the records that are left to compare
	b.compared = 0
	for reads := 0; len(sizes) > 0; {
		stored, err := findStored(call, b, data[:sizes[0].TxID])
		switch {
		case err != nil || !stored.found:
			return err
		case stored.removed:
			return errRemoved
		case reads == maxComparisonReads:
			return errDifferent // the batch repeats the records of many scattered batches
		}
		reads++
		different := false
		from := service.FetchPartition{
			Queue:     b.topic,
			Partition: b.records.Partition,
			Offset:    stored.offset,
			MaxBytes:  len(data),
		}
		err = call.ReadBack(from, func(rec record.Record) {
			if different || len(sizes) == 0 || !bytes.Equal(rec.TxID, data[:sizes[0].TxID]) {
				return
			}
			payload := data[sizes[0].TxID:][:sizes[0].Payload]
			different = !bytes.Equal(withoutTimestamp(rec.Payload), withoutTimestamp(payload))
			if !different {
				data = data[sizes[0].TxID+sizes[0].Payload:]
				sizes = sizes[1:]
				b.compared++
			}
		})
		switch {
		case different:
			return errDifferent
		case err != nil && !errors.Is(err, service.ErrOutOfRange): // retention has just removed the record
			return err
		}
	}
	return nil
}

// withoutTimestamp returns the part of an envelope that has the key, the headers and the value.
func withoutTimestamp(envelope []byte) []byte {
	return bytes.TrimLeft(bytes.TrimPrefix(envelope, []byte(envelopePrefix)), "-0123456789")
}

// storedRecord is what the deduplication index knows about a transaction id.
type storedRecord struct {
	found   bool
	removed bool // by retention, or given up
	offset  int64
}

// findStored looks up a transaction id in the batch's partition, as far as this node has applied it.
func findStored(call *service.Call, b *batch, txID []byte) (stored storedRecord, err error) {
	err = call.LookUp(1, func(rd *state.Reader, _ int) error {
		q, ok := rd.Queue(call.Tenant(), b.topic)
		if !ok {
			return nil
		}
		p, ok := rd.Partition(q.ID, b.records.Partition)
		if !ok {
			return nil
		}
		message, found, err := rd.FindMessage(state.Location{Queue: q, Partition: p}, txID)
		removed := message.Offset < p.Start || rd.Removed(q.ID).GivenUp.Has(p.ID, message.Offset)
		stored = storedRecord{found: found, removed: removed, offset: message.Offset}
		return err
	})
	return stored, err
}
