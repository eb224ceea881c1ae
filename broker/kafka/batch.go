package kafka

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/envelope"
)

// The format of a record batch is specified at https://kafka.apache.org/documentation/#recordbatch.
// kmsg handles the batch's header. The records are handled here, because kmsg allocates as many
// headers as a record claims to have.
const (
	batchMagic = 2 // the version of the format

	// Positions in a batch, in bytes.
	lengthOffset     = 8
	magicOffset      = 16
	crcOffset        = 17
	attributesOffset = 21
	crcStart         = 21 // the checksum covers the rest of the batch
	lengthStart      = 12 // the length counts the rest of the batch
	batchHeaderBytes = 61

	// Bits of a batch's attributes.
	codecMask         = 0x07
	transactionalMask = 0x30 // the batch is part of a transaction, or ends one
)

// codecs has the names of the compression codecs, by their number in the attributes.
var codecs = []string{"", "gzip", "snappy", "lz4", "zstd"}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errOldFormat is the error for the record formats of Kafka before 0.11.
var errOldFormat = errors.New("only record format 2 is supported: use a client for Kafka 0.11 or later")

// parseBatch checks that b is exactly one batch. The records may still be compressed.
func parseBatch(b []byte) (batch kmsg.RecordBatch, err error) {
	if len(b) > magicOffset && b[magicOffset] < batchMagic {
		return batch, errOldFormat
	}

	switch {
	case batch.ReadFrom(b) != nil || int(batch.Length) != len(b)-lengthStart || batch.Magic != batchMagic:
		err = malformed("the records of a partition are not exactly one batch")
	case uint32(batch.CRC) != crc32.Checksum(b[crcStart:], castagnoli):
		err = malformed("a batch has a wrong checksum")
	case int(batch.Attributes&codecMask) >= len(codecs):
		err = malformed("a batch has the unknown codec %d", batch.Attributes&codecMask)
	case batch.NumRecords < 1:
		err = malformed("a batch has %d records", batch.NumRecords)
	case batch.ProducerID >= 0 && (batch.ProducerEpoch < 0 || batch.FirstSequence < 0):
		err = malformed("a batch has a producer ID, but no epoch or sequence number")
	}
	return batch, err
}

// readRecords passes each record of a batch to visit. records is the decompressed batch.Records,
// and the messages refer to it.
func readRecords(batch *kmsg.RecordBatch, records []byte, visit func(i int32, m *envelope.Message) error) error {
	all := kbin.Reader{Src: records}
	var m envelope.Message
	for i := range batch.NumRecords {
		in := kbin.Reader{Src: all.VarintBytes()}
		in.Int8() // attributes, which are unused
		m = envelope.Message{Timestamp: batch.FirstTimestamp + in.Varlong()}
		in.Varint() // the offset within the batch, which follows from the order
		m.Key = in.VarintBytes()
		m.Value = in.VarintBytes()
		m.HeaderCount = int(in.Varint())
		m.Headers = in.Src

		valid := m.HeaderCount >= 0
		for n := 0; valid && n < m.HeaderCount; n++ {
			valid = in.VarintBytes() != nil // the name may not be null
			in.VarintBytes()
		}
		if !valid || !in.Ok() || len(in.Src) > 0 {
			return malformed("record %d of a batch is invalid", i)
		}

		if err := visit(i, &m); err != nil {
			return err
		}
	}

	if len(all.Src) > 0 {
		return malformed("a batch has more than the %d records that it declares", batch.NumRecords)
	}
	return nil
}

// batchWriter encodes uncompressed batches, one after the other, into one buffer.
type batchWriter struct {
	// grow, if set, returns a copy of the buffer with room for n more bytes.
	grow   func(b []byte, n int) []byte
	buf    []byte
	start  int // position of the current batch in buf
	header kmsg.RecordBatch
}

// begin ends the current batch, if there is one. It starts a new batch, and returns its position.
func (w *batchWriter) begin() int {
	w.finish()
	w.start = len(w.buf)
	w.header = kmsg.RecordBatch{}
	w.reserve(batchHeaderBytes)
	w.buf = append(w.buf, make([]byte, batchHeaderBytes)...)
	return w.start
}

func (w *batchWriter) reserve(n int) {
	if w.grow != nil && cap(w.buf)-len(w.buf) < n {
		w.buf = w.grow(w.buf, n)
	}
}

// add adds a record to the current batch. The offsets of a batch must increase.
func (w *batchWriter) add(offset int64, m *envelope.Message) {
	h := &w.header
	if h.NumRecords == 0 {
		h.FirstOffset = offset
		h.FirstTimestamp = m.Timestamp
		h.MaxTimestamp = m.Timestamp
	}
	h.NumRecords++
	h.LastOffsetDelta = int32(offset - h.FirstOffset)
	h.MaxTimestamp = max(h.MaxTimestamp, m.Timestamp)

	timeDelta := m.Timestamp - h.FirstTimestamp
	size := 1 + kbin.VarlongLen(timeDelta) + kbin.VarintLen(h.LastOffsetDelta) + varintBytesLen(m.Key) +
		varintBytesLen(m.Value) + kbin.VarintLen(int32(m.HeaderCount)) + len(m.Headers)
	w.reserve(binary.MaxVarintLen32 + size)
	b := append(kbin.AppendVarint(w.buf, int32(size)), 0) // no attributes
	b = kbin.AppendVarint(kbin.AppendVarlong(b, timeDelta), h.LastOffsetDelta)
	b = kbin.AppendVarintBytes(kbin.AppendVarintBytes(b, m.Key), m.Value)
	w.buf = append(kbin.AppendVarint(b, int32(m.HeaderCount)), m.Headers...)
}

// varintBytesLen returns how many bytes kbin.AppendVarintBytes appends. Both null and empty take 1.
func varintBytesLen(b []byte) int { return kbin.VarintLen(int32(len(b))) + len(b) }

// emptyBatch returns a batch without records, as Kafka's compaction leaves them. It moves a consumer past
// an offset, so that the consumer can reach the end of a partition whose last records were given up.
func emptyBatch(offset int64) []byte {
	var w batchWriter
	w.begin()
	w.header = kmsg.RecordBatch{FirstOffset: offset, FirstTimestamp: -1, MaxTimestamp: -1}
	return w.finish()
}

// finish ends the current batch, if there is one, and returns all batches.
func (w *batchWriter) finish() []byte {
	batch := w.buf[w.start:]
	if len(batch) == 0 {
		return w.buf
	}

	h := &w.header
	h.Magic = batchMagic
	h.PartitionLeaderEpoch = -1
	h.ProducerID = -1
	h.ProducerEpoch = -1
	h.FirstSequence = -1

	h.AppendTo(batch[:0])
	seal(batch)
	return w.buf
}

// seal sets the length and the checksum of a batch.
func seal(batch []byte) {
	binary.BigEndian.PutUint32(batch[lengthOffset:], uint32(len(batch)-lengthStart))
	binary.BigEndian.PutUint32(batch[crcOffset:], crc32.Checksum(batch[crcStart:], castagnoli))
}
