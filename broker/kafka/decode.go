package kafka

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"slices"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/schemaregistry"
	"queen/broker/service"
	"queen/stages/record"
)

// A value with a schema id is binary, so its envelope ends with the member "valueBase64". For the topics
// that an administrator has selected, the envelope also gets the member "value", with a copy as JSON.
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

// addCopies rewrites the batches whose values are to be decoded. It waits for schemas until waiting ends.
func (c *conn) addCopies(waiting context.Context, p *produceRequest) {
	registry := c.server.opts.Schemas
	if registry == nil || p.call.Tenant() != uuid.MustParse(record.DefaultTenant) {
		return
	}
	cp := copier{produceRequest: p, decoder: registry.NewDecoder(maxBytesWithCopies - len(p.data))}
	ends := make([]int, len(p.batches)) // in p.copied, which may move while it grows
	for i, b := range p.batches {
		if !b.failed() && registry.Selects(b.topic) {
			cp.rewrite(waiting, b)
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
func (cp *copier) rewrite(waiting context.Context, b *batch) {
	start := len(cp.copied)
	sizes := slices.Clone(b.records.Records)
	rest := b.records.Data
	hasMemory := true
	for i, size := range sizes {
		var stored []byte // the transaction id and the envelope
		stored, rest = rest[:size.TxID+size.Payload], rest[size.TxID+size.Payload:]
		var text []byte
		if encoded := valueWithID(stored[size.TxID:]); encoded != nil {
			err := errCopyNoMemory
			if hasMemory {
				text, err = cp.decode(waiting, encoded)
			}
			b.copies.add(err)
		}
		hasMemory = hasMemory && cp.makeRoom(len(stored)+len(valueMember)+len(text))
		if !hasMemory {
			continue
		}
		before := len(cp.copied)
		cp.copied = append(cp.copied, stored...)
		if text != nil {
			cp.copied = append(appendJSONValue(cp.copied[:len(cp.copied)-1], text), '}')
		}
		sizes[i] = service.RecordSize{TxID: size.TxID, Payload: uint32(len(cp.copied)-before) - size.TxID}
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
func (cp *copier) decode(waiting context.Context, encoded []byte) ([]byte, error) {
	cp.value, _ = base64.StdEncoding.AppendDecode(cp.value[:0], encoded) // appendEnvelope has written it
	text, err := cp.decoder.Decode(waiting, cp.value)
	if err != nil {
		return nil, err
	}
	v, isJSON := scanJSON(text)
	if !isJSON {
		return nil, errCopyNotJSON
	}
	return v.Text, nil
}

// valueWithID returns the base64 in a result of appendEnvelope, or nil unless the value has a schema id.
func valueWithID(envelope []byte) []byte {
	rest, endsWithString := bytes.CutSuffix(envelope, []byte(`"}`))
	start := bytes.LastIndexByte(rest, '"') + 1
	if !endsWithString || !bytes.HasSuffix(rest[:start], []byte(`,"valueBase64":"`)) {
		return nil
	}
	var head [6]byte
	n, _ := base64.StdEncoding.Decode(head[:], rest[start:min(start+8, len(rest))])
	if !schemaregistry.HasID(head[:n]) {
		return nil
	}
	return rest[start:]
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
