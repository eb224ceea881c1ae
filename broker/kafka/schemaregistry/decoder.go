package schemaregistry

import (
	"encoding/binary"
	"fmt"
)

// headerBytes is the length of what precedes the encoded value: a zero byte, and the id of its schema.
const headerBytes = 1 + 4

// The JSON of a value may have baseDecodedBytes, plus decodedFactor times the size of the value,
// and at most maxDecodedBytes. Names and zero values take no bytes in the value, so a decoded value
// is often ten times as large.
const (
	baseDecodedBytes = 64 << 10
	decodedFactor    = 64
	maxDecodedBytes  = 8 << 20
)

// ID returns the schema id with which a value begins, or 0 if it has none. No registry gives out the id 0, and
// a small number of 64 bits, such as a count of Kafka Streams, begins with it.
func ID(value []byte) uint32 {
	if len(value) < headerBytes || value[0] != 0 {
		return 0
	}
	return binary.BigEndian.Uint32(value[1:])
}

// Decoder decodes the values of one request. It is not safe for concurrent use.
type Decoder struct {
	registry *Registry
	budget   int
	writer   writer

	// The result of the last lookup, which is nearly always that of the next value too.
	id     uint32
	schema *schema
	err    error
}

// NewDecoder returns a Decoder that writes at most budget bytes in all. The bytes of a value that fails
// count too, so the budget bounds the work.
func (r *Registry) NewDecoder(budget int) *Decoder { return &Decoder{registry: r, budget: budget} }

// Decode returns the JSON for a value that has an ID. The result is valid until the next call, and is not
// checked if the schema is a JSON Schema. Decode never waits, so call Registry.Await first. An error has no
// bytes of the value, except for its id.
func (d *Decoder) Decode(value []byte) ([]byte, error) {
	id := ID(value)
	if id != d.id {
		d.id = id
		d.schema, d.err = d.registry.cached(id)
	}

	err := d.err
	if err == nil {
		d.writer.reset(min(d.budget, maxDecodedBytes, baseDecodedBytes+decodedFactor*len(value)))
		err = d.writer.run(d.schema, value[headerBytes:])
		d.budget -= d.writer.cost()
	}
	if err != nil {
		return nil, fmt.Errorf("schema %d: %w", id, err)
	}
	return d.writer.out, nil
}

// IsTyped reports whether the value that Decode has just returned is from Avro or Protobuf. Only
// its integers then lack both a fraction and an exponent.
func (d *Decoder) IsTyped() bool { return !d.schema.isJSON }

// Memory returns the size of the Decoder's buffers in bytes.
func (d *Decoder) Memory() int { return cap(d.writer.out) + cap(d.writer.fields)*wireFieldBytes }

func copyJSON(w *writer, body []byte) error {
	if !w.hasRoom(len(body)) {
		return errTooLarge
	}
	w.out = append(w.out, body...)
	return nil
}
