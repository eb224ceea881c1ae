package schemaregistry

import (
	"cmp"
	"encoding/binary"
	"math"
	"strconv"

	"github.com/google/uuid"
)

// avroReader writes the JSON for a value in Avro's binary encoding
// (https://avro.apache.org/docs/1.12.0/specification/#binary-encoding).
type avroReader struct {
	*writer
	rest []byte
}

func (r *avroReader) long() (int64, error) {
	n, size := binary.Varint(r.rest)
	if size <= 0 {
		return 0, errInvalid
	}
	r.rest = r.rest[size:]
	return n, nil
}

// index reads the position of a branch or a symbol.
func (r *avroReader) index(count int) (int64, error) {
	i, err := r.long()
	if i < 0 || i >= int64(count) {
		return 0, errInvalid
	}
	return i, err
}

func (r *avroReader) take(n int64) (b []byte, _ error) {
	if n < 0 || n > int64(len(r.rest)) {
		return nil, errInvalid
	}
	b, r.rest = r.rest[:n], r.rest[n:]
	return b, nil
}

func (r *avroReader) takeWithLength() ([]byte, error) {
	n, err := r.long()
	if err != nil {
		return nil, err
	}
	return r.take(n)
}

func (r *avroReader) value(t *avroType) error {
	if err := r.enter(); err != nil {
		return err
	}
	defer r.leave()

	switch t.kind {
	case "null":
		r.raw("null")
		return nil
	case "boolean", "float", "double":
		return r.fixedWidth(t.kind)
	case "int", "long":
		n, err := r.long()
		r.logicalInteger(t, n)
		return err
	case "string":
		b, err := r.takeWithLength()
		return cmp.Or(err, r.text(b))
	case "bytes":
		b, err := r.takeWithLength()
		return cmp.Or(err, r.logicalBytes(t, b))
	case "fixed":
		b, err := r.take(int64(t.size))
		return cmp.Or(err, r.logicalBytes(t, b))
	case "enum":
		i, err := r.index(len(t.names))
		if err == nil {
			r.raw(t.names[i])
		}
		return err
	case "union":
		i, err := r.index(len(t.types))
		if err != nil {
			return err
		}
		return r.value(t.types[i])
	case "array":
		return r.blocks("[", "]", func() error { return r.value(t.types[0]) })
	case "map":
		return r.blocks("{", "}", func() error { return r.entry(t.types[0]) })
	}
	return r.record(t)
}

func (r *avroReader) fixedWidth(kind string) error {
	switch b := r.rest; {
	case kind == "boolean" && len(b) >= 1 && b[0] <= 1:
		r.out = strconv.AppendBool(r.out, b[0] == 1)
		r.rest = b[1:]
	case kind == "float" && len(b) >= 4:
		r.float(float64(math.Float32frombits(binary.LittleEndian.Uint32(b))), 32)
		r.rest = b[4:]
	case kind == "double" && len(b) >= 8:
		r.float(math.Float64frombits(binary.LittleEndian.Uint64(b)), 64)
		r.rest = b[8:]
	default:
		return errInvalid
	}
	return nil
}

func (r *avroReader) record(t *avroType) error {
	r.raw("{")
	for i, field := range t.types {
		r.next()
		r.raw(t.names[i])
		if err := r.value(field); err != nil {
			return err
		}
	}
	r.raw("}")
	return nil
}

func (r *avroReader) entry(t *avroType) error {
	key, err := r.takeWithLength()
	if err := cmp.Or(err, r.text(key)); err != nil {
		return err
	}
	r.raw(":")
	return r.value(t)
}

// blocks reads the items of an array or a map.
func (r *avroReader) blocks(open, end string, item func() error) error {
	r.raw(open)
	for {
		count, err := r.long()
		if count < 0 { // the size of the block follows
			count = -count
			_, err = r.long()
		}
		if err != nil || count < 0 {
			return errInvalid
		}
		if count == 0 {
			r.raw(end)
			return nil
		}

		for range count {
			r.next()
			if err := item(); err != nil {
				return err
			}
		}
	}
}

func (r *avroReader) logicalInteger(t *avroType, n int64) {
	const secondsPerDay = 24 * 60 * 60
	inUnits := func(perSecond int64, layout string) { r.time(n/perSecond, n%perSecond*(1e9/perSecond), layout) }
	sinceMidnight := func(perSecond int64) {
		if n < 0 || n/perSecond >= secondsPerDay {
			r.raw("null")
			return
		}
		inUnits(perSecond, timeOfDay)
	}

	switch t.logical {
	case "date":
		r.time(min(max(n, math.MinInt32), math.MaxInt32)*secondsPerDay, 0, dateOnly)
	case "time-millis":
		sinceMidnight(1e3)
	case "time-micros":
		sinceMidnight(1e6)
	case "timestamp-millis":
		inUnits(1e3, withOffset)
	case "timestamp-micros":
		inUnits(1e6, withOffset)
	case "timestamp-nanos":
		inUnits(1e9, withOffset)
	case "local-timestamp-millis":
		inUnits(1e3, localTime)
	case "local-timestamp-micros":
		inUnits(1e6, localTime)
	case "local-timestamp-nanos":
		inUnits(1e9, localTime)
	default:
		r.integer(n)
	}
}

func (r *avroReader) logicalBytes(t *avroType, b []byte) error {
	switch {
	case t.logical == "decimal":
		return r.decimal(b, t.scale, false)
	case t.logical == "uuid" && t.kind == "fixed" && len(b) == len(uuid.UUID{}):
		return r.text([]byte(uuid.UUID(b).String()))
	}
	return r.bytes(b)
}
