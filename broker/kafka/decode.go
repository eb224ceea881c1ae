package kafka

import (
	"bytes"
	"encoding/base64"
	"errors"
	"iter"
	"slices"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/kafka/schemaregistry"
	"queen/stages/record"
)

// A value with a schema id is binary, so its envelope ends with the field "valueBase64". For the topics
// that an administrator has selected, the envelope also gets the field "value", with a copy as JSON.
// The sink never asks the registry, so the field "typed" tells it that a copy's integers are those
// of a schema.
//
// The copies are added to a request that is already converted, for two reasons. The hash of a batch must not
// depend on them, because its retry may reach a node that cannot decode it. And a request that fits without
// its copies must not fail because of them.

// maxBytesWithCopies limits the records of a request together with their copies. The rest of an entry is left
// for encryption, which makes a payload longer.
const maxBytesWithCopies = command.MaxEntry / 2

var (
	errCopyNotJSON  = errors.New("a value with a JSON Schema is not valid JSON")
	errCopyNoMemory = errors.New("the node had no memory for the copy")
)

// copies describes the values of a batch that have a schema id.
type copies struct {
	schemaregistry.Counts
	reason error // why the last undecoded value has no copy
}

// copier adds the copies to the batches of one request.
type copier struct {
	*produceRequest
	decoder  *schemaregistry.Decoder
	value    []byte // scratch space
	reserved int    // bytes, for value and for the decoder
}

// decodes reports whether the values of a batch get copies.
func (c *conn) decodes(p *produceRequest, b *batch) bool {
	registry := c.server.opts.Schemas
	return registry != nil && !b.failed() && registry.Selects(b.topic) &&
		p.call.Tenant() == uuid.MustParse(record.DefaultTenant)
}

// awaitSchemas waits for the schemas of some requests. It runs before any copy is made, because memory that
// is held during the wait could get other clients rejected.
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

// addCopies rewrites the batches whose values are to be decoded.
func (c *conn) addCopies(p *produceRequest) {
	if c.server.opts.Schemas == nil {
		return
	}
	cp := copier{produceRequest: p, decoder: c.server.opts.Schemas.NewDecoder(maxBytesWithCopies - len(p.data))}
	ends := make([]int, len(p.batches)) // in p.copied, which may move while it grows
	for i, b := range p.batches {
		if c.decodes(p, b) {
			cp.rewrite(b)
		}
		ends[i] = len(p.copied)
	}
	start := 0
	for i, end := range ends {
		if end > start {
			p.batches[i].records.Data = p.copied[start:end]
		}
		start = end
	}
}

// rewrite appends the records of a batch with their copies to cp.copied. If the memory for that is not free, the
// batch stays as it is.
func (cp *copier) rewrite(b *batch) {
	start := len(cp.copied)
	sizes := slices.Clone(b.records.Records)
	hasMemory := true
	for i, stored := range b.storedRecords() {
		var text []byte
		if id, encoded := valueWithID(stored); id != 0 {
			err := errCopyNoMemory
			if hasMemory {
				text, err = cp.decode(encoded)
			}
			b.copies.add(err)
		}
		hasMemory = hasMemory && cp.makeRoom(len(stored)+len(typedField)+len(valueField)+len(text))
		if !hasMemory {
			continue
		}
		before := len(cp.copied)
		cp.copied = append(cp.copied, stored...)
		if text != nil {
			cp.copied = cp.copied[:len(cp.copied)-1]
			if cp.decoder.IsTyped() {
				cp.copied = append(cp.copied, typedField...)
			}
			cp.copied = append(appendJSONValue(cp.copied, text), '}')
		}
		sizes[i].Payload += uint32(len(cp.copied) - before - len(stored))
	}
	if hasMemory {
		b.records.Records = sizes
		return
	}
	cp.copied = cp.copied[:start]
	b.copies.Counts = schemaregistry.Counts{Undecoded: b.copies.Decoded + b.copies.Undecoded}
	b.copies.reason = errCopyNoMemory
}

func (c *copies) add(err error) {
	if err == nil {
		c.Decoded++
		return
	}
	c.Undecoded++
	c.reason = err
}

// makeRoom reserves what the scratch space has grown by, and n more bytes of cp.copied.
func (cp *copier) makeRoom(n int) (ok bool) {
	scratch := cap(cp.value) + cp.decoder.Memory()
	if scratch > cp.reserved && cp.call.Reserve(scratch-cp.reserved) != nil {
		return false
	}
	cp.reserved = max(cp.reserved, scratch)
	var err error
	cp.copied, err = cp.call.Grow(cp.copied, n)
	return err == nil
}

// decode returns the JSON for a value in base64. The log takes only valid JSON, so it checks every copy.
func (cp *copier) decode(encoded []byte) ([]byte, error) {
	cp.value, _ = base64.StdEncoding.AppendDecode(cp.value[:0], encoded) // appendEnvelope has written it
	text, err := cp.decoder.Decode(cp.value)
	if err != nil {
		return nil, err
	}
	v, isJSON := scanJSON(text)
	if !isJSON {
		return nil, errCopyNotJSON
	}
	return v.Text, nil
}

// valueWithID returns the schema id and the base64 of the value in a record that ends with a result of
// appendEnvelope. id is 0 if the value has none.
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

// recordCopies counts the values of the batches that were stored.
func (c *conn) recordCopies(batches []*batch) {
	for _, b := range batches {
		if b.failed() || b.copies.Counts == (schemaregistry.Counts{}) {
			continue
		}
		c.server.opts.Schemas.Record(b.topic, b.copies.Counts, b.copies.reason)
		if b.copies.Undecoded > 0 {
			c.server.warn(&c.log, "undecoded").Str("topic", b.topic).Int64("values", b.copies.Undecoded).
				Err(b.copies.reason).Msg("Kafka values were stored without a JSON copy")
		}
	}
}
