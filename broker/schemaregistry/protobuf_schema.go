package schemaregistry

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/scanner"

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

// confluentDecimal is a definition that Confluent's registry adds.
const confluentDecimal = `syntax = "proto3"; package confluent.type;
message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }`

// The compiler takes gigabytes for a megabyte of nested braces or of dotted names. So a schema must keep these
// limits, all of its files together.
const (
	maxTokens   = 200_000 // of the text; a field has about six
	maxElements = 30_000  // messages, fields, enums, imports and so on
	maxNesting  = 32      // of brackets, and of the parts of a name
)

const rootFile = "schema.proto of the registry" // no import has this name

func compileProtobuf(ctx context.Context, sources []source) (func(*writer, []byte) error, error) {
	texts := map[string]string{"confluent/type/decimal.proto": confluentDecimal}
	for _, s := range sources[:len(sources)-1] {
		texts[s.name] = s.text
	}
	texts[rootFile] = sources[len(sources)-1].text
	var size protoSize
	resolve := func(name string) (found protocompile.SearchResult, err error) { // one call at a time
		if strings.HasPrefix(name, "google/") {
			// Prefer the linked file to a reference, because other linked files import that one.
			if found.Desc, err = protoregistry.GlobalFiles.FindFileByPath(name); err == nil {
				return found, nil
			}
		}
		// An unknown file counts as empty, because many imports only define options.
		found.Proto, err = size.parse(name, texts[name])
		return found, err
	}
	compiler := protocompile.Compiler{
		Resolver:       protocompile.ResolverFunc(resolve),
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

// protoSize counts the parts of the files of one schema.
type protoSize struct{ tokens, elements int }

// parse reads a file as text, or as a descriptor in base64, which some clients register.
func (s *protoSize) parse(name, text string) (*descriptorpb.FileDescriptorProto, error) {
	file := &descriptorpb.FileDescriptorProto{}
	encoded, err := base64.StdEncoding.DecodeString(text)
	if err == nil {
		err = proto.UnmarshalOptions{RecursionLimit: maxNesting}.Unmarshal(encoded, file)
	} else if err = s.checkText(text); err == nil {
		file, err = parseText(name, text)
	}
	if err != nil {
		return nil, err
	}
	if len(file.Dependency) > 2*maxReferences || strings.Count(file.GetPackage(), ".") > maxNesting {
		return nil, errors.New("it has too many imports, or its package has too many levels")
	}
	file.Name = nil
	file.SourceCodeInfo = nil
	s.elements += len(file.Dependency)
	err = s.prepare(file.ProtoReflect(), len(file.GetPackage()))
	file.Name = &name
	return file, err
}

func (s *protoSize) checkText(text string) error {
	var in scanner.Scanner
	in.Init(strings.NewReader(text))
	in.Mode = scanner.ScanIdents | scanner.ScanChars | scanner.ScanStrings | scanner.ScanComments | scanner.SkipComments
	in.Error = func(*scanner.Scanner, string) {} // the parser reports errors
	depth, dots := 0, 0
	for token := in.Scan(); token != scanner.EOF; token = in.Scan() {
		switch token {
		case '{', '[', '<':
			depth++
		case '}', ']', '>':
			depth = max(0, depth-1)
		case '.':
			dots++
		case ';', '=', ',', ':':
			dots = 0
		}
		s.tokens++
		if depth > maxNesting || dots > maxNesting || s.tokens > maxTokens {
			return fmt.Errorf("it has more than %d levels or %d tokens", maxNesting, maxTokens)
		}
	}
	return nil
}

func parseText(name, text string) (*descriptorpb.FileDescriptorProto, error) {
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
	return result.FileDescriptorProto(), nil
}

// prepare checks the size of a descriptor and of those within it, and removes what the compiler would stumble
// over. prefix is the length of the enclosing names.
func (s *protoSize) prepare(descriptor protoreflect.Message, prefix int) (err error) {
	if named, ok := descriptor.Interface().(interface{ GetName() string }); ok {
		prefix += len(named.GetName())
	}
	s.elements++
	if prefix > maxNameBytes || s.elements > maxElements {
		return fmt.Errorf("a name has more than %d bytes, or it has over %d elements", maxNameBytes, maxElements)
	}
	if field, ok := descriptor.Interface().(*descriptorpb.FieldDescriptorProto); ok && field.Extendee == nil {
		field.JsonName = cmp.Or(field.JsonName, field.Name) // a descriptor from Python has none
	}
	descriptor.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Message() == nil || field.IsMap():
		case field.Name() == "uninterpreted_option":
			dropCustomOptions(value.List())
		case field.IsList():
			for i := 0; i < value.List().Len() && err == nil; i++ {
				err = s.prepare(value.List().Get(i).Message(), prefix)
			}
		default:
			err = s.prepare(value.Message(), prefix)
		}
		return err == nil
	})
	return err
}

// dropCustomOptions keeps only the simple options of the language, such as default. No other option changes
// the encoding, and Debezium uses some without importing them.
func dropCustomOptions(options protoreflect.List) {
	kept := 0
	for i := range options.Len() {
		o, ok := options.Get(i).Message().Interface().(*descriptorpb.UninterpretedOption)
		if ok && len(o.Name) <= 2 && o.AggregateValue == nil &&
			!slices.ContainsFunc(o.Name, (*descriptorpb.UninterpretedOption_NamePart).GetIsExtension) {
			options.Set(kept, options.Get(i))
			kept++
		}
	}
	options.Truncate(kept)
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
