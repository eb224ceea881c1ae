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
	maxTokens   = 200_000    // of the text; a field has about six
	maxElements = 30_000     // messages, fields, enums, imports and so on
	maxLookups  = 10_000_000 // of a name, in each enclosing scope of each element and in each import
	maxNesting  = 32         // of brackets, and of the parts of a name
)

const rootFile = "schema.proto of the registry" // no import has this name

func compileProtobuf(ctx context.Context, sources []source) (func(*writer, []byte) error, error) {
	set := protoFiles{
		texts:  map[string]string{"confluent/type/decimal.proto": confluentDecimal},
		loaded: map[string]*protoFile{},
	}
	for _, s := range sources {
		set.texts[s.name] = s.text
	}
	set.texts[rootFile] = sources[len(sources)-1].text
	if _, err := set.load(rootFile); err != nil {
		return nil, err
	}
	resolve := func(name string) (protocompile.SearchResult, error) {
		if file := set.loaded[name]; file != nil {
			return file.SearchResult, nil
		}
		return protocompile.SearchResult{}, protoregistry.NotFound
	}
	compiler := protocompile.Compiler{Resolver: protocompile.ResolverFunc(resolve), MaxParallelism: 1}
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

// protoFiles prepares the files of one schema for the compiler, and counts their parts.
type protoFiles struct {
	texts  map[string]string
	loaded map[string]*protoFile

	tokens, elements, lookups int
	scopes                    int // the sum over the elements of the current file
}

type protoFile struct {
	protocompile.SearchResult
	exports []string // the file itself, and all that it imports publicly; nil while it is being loaded
}

// load prepares a file and its imports, and returns the files that an import of it makes visible. An unknown
// file is left out, because many imports only define options.
//
// The compiler would follow every path through public imports, of which 60 files can have a trillion. So each
// file gets a plain list of all files that it can see.
func (s *protoFiles) load(name string) (exports []string, _ error) {
	if file := s.loaded[name]; file != nil {
		return file.exports, nil
	}
	// Prefer a linked file to a reference, because other linked files import that one.
	linked, err := protoregistry.GlobalFiles.FindFileByPath(name)
	if err == nil && strings.HasPrefix(name, "google/") {
		s.loaded[name] = &protoFile{SearchResult: protocompile.SearchResult{Desc: linked}, exports: []string{name}}
		for i := range linked.Imports().Len() {
			_, _ = s.load(linked.Imports().Get(i).Path()) // it is linked too
		}
		return []string{name}, nil
	}
	text, known := s.texts[name]
	if !known {
		return nil, nil
	}
	s.scopes = 0
	file, err := s.parse(name, text)
	if err != nil {
		return nil, err
	}
	scopes := s.scopes
	s.loaded[name] = &protoFile{SearchResult: protocompile.SearchResult{Proto: file}}
	var visible []string
	exports = []string{name}
	for i, imported := range file.Dependency {
		names, err := s.load(imported)
		if err != nil {
			return nil, err
		}
		visible = union(visible, names)
		if slices.Contains(file.PublicDependency, int32(i)) {
			exports = union(exports, names)
		}
	}
	if s.lookups += scopes * (1 + len(visible)); s.lookups > maxLookups {
		return nil, errors.New("it has too many elements for so many imports and levels")
	}
	file.Dependency = visible
	file.PublicDependency = nil
	file.WeakDependency = nil
	s.loaded[name].exports = exports
	return exports, nil
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// parse reads a file as text, or as a descriptor in base64, which some clients register.
func (s *protoFiles) parse(name, text string) (*descriptorpb.FileDescriptorProto, error) {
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
	if len(file.Dependency) > 2*maxReferences || len(file.PublicDependency) > len(file.Dependency) {
		return nil, errors.New("it has too many imports")
	}
	file.Name = nil
	file.SourceCodeInfo = nil
	err = s.prepare(file.ProtoReflect(), len(file.GetPackage()), strings.Count(file.GetPackage(), "."))
	file.Name = &name
	return file, err
}

func (s *protoFiles) checkText(text string) error {
	var in scanner.Scanner
	in.Init(strings.NewReader(text))
	in.Mode = scanner.ScanIdents | scanner.ScanChars | scanner.ScanStrings | scanner.ScanComments | scanner.SkipComments
	in.Error = func(*scanner.Scanner, string) {} // the parser reports errors
	depth, dots := 0, 0
	for token := in.Scan(); token != scanner.EOF; token = in.Scan() {
		switch token {
		case '{', '[', '<':
			depth++
			dots = 0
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
// over. prefix is the length of the enclosing names, and depth is their number.
func (s *protoFiles) prepare(descriptor protoreflect.Message, prefix, depth int) (err error) {
	if named, ok := descriptor.Interface().(interface{ GetName() string }); ok {
		prefix += len(named.GetName())
	}
	s.elements++
	s.scopes += depth + 1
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
				err = s.prepare(value.List().Get(i).Message(), prefix, depth+1)
			}
		default:
			err = s.prepare(value.Message(), prefix, depth+1)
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
		if ok && len(o.Name) <= 2 && len(o.GetAggregateValue()) <= maxNameBytes &&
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
