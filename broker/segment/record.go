package segment

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"

	"queen/broker/wire"
	"queen/stages/record"
)

// Message is one record of a block. A block is the encoded records of one append
// (docs/internals/formats.md section 3). The slices of a decoded Message alias the block.
type Message struct {
	ID       [16]byte
	TxID     []byte // empty if the producer sent no transaction ID
	Trace    []byte // nil or 16 bytes
	Producer []byte // empty if the record names no producer
	Payload  []byte // as the producer sent it; may be empty
}

const (
	hasTrace    = 1 << 0
	hasProducer = 1 << 1
)

// AppendMessage appends the encoded form of m to dst. It panics if the trace is neither empty nor
// 16 bytes long.
func AppendMessage(dst []byte, m Message) []byte {
	var flags byte
	if len(m.Trace) > 0 {
		if len(m.Trace) != 16 {
			panic(fmt.Sprintf("segment: invalid trace ID length %d", len(m.Trace)))
		}
		flags |= hasTrace
	}
	if len(m.Producer) > 0 {
		flags |= hasProducer
	}

	dst = append(dst, flags)
	dst = append(dst, m.ID[:]...)
	dst = wire.AppendBytes(dst, m.TxID)
	dst = append(dst, m.Trace...)
	if flags&hasProducer != 0 {
		dst = wire.AppendBytes(dst, m.Producer)
	}
	return wire.AppendBytes(dst, m.Payload)
}

// MessagesOf yields the records of a Body that Store.Bodies has passed to its callback, including
// the fields that a record.Record does not have. A Message is valid until the next one is yielded.
func MessagesOf(b record.Body) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		err := b.(*frameBody).forEach(func(_ int64, m *Message) bool { return yield(*m, nil) })
		if err != nil {
			yield(Message{}, err)
		}
	}
}

var (
	errTruncatedRecord = errors.New("truncated record")
	errUnknownFlags    = errors.New("record has unknown flags")
	errNotCanonical    = errors.New("record is not canonically encoded")
)

// NextMessage decodes the first record of a block and returns the rest of the block. Decoding is
// strict: a record is accepted only if encoding it again gives the same bytes.
func NextMessage(b []byte) (m Message, rest []byte, err error) {
	if len(b) < 17 {
		return m, nil, errTruncatedRecord
	}
	flags := b[0]
	if flags&^(hasTrace|hasProducer) != 0 {
		return m, nil, errUnknownFlags
	}

	copy(m.ID[:], b[1:17])
	if m.TxID, b, err = readString(b[17:]); err != nil {
		return m, nil, err
	}
	if flags&hasTrace != 0 {
		if len(b) < 16 {
			return m, nil, errTruncatedRecord
		}
		m.Trace = b[:16:16]
		b = b[16:]
	}
	if flags&hasProducer != 0 {
		if m.Producer, b, err = readString(b); err != nil {
			return m, nil, err
		}
		if len(m.Producer) == 0 {
			return m, nil, errNotCanonical
		}
	}

	m.Payload, b, err = readString(b)
	return m, b, err
}

func readString(b []byte) (s, rest []byte, err error) {
	if len(b) > 0 && b[0] < 0x80 { // the common case: shorter than 128 bytes
		n := int(b[0]) + 1
		if len(b) < n {
			return nil, nil, errTruncatedRecord
		}
		return b[1:n:n], b[n:], nil
	}

	v, n := binary.Uvarint(b)
	switch {
	case n == 0 || (n > 0 && v > math.MaxInt32):
		return nil, nil, errTruncatedRecord
	case n < 0 || b[n-1] == 0:
		return nil, nil, errNotCanonical
	case uint64(len(b)-n) < v:
		return nil, nil, errTruncatedRecord
	}
	end := n + int(v)
	return b[n:end:end], b[end:], nil
}

// TxText returns the transaction ID of m as text: the ID that the producer sent, or else the
// message ID in the text form of a UUID. The UUID text is written to scratch, which grows to 36
// bytes if necessary.
func TxText(m Message, scratch []byte) []byte {
	if len(m.TxID) > 0 {
		return m.TxID
	}
	s := append(scratch[:0], zeroUUID...)
	for i, c := range m.ID {
		at := s[uuidTextOffsets[i]:][:2]
		at[0] = hexDigits[c>>4]
		at[1] = hexDigits[c&15]
	}
	return s
}

// Weight returns record.Weight for a record whose TxID has txID bytes, which may be 0.
func Weight(txID, partition, payload int) int {
	return record.Weight(cmp.Or(txID, len(zeroUUID)), partition, payload)
}

const zeroUUID = "00000000-0000-0000-0000-000000000000"

const hexDigits = "0123456789abcdef"

// uuidTextOffsets is the position of each byte of an ID in its text form.
var uuidTextOffsets = [16]uint8{0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34}

// frameBody implements record.Body. A reader reuses one frameBody for all appends of a call.
type frameBody struct {
	header        record.Header
	block         []byte
	minOffset     int64 // see record.Listing
	path          string
	countVerified bool // all records were read, and their number matches the header
	reader        BlockReader
	message       Message
	scratch       [36]byte
	records       iter.Seq2[record.Record, error] // b.iterate, bound once to avoid an allocation per append
}

var _ record.Body = (*frameBody)(nil)

func (b *frameBody) init() { b.records = b.iterate }

func (b *frameBody) Header() record.Header { return b.header }

func (b *frameBody) Records() iter.Seq2[record.Record, error] { return b.records }

func (b *frameBody) iterate(yield func(record.Record, error) bool) {
	err := b.forEach(func(offset int64, m *Message) bool {
		return yield(record.Record{Offset: offset, TxID: TxText(*m, b.scratch[:]), Payload: m.Payload}, nil)
	})
	if err != nil {
		yield(record.Record{}, err)
	}
}

// forEach calls visit for each record from minOffset on, until visit returns false.
func (b *frameBody) forEach(visit func(offset int64, m *Message) bool) error {
	h := &b.header
	offset := min(max(h.Base, b.minOffset), h.Base+int64(h.Count))
	err := b.reader.Reset(b.block, h.Flags, int(h.Count), int(offset-h.Base))
	for ; err == nil; offset++ {
		if err = b.reader.Next(&b.message); err != nil {
			break
		}
		if !visit(offset, &b.message) {
			return nil
		}
	}

	b.countVerified = errors.Is(err, io.EOF)
	if b.countVerified {
		return nil
	}
	return fmt.Errorf("%s at byte %d: record %d: %w: %w", b.path, h.Ref.Off, offset, err, record.ErrCorrupt)
}

// verifyCount checks the number of records against the header. It decompresses nothing, because
// each piece of a compressed block declares its number of records.
func (b *frameBody) verifyCount() error {
	count := int(b.header.Count)
	err := b.reader.Reset(b.block, b.header.Flags, count, count)
	if err == nil {
		err = b.reader.Next(&b.message)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// load verifies that frame, the stored form of an append, matches the append in the listing. It
// then points b at the frame's records.
func (b *frameBody) load(frame []byte, list *record.Listing, a record.Append) error {
	h, block, err := decodeFrame(frame)
	if err != nil {
		return err
	}
	if want := list.Partitions[a.Partition].ID; h.queue != list.Queue || h.partition != want {
		return fmt.Errorf("frame does not match the listing: queue %d, partition %d, expected %d, %d",
			h.queue, h.partition, list.Queue, want)
	}
	if h.fingerprint != a.Checksum {
		return fmt.Errorf("frame does not match the listing: partition %d, timestamp %d, offset %d, %d records",
			h.partition, h.ts, h.base, h.count)
	}

	b.block = block
	b.minOffset = list.MinOffset
	b.header = record.Header{
		TS:        h.ts,
		Partition: h.partition,
		Base:      h.base,
		Count:     h.count,
		Weight:    h.weight,
		Flags:     h.flags,
		Ref:       record.Ref{Gen: list.Gen, Seg: a.Seg, Off: a.Off, Len: a.Len},
	}
	return nil
}
