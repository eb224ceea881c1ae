package schemaregistry

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/parser"
	"github.com/bufbuild/protocompile/reporter"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	// A registry knows these files by itself, so a schema imports them without a reference.
	_ "google.golang.org/genproto/googleapis/type/calendarperiod"
	_ "google.golang.org/genproto/googleapis/type/color"
	_ "google.golang.org/genproto/googleapis/type/date"
	_ "google.golang.org/genproto/googleapis/type/datetime"
	_ "google.golang.org/genproto/googleapis/type/dayofweek"
	_ "google.golang.org/genproto/googleapis/type/decimal"
	_ "google.golang.org/genproto/googleapis/type/expr"
	_ "google.golang.org/genproto/googleapis/type/fraction"
	_ "google.golang.org/genproto/googleapis/type/interval"
	_ "google.golang.org/genproto/googleapis/type/latlng"
	_ "google.golang.org/genproto/googleapis/type/money"
	_ "google.golang.org/genproto/googleapis/type/month"
	_ "google.golang.org/genproto/googleapis/type/phone_number"
	_ "google.golang.org/genproto/googleapis/type/postaladdress"
	_ "google.golang.org/genproto/googleapis/type/quaternion"
	_ "google.golang.org/genproto/googleapis/type/timeofday"
)

// The definitions that Confluent's registry adds, reduced to their names and numbers.
const (
	confluentDecimal = `syntax = "proto3"; package confluent.type;
message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }`
	confluentMeta = `syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
extend google.protobuf.FileOptions { Meta file_meta = 1088; }
extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }`
)

const rootFile = "schema.proto of the registry" // no import has this name

func compileProtobuf(ctx context.Context, sources []source) (func(*writer, []byte) error, error) {
	texts := map[string]string{"confluent/type/decimal.proto": confluentDecimal, "confluent/meta.proto": confluentMeta}
	for _, s := range sources[:len(sources)-1] {
		texts[s.name] = s.text
	}
	texts[rootFile] = sources[len(sources)-1].text
	resolve := func(name string) (found protocompile.SearchResult, err error) {
		text, known := texts[name]
		if strings.HasPrefix(name, "google/") {
			// Prefer the linked file to a reference, because other linked files import that one.
			if found.Desc, err = protoregistry.GlobalFiles.FindFileByPath(name); err == nil {
				return found, nil
			}
		}
		if !known {
			return found, fmt.Errorf("no reference has the name %.100q", name)
		}
		found.Proto, err = parseProtobuf(name, text)
		return found, err
	}
	compiler := protocompile.Compiler{
		Resolver:       protocompile.WithStandardImports(protocompile.ResolverFunc(resolve)),
		MaxParallelism: 1,
	}
	files, err := compiler.Compile(ctx, rootFile)
	if err != nil {
		return nil, err
	}
	return func(w *writer, body []byte) error {
		message, body, err := cutMessageType(files[0], body)
		if err != nil {
			return err
		}
		return protoReader{w}.message(message, []wireField{{bytes: body}})
	}, nil
}

// parseProtobuf reads a file as text, or as a descriptor in base64, which some clients register.
func parseProtobuf(name, text string) (*descriptorpb.FileDescriptorProto, error) {
	file := &descriptorpb.FileDescriptorProto{}
	if encoded, err := base64.StdEncoding.DecodeString(text); err == nil {
		if err := (proto.UnmarshalOptions{RecursionLimit: maxDepth}).Unmarshal(encoded, file); err != nil {
			return nil, err
		}
	} else {
		handler := reporter.NewHandler(nil)
		syntax, err := parser.Parse(name, strings.NewReader(text), handler)
		if err != nil {
			return nil, err
		}
		// Validation would refuse the option map_entry, with which Confluent's registry prints some maps.
		result, err := parser.ResultFromAST(syntax, false, handler)
		if err != nil {
			return nil, err
		}
		file = result.FileDescriptorProto()
	}
	file.Name = &name
	if err := checkNames(file.ProtoReflect(), len(file.GetPackage())); err != nil {
		return nil, err
	}
	fillJSONNames(file.MessageType)
	return file, nil
}

// fillJSONNames gives each field a json_name, which the compiler requires, and a descriptor from Python lacks.
func fillJSONNames(messages []*descriptorpb.DescriptorProto) {
	for _, m := range messages {
		fillJSONNames(m.NestedType)
		for _, field := range m.Field {
			field.JsonName = cmp.Or(field.JsonName, field.Name)
		}
	}
}

// checkNames limits the full names within a descriptor. prefix is the length of the enclosing names.
func checkNames(descriptor protoreflect.Message, prefix int) (err error) {
	if named, ok := descriptor.Interface().(interface{ GetName() string }); ok {
		prefix += len(named.GetName())
	}
	if prefix > maxNameBytes {
		return fmt.Errorf("a name has more than %d bytes", maxNameBytes)
	}
	descriptor.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if field.IsList() && field.Message() != nil {
			for i := 0; i < value.List().Len() && err == nil; i++ {
				err = checkNames(value.List().Get(i).Message(), prefix)
			}
		}
		return err == nil
	})
	return err
}

// cutMessageType reads which message of a file a value has. The value begins with a list of positions, one
// for each level of nested messages. An empty list stands for the first message.
func cutMessageType(
	file protoreflect.FileDescriptor, body []byte,
) (message protoreflect.MessageDescriptor, rest []byte, err error) {
	count, size := binary.Varint(body)
	if size <= 0 || count < 0 || count > maxDepth {
		return nil, nil, errInvalid
	}
	rest = body[size:]
	messages := file.Messages()
	for range max(count, 1) {
		position := int64(0)
		if count > 0 {
			position, size = binary.Varint(rest)
			rest = rest[max(size, 0):]
		}
		if size <= 0 || position < 0 || position >= int64(messages.Len()) {
			return nil, nil, errInvalid
		}
		if message != nil {
			if position, err = nestedPosition(messages, int(position)); err != nil {
				return nil, nil, err
			}
		}
		message = messages.Get(int(position))
		messages = message.Messages()
	}
	return message, rest, nil
}

var errAmbiguous = errors.New("the value is of a nested message that follows a map, which serializers count " +
	"in two ways: define the message at the top of its file")

// nestedPosition corrects a position among nested messages. Each map adds a hidden message, which some
// serializers count and others do not.
func nestedPosition(messages protoreflect.MessageDescriptors, position int) (int64, error) {
	withoutMaps := -1
	for i, seen := 0, 0; i < messages.Len() && withoutMaps < 0; i++ {
		if messages.Get(i).IsMapEntry() {
			continue
		}
		if seen == position {
			withoutMaps = i
		}
		seen++
	}
	switch isMap := messages.Get(position).IsMapEntry(); {
	case isMap && withoutMaps < 0:
		return 0, errInvalid
	case isMap:
		return int64(withoutMaps), nil
	case withoutMaps >= 0 && withoutMaps != position:
		return 0, errAmbiguous
	}
	return int64(position), nil
}
