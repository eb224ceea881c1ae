package kafka

import (
	"bytes"
	"encoding/base64"
	"errors"
	"iter"
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/envelope"
	"queen/broker/kafka/schemaregistry"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// A value with a schema id is binary, so its envelope ends with the field "valueBase64". For the topics
// that an administrator has selected, the envelope also gets the field "value", with the decoded
// value as JSON. The sink never asks the registry, so the field "typed" tells it that a decoded
// value's integers are those of a schema.
//
// An object with NaN, Infinity or a byte-order mark is text, so its envelope ends with the field
// "text". In every topic, it gets a repaired copy as its decoded value (envelope.Repair).
//
// The decoded values are added to a request that is already converted, for two reasons. The hash of
// a batch must not depend on them, because its retry may reach a node that cannot decode it. And a
// request that fits without its decoded values must not be too large because of them.

// maxBytesWithDecoded limits the records of a request together with their decoded values. The rest
// of an entry is left for encryption, which makes a payload longer.
const maxBytesWithDecoded = command.MaxEntry / 2

// repairCopies is the memory of a repair, in multiples of the value's size: the unquoted value, the
// result of up to 4/3 of that size, and a copy with which the depth of the result may be checked.
const repairCopies = 4

var (
	errDecodedNotJSON   = errors.New("a value with a JSON Schema is not valid JSON")
	errNoMemoryToDecode = errors.New("the node had no memory for the decoded value")
	errRequestTooLarge  = errors.New("the request would be too large with its decoded values: send smaller requests")
)

// decodeResult describes the values of a batch that need a decoded value.
type decodeResult struct {
	schemaregistry.Counts       // of the values with a schema id
	reason                error // why the last undecoded value failed
	unrepaired            error // why a value was not repaired
}

// rewriter adds the decoded values to the batches of one request.
type rewriter struct {
	*produceRequest
	decoder  *schemaregistry.Decoder // nil without a registry
	budget   int                     // the bytes that further decoded values may have
	value    []byte                  // scratch space
	reserved int                     // bytes, for value and for the decoder
}

// decodes reports whether the values of a batch are decoded.
func (c *conn) decodes(p *produceRequest, b *batch) bool {
	registry := c.server.opts.Schemas
	return registry != nil && !b.failed() && registry.Selects(b.topic) &&
		p.call.Tenant() == record.DefaultTenant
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

// addDecodedValues rewrites the batches whose values are to be decoded or repaired.
func (c *conn) addDecodedValues(p *produceRequest) {
	if c.server.opts.Schemas == nil && !slices.ContainsFunc(p.batches, (*batch).repairs) {
		return
	}

	rw := rewriter{produceRequest: p, budget: maxBytesWithDecoded - len(p.data)}
	if c.server.opts.Schemas != nil {
		rw.decoder = c.server.opts.Schemas.NewDecoder(rw.budget)
	}

	ends := make([]int, len(p.batches)) // in p.rewritten, which may move while it grows
	for i, b := range p.batches {
		var err error
		if decodes := c.decodes(p, b); decodes || b.repairs() {
			err = rw.rewrite(b, decodes)
		}

		// A value that is stored without its repair never gets columns. So the producer is told to retry,
		// as it is when the conversion lacks memory. With acks=0, that would lose the records.
		if err != nil && b.repairs() && p.acks != 0 {
			b.failure = c.translate(p.call, err, retryLater)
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

// repairs reports whether the batch may have values that get a decoded value from envelope.Repair.
func (b *batch) repairs() bool { return b.mayRepair && !b.failed() }

// rewrite appends the records of a batch with their decoded values to rw.rewritten. decodes says
// whether that includes the values with a schema id. If the memory is not free, the batch stays as it
// is, and rewrite returns the error.
func (rw *rewriter) rewrite(b *batch, decodes bool) (noMemory error) {
	start := len(rw.rewritten)
	sizes := slices.Clone(b.records.Records)

	for i, stored := range b.storedRecords() {
		var text []byte
		isTyped := false
		switch id, encoded := valueWithID(stored); {
		case id != 0 && decodes:
			err := errNoMemoryToDecode
			if noMemory == nil {
				text, err = rw.decode(encoded)
			}
			isTyped = err == nil && rw.decoder.IsTyped()
			b.decoding.add(err)
		case b.mayRepair && noMemory == nil:
			text, noMemory = rw.repair(b, stored)
		}

		if noMemory == nil {
			noMemory = rw.grow(len(stored) + envelope.DecodedOverhead + len(text))
		}
		if noMemory != nil {
			continue
		}

		before := len(rw.rewritten)
		rw.rewritten = append(rw.rewritten, stored...)
		if text != nil {
			rw.rewritten = envelope.AppendDecoded(rw.rewritten, text, isTyped)
			rw.budget -= len(text)
		}
		sizes[i].Payload += uint32(len(rw.rewritten) - before - len(stored))
	}

	if noMemory == nil {
		b.records.Records = sizes
		return nil
	}

	rw.rewritten = rw.rewritten[:start]
	b.decoding.Counts = schemaregistry.Counts{Undecoded: b.decoding.Decoded + b.decoding.Undecoded}
	b.decoding.reason = errNoMemoryToDecode
	if b.mayRepair {
		b.decoding.unrepaired = errNoMemoryToDecode
	}
	return noMemory
}

func (c *decodeResult) add(err error) {
	if err == nil {
		c.Decoded++
		return
	}
	c.Undecoded++
	c.reason = err
}

// reserveScratch reserves what the scratch space has grown by, with n bytes that one value needs for
// a moment.
func (rw *rewriter) reserveScratch(n int) error {
	scratch := n + cap(rw.value)
	if rw.decoder != nil {
		scratch += rw.decoder.Memory()
	}
	if scratch <= rw.reserved {
		return nil
	}
	if err := rw.call.Reserve(scratch - rw.reserved); err != nil {
		return err
	}
	rw.reserved = scratch
	return nil
}

// grow reserves the scratch space, and n more bytes of rw.rewritten.
func (rw *rewriter) grow(n int) (err error) {
	if err := rw.reserveScratch(0); err != nil {
		return err
	}
	rw.rewritten, err = rw.call.Grow(rw.rewritten, n)
	return err
}

// repair returns the decoded value for a record whose value is nearly JSON, and nil for any other
// record. It fails only if the memory is not free.
func (rw *rewriter) repair(b *batch, stored []byte) ([]byte, error) {
	quoted := textValue(stored)
	if quoted.Absent() {
		return nil, nil
	}
	if err := rw.reserveScratch(repairCopies * len(quoted.Text)); err != nil {
		return nil, err
	}

	value, _ := quoted.Unquote() // AppendEnvelope has written it
	text := envelope.Repair(value)
	if text != nil && len(text) > rw.budget {
		b.decoding.unrepaired = errRequestTooLarge
		return nil, nil
	}
	return text, nil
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
	if !isJSON && envelope.MayRepair(text) { // the serializers for JSON Schema write NaN too
		if rw.reserveScratch(repairCopies*len(text)) != nil {
			return nil, errNoMemoryToDecode
		}
		v.Text = envelope.Repair(text)
	}
	switch {
	case v.Text == nil:
		return nil, errDecodedNotJSON
	case len(v.Text) > rw.budget:
		return nil, errRequestTooLarge
	}
	return v.Text, nil
}

// textValue returns the field "text" of a record that ends with a result of AppendEnvelope, if that is
// the last field. Otherwise the result is absent.
func textValue(stored []byte) jsontext.Value {
	const field = `,"text":`
	if !bytes.HasSuffix(stored, []byte(`"}`)) {
		return jsontext.Value{}
	}
	_, rest, _ := bytes.Cut(stored[:len(stored)-1], []byte(field)) // in a string, the quotes are escaped
	v, _ := jsontext.Scan(rest)                                    // fails if another field follows
	return v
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
		if !b.failed() && b.decoding.unrepaired != nil {
			c.server.warn(&c.log, "unrepaired").Str("topic", b.topic).Err(b.decoding.unrepaired).
				Msg("Kafka values with NaN, Infinity or a byte-order mark were stored without being decoded")
		}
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
