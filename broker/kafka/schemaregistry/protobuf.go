package schemaregistry

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"queen/internal/base/jsontext"
)

// wireField is one occurrence of a field in an encoded message.
type wireField struct {
	index  int32 // of the field in its message
	order  int32 // of the occurrence in its message
	packed bool
	bits   uint64 // of a number
	bytes  []byte // of a string, a message, or packed numbers
}

const (
	wireFieldBytes = 48
	// maxWireFields limits the occurrences in a message and in those that enclose it.
	maxWireFields = 200_000
	// stepCost is the cost of an occurrence, or of a field that is not set.
	stepCost = 4
)

// protoReader writes the JSON for a message in the encoding of Protocol Buffers
// (https://protobuf.dev/programming-guides/encoding/).
//
// The library's dynamic messages take a hundred bytes for each byte of an empty message, and cannot stop at
// a limit. So protoReader only lists the occurrences of a message's fields, and sorts them by field.
type protoReader struct{ *writer }

// message writes a message. If a message occurs several times, its parts are merged.
func (r protoReader) message(m *protoMessage, parts []wireField) error {
	return r.withFields(m, parts, func(found fieldSet) error {
		if isKnown, err := r.wellKnown(m, found); isKnown {
			return err
		}

		r.raw("{")
		for _, field := range m.fields {
			occurrences := found.of(field)
			if field.oneof != noOneof && len(occurrences) == 0 {
				r.steps += stepCost
				continue
			}

			r.next()
			r.out = append(jsontext.AppendQuoted(r.out, field.name), ':')
			if err := r.field(field, occurrences); err != nil {
				return err
			}
		}
		r.raw("}")
		return nil
	})
}

// fieldSet has the occurrences of a message's fields, sorted by field.
type fieldSet []wireField

func (s fieldSet) of(field *protoField) []wireField {
	byIndex := func(f wireField, index int32) int { return int(f.index - index) }
	start, _ := slices.BinarySearchFunc(s, field.index, byIndex)
	count, _ := slices.BinarySearchFunc(s[start:], field.index+1, byIndex)
	return s[start : start+count]
}

// last returns the occurrence of a field that counts, or the zero value.
func (s fieldSet) last(field *protoField) wireField { return lastOf(s.of(field)) }

func lastOf(occurrences []wireField) wireField {
	if len(occurrences) == 0 {
		return wireField{}
	}
	return occurrences[len(occurrences)-1]
}

// withFields calls use with the fields of a message. Fields that the schema lacks are left out.
func (r protoReader) withFields(m *protoMessage, parts []wireField, use func(fieldSet) error) error {
	if err := r.enter(); err != nil {
		return err
	}

	start := len(r.fields)
	for _, part := range parts {
		if err := r.split(m, part.bytes); err != nil {
			return err
		}
	}

	found := r.fields[start:]
	if m.oneofs > 0 {
		r.steps += m.oneofs
		found = dropReplaced(m, found)
	}
	slices.SortFunc(found, func(a, b wireField) int { return int(cmp.Or(a.index-b.index, a.order-b.order)) })

	err := use(found)
	r.fields = r.fields[:start]
	r.leave()
	return err
}

// dropReplaced removes the occurrences of a oneof that precede an occurrence of another of its fields.
func dropReplaced(m *protoMessage, found []wireField) []wireField {
	type choice struct{ index, since int32 }
	choices := make([]choice, m.oneofs)
	for _, f := range found {
		if oneof := m.fields[f.index].oneof; oneof != noOneof {
			if c := &choices[oneof]; c.index != f.index {
				*c = choice{index: f.index, since: f.order}
			}
		}
	}
	return slices.DeleteFunc(found, func(f wireField) bool {
		oneof := m.fields[f.index].oneof
		return oneof != noOneof && f.order < choices[oneof].since
	})
}

// split appends the occurrences in an encoded message to r.fields.
func (r protoReader) split(m *protoMessage, b []byte) error {
	for len(b) > 0 {
		r.steps += stepCost
		if !r.hasRoom(0) || len(r.fields) == maxWireFields {
			return errTooLarge
		}

		number, wireType, size := protowire.ConsumeTag(b)
		if size < 0 {
			return errInvalid
		}
		b = b[size:]

		f, size := consume(number, wireType, b)
		if size < 0 {
			return errInvalid
		}
		b = b[size:]
		if wireType == protowire.StartGroupType { // its end is found by reading it
			r.steps += size
		}

		field := m.byNumber[number]
		if field == nil {
			continue
		}

		expected := wireTypeOf(field.kind)
		f.packed = wireType != expected
		if f.packed && (wireType != protowire.BytesType || !field.repeated || field.message != nil) {
			return errInvalid
		}

		f.index = field.index
		f.order = int32(len(r.fields))
		r.fields = append(r.fields, f)
	}
	return nil
}

// consume reads one value. size is negative if the value is invalid.
func consume(number protowire.Number, t protowire.Type, b []byte) (f wireField, size int) {
	switch t {
	case protowire.VarintType:
		f.bits, size = protowire.ConsumeVarint(b)
	case protowire.Fixed32Type:
		bits, size := protowire.ConsumeFixed32(b)
		return wireField{bits: uint64(bits)}, size
	case protowire.Fixed64Type:
		f.bits, size = protowire.ConsumeFixed64(b)
	case protowire.BytesType:
		f.bytes, size = protowire.ConsumeBytes(b)
	case protowire.StartGroupType:
		f.bytes, size = protowire.ConsumeGroup(number, b)
	default:
		size = -1
	}
	return f, size
}

func wireTypeOf(kind protoreflect.Kind) protowire.Type {
	switch kind {
	case protoreflect.FloatKind, protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return protowire.Fixed32Type
	case protoreflect.DoubleKind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return protowire.Fixed64Type
	case protoreflect.StringKind, protoreflect.BytesKind, protoreflect.MessageKind:
		return protowire.BytesType
	case protoreflect.GroupKind:
		return protowire.StartGroupType
	}
	return protowire.VarintType
}

// field writes the value of a field. A field that is not set is null if the schema can tell that from its
// zero value.
func (r protoReader) field(field *protoField, occurrences []wireField) error {
	switch {
	case !r.hasRoom(1):
		return errTooLarge
	case field.repeated && field.message != nil && field.message.isMapEntry:
		return r.entries(field, occurrences)
	case field.repeated:
		return r.list(field, occurrences)
	case len(occurrences) == 0 && field.byDefault != nil:
		return r.value(field, field.byDefault)
	case len(occurrences) == 0 && field.hasPresence:
		r.raw("null")
		return nil
	}
	return r.value(field, occurrences)
}

func (r protoReader) list(field *protoField, occurrences []wireField) error {
	r.raw("[")
	for i, f := range occurrences {
		if !f.packed {
			r.next()
			if err := r.value(field, occurrences[i:i+1]); err != nil {
				return err
			}
			continue
		}

		for rest := f.bytes; len(rest) > 0; {
			element, size := consume(field.number, wireTypeOf(field.kind), rest)
			if size < 0 {
				return errInvalid
			}
			rest = rest[size:]
			r.next()
			if err := r.scalar(field, element); err != nil {
				return err
			}
		}
	}
	r.raw("]")
	return nil
}

// entries writes a map as an object. Of two entries with one key, the last counts. Readers of JSON take the
// first, so the entries are written backwards, and a key is written only once.
func (r protoReader) entries(field *protoField, occurrences []wireField) error {
	key, value := field.message.byNumber[1], field.message.byNumber[2]
	written := map[string]bool{}

	r.raw("{")
	for i := len(occurrences) - 1; i >= 0; i-- {
		err := r.withFields(field.message, occurrences[i:i+1], func(entry fieldSet) error {
			before := len(r.out)
			r.next()
			start := len(r.out)
			if err := r.scalar(key, entry.last(key)); err != nil {
				return err
			}
			if r.out[start] != '"' {
				r.out = append(slices.Insert(r.out, start, '"'), '"')
			}

			if written[string(r.out[start:])] {
				r.steps += len(r.out) - before
				r.out = r.out[:before]
				return nil
			}

			written[string(r.out[start:])] = true
			r.raw(":")
			return r.value(value, entry.of(value))
		})
		if err != nil {
			return err
		}
	}
	r.raw("}")
	return nil
}

// value writes one value of a field, which is the zero value if there is no occurrence.
func (r protoReader) value(field *protoField, occurrences []wireField) error {
	if m := field.message; m != nil {
		return r.message(m, occurrences)
	}
	return r.scalar(field, lastOf(occurrences))
}

func (r protoReader) scalar(field *protoField, f wireField) error {
	if !r.hasRoom(1) {
		return errTooLarge
	}

	switch field.kind {
	case protoreflect.StringKind:
		return r.text(f.bytes)
	case protoreflect.BytesKind:
		return r.bytes(f.bytes)
	case protoreflect.BoolKind:
		r.out = strconv.AppendBool(r.out, f.bits != 0)
	case protoreflect.EnumKind:
		r.enum(field.enum, int32(f.bits))
	case protoreflect.FloatKind:
		r.float(float64(math.Float32frombits(uint32(f.bits))), 32)
	case protoreflect.DoubleKind:
		r.float(math.Float64frombits(f.bits), 64)
	case protoreflect.Int32Kind, protoreflect.Sfixed32Kind:
		r.integer(int64(int32(f.bits)))
	case protoreflect.Sint32Kind:
		r.integer(protowire.DecodeZigZag(f.bits & math.MaxUint32))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		r.integer(int64(uint32(f.bits)))
	case protoreflect.Sint64Kind:
		r.integer(protowire.DecodeZigZag(f.bits))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		r.out = strconv.AppendUint(r.out, f.bits, 10)
	default:
		r.integer(int64(f.bits))
	}
	return nil
}

// enum writes the name of a value. A number without a name becomes a string too, so the JSON keeps its type.
func (r protoReader) enum(enum *protoEnum, number int32) {
	name := enum.names[number]
	switch {
	case enum.isNullValue:
		r.raw("null")
	case name != "":
		r.out = jsontext.AppendQuoted(r.out, name)
	default:
		r.out = fmt.Appendf(r.out, `"%d"`, number)
	}
}

// wellKnown writes a message that stands for a plain value, such as a time.
func (r protoReader) wellKnown(m *protoMessage, found fieldSet) (isKnown bool, err error) {
	// A schema may define these names itself, with any fields.
	number := func(n protowire.Number) (f wireField) {
		if field := m.byNumber[n]; field != nil {
			return found.last(field)
		}
		return f
	}

	switch m.wellKnownName {
	case "google.protobuf.Timestamp":
		r.time(int64(number(1).bits), int64(int32(number(2).bits)), withOffset)
	case "google.protobuf.Duration":
		r.float(float64(int64(number(1).bits))+float64(int32(number(2).bits))/1e9, 64)
	case "google.type.Date":
		r.out = fmt.Appendf(r.out, `"%04d-%02d-%02d"`, number(1).bits, number(2).bits, number(3).bits)
	case "confluent.type.Decimal":
		return true, r.decimal(number(1).bytes, int(int32(number(3).bits)), true)
	case "google.protobuf.Value":
		if len(found) == 0 {
			r.raw("null")
			break
		}
		field := m.fields[found[0].index]
		return true, r.field(field, found.of(field))
	case "google.protobuf.Struct", "google.protobuf.ListValue", "google.protobuf.BoolValue",
		"google.protobuf.StringValue", "google.protobuf.BytesValue", "google.protobuf.FloatValue",
		"google.protobuf.DoubleValue", "google.protobuf.Int32Value", "google.protobuf.Int64Value",
		"google.protobuf.UInt32Value", "google.protobuf.UInt64Value":
		if len(m.fields) != 1 {
			return false, nil
		}
		return true, r.field(m.fields[0], found)
	default:
		return false, nil
	}
	return true, nil
}
