package schemaregistry

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	pb "google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// This file links the types of a Protobuf schema (https://protobuf.com/docs/language-spec#reference-resolution).
// A compiler also validates a schema, in ways that take minutes for a megabyte and cannot be interrupted. The
// registry has done that already. Here, each field costs one lookup for each scope that encloses it.

type protoMessage struct {
	wellKnownName string // the full name, if it is short enough to be that of a well-known type
	fields        []*protoField
	byNumber      map[protowire.Number]*protoField
	oneofs        int
	nested        []*protoMessage
	withoutMaps   []*protoMessage // nested, without the entries of maps
	isMapEntry    bool            // it has the fields 1 and 2
}

const maxWellKnownName = 32

type protoField struct {
	name    string
	index   int32 // in its message
	number  protowire.Number
	kind    protoreflect.Kind
	message *protoMessage // for a message, a group or a map
	enum    *protoEnum
	oneof   int // the index in its message, or noOneof

	repeated    bool
	hasPresence bool        // a field that is not set differs from its zero value
	byDefault   []wireField // the declared default as one occurrence, or nil
}

const noOneof = -1

type protoEnum struct {
	isNullValue bool
	names       map[int32]string // of two names for a number, the first
	numbers     map[string]int32
}

// protoType is a message or an enum.
type protoType struct {
	file    *protoFile
	message *protoMessage
	enum    *protoEnum
}

func isNamedKind(k protoreflect.Kind) bool {
	return k == protoreflect.MessageKind || k == protoreflect.GroupKind || k == protoreflect.EnumKind
}

// link declares the types of a file, and then gives its messages their fields. Its imports are linked already.
func (f *protoFile) link() (err error) {
	if f.messages, err = f.declare(f.GetPackage(), f.MessageType, f.EnumType); err != nil {
		return err
	}
	return f.addFields(f.GetPackage(), f.messages, f.MessageType)
}

func qualify(scope, name string) string {
	if scope == "" {
		return name
	}
	return scope + "." + name
}

// count checks the limits for one more element.
func (s *protoFiles) count(name string) error {
	s.elements++
	if len(name) > maxNameBytes || strings.Count(name, ".") > maxNesting || s.elements > maxElements {
		return fmt.Errorf("a name has more than %d bytes or %d levels, or it has over %d elements",
			maxNameBytes, maxNesting, maxElements)
	}
	return nil
}

// countJSONName is count for a name that appears in the JSON.
func (s *protoFiles) countJSONName(name string) error {
	if !protoreflect.Name(name).IsValid() {
		return fmt.Errorf("%.100q is not a valid name", name)
	}
	return s.count(name)
}

func (f *protoFile) addType(name string, t protoType) error {
	if f.all.types[name].file != nil {
		return fmt.Errorf("it defines %q twice", name)
	}
	t.file = f
	f.all.types[name] = t
	return f.all.count(name)
}

func (f *protoFile) declare(
	scope string, messages []*pb.DescriptorProto, enums []*pb.EnumDescriptorProto,
) (declared []*protoMessage, err error) {
	for _, d := range enums {
		if err := f.declareEnum(qualify(scope, d.GetName()), d); err != nil {
			return nil, err
		}
	}

	for _, d := range messages {
		name := qualify(scope, d.GetName())
		m := &protoMessage{isMapEntry: d.GetOptions().GetMapEntry(), oneofs: len(d.OneofDecl)}
		if len(name) <= maxWellKnownName {
			m.wellKnownName = name
		}

		if err := f.addType(name, protoType{message: m}); err != nil {
			return nil, err
		}
		if m.nested, err = f.declare(name, d.NestedType, d.EnumType); err != nil {
			return nil, err
		}

		m.withoutMaps = slices.DeleteFunc(slices.Clone(m.nested), func(n *protoMessage) bool { return n.isMapEntry })
		declared = append(declared, m)
	}
	return declared, nil
}

func (f *protoFile) declareEnum(name string, d *pb.EnumDescriptorProto) error {
	enum := &protoEnum{
		isNullValue: name == "google.protobuf.NullValue",
		names:       map[int32]string{},
		numbers:     map[string]int32{},
	}
	for _, value := range d.Value {
		if err := f.all.countJSONName(value.GetName()); err != nil {
			return err
		}
		enum.names[value.GetNumber()] = cmp.Or(enum.names[value.GetNumber()], value.GetName())
		enum.numbers[value.GetName()] = value.GetNumber()
	}
	return f.addType(name, protoType{enum: enum})
}

func (f *protoFile) addFields(scope string, messages []*protoMessage, descriptors []*pb.DescriptorProto) error {
	for i, d := range descriptors {
		m, name := messages[i], qualify(scope, d.GetName())
		m.byNumber = map[protowire.Number]*protoField{}
		names := map[string]bool{}
		for _, d := range d.Field {
			field, err := f.newField(name, m, d)
			if err == nil && (names[field.name] || m.byNumber[field.number] != nil) {
				err = errors.New("another field has its name or its number")
			}
			if err != nil {
				return fmt.Errorf("field %.100q of %q: %w", d.GetName(), name, err)
			}

			names[field.name] = true
			m.byNumber[field.number] = field
			m.fields = append(m.fields, field)
		}

		if m.isMapEntry && (m.byNumber[1] == nil || m.byNumber[2] == nil) {
			return fmt.Errorf("the map entry %q lacks its key or its value", name)
		}
		if err := f.addFields(name, m.nested, d.NestedType); err != nil {
			return err
		}
	}
	return nil
}

// newField returns the next field of m, whose full name is scope.
func (f *protoFile) newField(scope string, m *protoMessage, d *pb.FieldDescriptorProto) (*protoField, error) {
	field := &protoField{
		name:     d.GetName(),
		index:    int32(len(m.fields)),
		number:   protowire.Number(d.GetNumber()),
		kind:     protoreflect.Kind(d.GetType()),
		oneof:    noOneof,
		repeated: d.GetLabel() == pb.FieldDescriptorProto_LABEL_REPEATED,
	}
	if err := f.all.countJSONName(field.name); err != nil {
		return nil, err
	}

	if d.OneofIndex != nil && !d.GetProto3Optional() {
		field.oneof = int(d.GetOneofIndex())
	}
	if !field.number.IsValid() || !field.kind.IsValid() || field.oneof < noOneof || field.oneof >= m.oneofs {
		return nil, errors.New("its number, its type or its oneof is invalid")
	}

	if d.Type == nil || isNamedKind(field.kind) {
		t, found := f.resolve(scope, d.GetTypeName())
		switch field.message, field.enum = t.message, t.enum; {
		case !found:
			return nil, fmt.Errorf("unknown type %.200s", d.GetTypeName())
		case t.enum != nil:
			field.kind = protoreflect.EnumKind
		case field.kind != protoreflect.GroupKind:
			field.kind = protoreflect.MessageKind
		}
	}

	f.applyFeatures(field, m, d)
	if d.DefaultValue == nil {
		return field, nil
	}
	value, err := field.parseDefault(d.GetDefaultValue())
	field.byDefault = []wireField{value}
	return field, err
}

// resolve finds a type from the innermost scope outwards.
func (f *protoFile) resolve(scope, name string) (t protoType, found bool) {
	if absolute, ok := strings.CutPrefix(name, "."); ok {
		scope, name = "", absolute
	}
	for len(name) <= maxNameBytes {
		t = f.all.types[qualify(scope, name)]
		if f.visible[t.file] || scope == "" {
			break
		}
		scope = scope[:max(0, strings.LastIndexByte(scope, '.'))]
	}
	return t, f.visible[t.file]
}

// applyFeatures sets what the syntax or the edition decides (https://protobuf.dev/editions/features/).
func (f *protoFile) applyFeatures(field *protoField, m *protoMessage, d *pb.FieldDescriptorProto) {
	own, inherited := d.GetOptions().GetFeatures(), f.GetOptions().GetFeatures()
	isImplicit := f.GetSyntax() == "proto3" ||
		cmp.Or(own.GetFieldPresence(), inherited.GetFieldPresence()) == pb.FeatureSet_IMPLICIT
	field.hasPresence = !isImplicit || d.GetProto3Optional() || field.message != nil || field.oneof != noOneof
	isDelimited := cmp.Or(own.GetMessageEncoding(), inherited.GetMessageEncoding()) == pb.FeatureSet_DELIMITED
	if isDelimited && field.message != nil && !field.message.isMapEntry && !m.isMapEntry {
		field.kind = protoreflect.GroupKind
	}
}

// parseDefault encodes a default, which has the form of FieldDescriptorProto.default_value.
func (field *protoField) parseDefault(text string) (f wireField, err error) {
	switch field.kind {
	case protoreflect.StringKind:
		f.bytes = []byte(text)
	case protoreflect.BytesKind:
		var unescaped wrapperspb.BytesValue
		err = prototext.Unmarshal([]byte(`value: "`+text+`"`), &unescaped)
		f.bytes = unescaped.Value
	case protoreflect.BoolKind:
		f.bits = protowire.EncodeBool(text == "true")
	case protoreflect.EnumKind:
		f.bits = uint64(field.enum.numbers[text])
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		var v float64
		v, err = strconv.ParseFloat(text, 64)
		if f.bits = math.Float64bits(v); field.kind == protoreflect.FloatKind {
			f.bits = uint64(math.Float32bits(float32(v)))
		}
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		f.bits, err = strconv.ParseUint(text, 10, 64)
	default:
		var v int64
		v, err = strconv.ParseInt(text, 10, 64)
		if f.bits = uint64(v); field.kind == protoreflect.Sint32Kind || field.kind == protoreflect.Sint64Kind {
			f.bits = protowire.EncodeZigZag(v)
		}
	}
	return f, err
}
