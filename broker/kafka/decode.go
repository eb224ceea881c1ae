package kafka

import (
	"bytes"
	"encoding/base64"
	"errors"
	"iter"
	"slices"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/kafka/envelope"
	"queen/broker/kafka/schemaregistry"
	"queen/stages/record"
)

// A value with a schema id is binary, so its envelope ends with the field "valueBase64". For the topics
// that an administrator has selected, the envelope also gets the field "value", with the decoded
// value as JSON. The sink never asks the registry, so the field "typed" tells it that a decoded
// value's integers are those of a schema.
//
// The decoded values are added to a request that is already converted, for two reasons. The hash of
// a batch must not depend on them, because its retry may reach a node that cannot decode it. And a
// request that fits without its decoded values must not fail because of them.

// maxBytesWithDecoded limits the records of a request together with their decoded values. The rest
// of an entry is left for encryption, which makes a payload longer.
const maxBytesWithDecoded = command.MaxEntry / 2

var (
	errDecodedNotJSON   = errors.New("a value with a JSON Schema is not valid JSON")
	errNoMemoryToDecode = errors.New("the node had no memory for the decoded value")
)

// decodeResult describes the values of a batch that have a schema id.
type decodeResult struct {
	schemaregistry.Counts
	reason error // why the last undecoded value failed
}

// rewriter adds the decoded values to the batches of one request.
type rewriter struct {
	*produceRequest
	decoder  *schemaregistry.Decoder
	value    []byte // scratch space
	reserved int    // bytes, for value and for the decoder
}

// decodes reports whether the values of a batch are decoded.
func (c *conn) decodes(p *produceRequest, b *batch) bool {
	registry := c.server.opts.Schemas
	return registry != nil && !b.failed() && registry.Selects(b.topic) &&
		p.call.Tenant() == uuid.MustParse(record.DefaultTenant)
}

// awaitSchemas waits for the schemas of some requests. It runs before any value is decoded, because
// memory that is held during the wait could get other clients rejected.
func (c *conn) awaitSchemas(requests []*produceRequest) {
	var ids []uint32
	for _, p := range requests {
		for _, b := range p.batches {
			if !c.decodes(p, b) {
				continue
			}
			for _, stored := range b.storedRecords() {
				if id, _ := valueWithID(stored); id != 0 && (len(ids) == 0 || ids[len(ids)-1] != id) {
					ids = append(ids, id)
				}
			}
		}
	}

	if len(ids) > 0 {
		c.server.opts.Schemas.Await(c.open, ids)
	}
}

// storedRecords yields the transaction id and the envelope of each converted record, as one slice.
func (b *batch) storedRecords() iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		rest := b.records.Data
		for i, size := range b.records.Records {
			if !yield(i, rest[:size.TxID+size.Payload]) {
				return
			}
			rest = rest[size.TxID+size.Payload:]
		}
	}
}

// addDecodedValues rewrites the batches whose values are to be decoded.
func (c *conn) addDecodedValues(p *produceRequest) {
	if c.server.opts.Schemas == nil {
		return
	}

	rw := rewriter{produceRequest: p, decoder: c.server.opts.Schemas.NewDecoder(maxBytesWithDecoded - len(p.data))}
	ends := make([]int, len(p.batches)) // in p.rewritten, which may move while it grows
	for i, b := range p.batches {
		if c.decodes(p, b) {
			rw.rewrite(b)
		}
		ends[i] = len(p.rewritten)
	}

	start := 0
	for i, end := range ends {
		if end > start {
			p.batches[i].records.Data = p.rewritten[start:end]
		}
		start = end
	}
}

// rewrite appends the records of a batch with their decoded values to rw.rewritten. If the memory
// for that is not free, the batch stays as it is.
func (rw *rewriter) rewrite(b *batch) {
	start := len(rw.rewritten)
	sizes := slices.Clone(b.records.Records)
	hasMemory := true

	for i, stored := range b.storedRecords() {
		var text []byte
		if id, encoded := valueWithID(stored); id != 0 {
			err := errNoMemoryToDecode
			if hasMemory {
				text, err = rw.decode(encoded)
			}
			b.decoding.add(err)
		}

		hasMemory = hasMemory && rw.makeRoom(len(stored)+envelope.DecodedOverhead+len(text))
		if !hasMemory {
			continue
		}

		before := len(rw.rewritten)
		rw.rewritten = append(rw.rewritten, stored...)
		if text != nil {
			rw.rewritten = envelope.AppendDecoded(rw.rewritten, text, rw.decoder.IsTyped())
		}
		sizes[i].Payload += uint32(len(rw.rewritten) - before - len(stored))
	}

	if hasMemory {
		b.records.Records = sizes
		return
	}

	rw.rewritten = rw.rewritten[:start]
	b.decoding.Counts = schemaregistry.Counts{Undecoded: b.decoding.Decoded + b.decoding.Undecoded}
	b.decoding.reason = errNoMemoryToDecode
}

func (c *decodeResult) add(err error) {
	if err == nil {
		c.Decoded++
		return
	}
	c.Undecoded++
	c.reason = err
}

// makeRoom reserves what the scratch space has grown by, and n more bytes of rw.rewritten.
func (rw *rewriter) makeRoom(n int) (ok bool) {
	scratch := cap(rw.value) + rw.decoder.Memory()
	if scratch > rw.reserved && rw.call.Reserve(scratch-rw.reserved) != nil {
		return false
	}
	rw.reserved = max(rw.reserved, scratch)
	var err error
	rw.rewritten, err = rw.call.Grow(rw.rewritten, n)
	return err == nil
}

// decode returns the JSON for a value in base64. The log takes only valid JSON, so it checks every
// decoded value.
func (rw *rewriter) decode(encoded []byte) ([]byte, error) {
	rw.value, _ = base64.StdEncoding.AppendDecode(rw.value[:0], encoded) // AppendEnvelope has written it
	text, err := rw.decoder.Decode(rw.value)
	if err != nil {
		return nil, err
	}
	v, isJSON := envelope.ScanJSON(text)
	if !isJSON {
		return nil, errDecodedNotJSON
	}
	return v.Text, nil
}

// valueWithID returns the schema id and the base64 of the value in a record that ends with a result of
// AppendEnvelope. id is 0 if the value has none.
func valueWithID(stored []byte) (id uint32, encoded []byte) {
	rest, endsWithString := bytes.CutSuffix(stored, []byte(`"}`))
	start := bytes.LastIndexByte(rest, '"') + 1
	if !endsWithString || !bytes.HasSuffix(rest[:start], []byte(`,"valueBase64":"`)) {
		return 0, nil
	}
	var head [6]byte
	n, _ := base64.StdEncoding.Decode(head[:], rest[start:min(start+8, len(rest))])
	return schemaregistry.ID(head[:n]), rest[start:]
}

// recordDecoding counts the values of the batches that were stored.
func (c *conn) recordDecoding(batches []*batch) {
	for _, b := range batches {
		if b.failed() || b.decoding.Counts == (schemaregistry.Counts{}) {
			continue
		}
		c.server.opts.Schemas.Record(b.topic, b.decoding.Counts, b.decoding.reason)
		if b.decoding.Undecoded > 0 {
			c.server.warn(&c.log, "undecoded").Str("topic", b.topic).Int64("values", b.decoding.Undecoded).
				Err(b.decoding.reason).Msg("Kafka values were stored without being decoded")
		}
	}
}
