package schemaregistry

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	pb "google.golang.org/protobuf/types/descriptorpb"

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
	_ "google.golang.org/protobuf/types/known/anypb"
	_ "google.golang.org/protobuf/types/known/apipb"
	_ "google.golang.org/protobuf/types/known/durationpb"
	_ "google.golang.org/protobuf/types/known/emptypb"
	_ "google.golang.org/protobuf/types/known/fieldmaskpb"
	_ "google.golang.org/protobuf/types/known/structpb"
	_ "google.golang.org/protobuf/types/known/timestamppb"
)

// confluentDecimal is a definition that Confluent's registry adds.
const confluentDecimal = `syntax = "proto3"; package confluent.type;
message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }`

// A schema must keep these limits, all of its files together.
const (
	maxTokens   = 200_000 // of the text; a field has about six
	maxElements = 30_000  // messages, fields, enums and their values
	maxNesting  = 32      // of brackets, and of the parts of a name
)

const rootFile = "schema.proto of the registry" // no import has this name

// memoryPerElement is for the elements of built-in files too, which have no text.
const memoryPerElement = 256

// compileProtobuf sets s.decode, and adds to s.memory.
func (s *schema) compileProtobuf(sources []source) error {
	root, err := loadProtobuf(sources)
	if err != nil {
		return err
	}

	s.memory += memoryPerElement * root.all.elements
	messages := root.messages // so that the descriptors are not kept
	s.decode = func(w *writer, body []byte) error {
		message, body, err := cutMessageType(messages, body)
		if err != nil {
			return err
		}
		return protoReader{w}.message(message, []wireField{{bytes: body}})
	}
	return nil
}

// loadProtobuf returns the file of the last source.
func loadProtobuf(sources []source) (*protoFile, error) {
	set := protoFiles{
		texts: map[string]string{
			"confluent/type/decimal.proto": confluentDecimal,
			// Confluent's Python client also has the type under this name, and registers neither file.
			"confluent/types/decimal.proto": `import public "confluent/type/decimal.proto";`,
		},
		loaded: map[string]*protoFile{},
		types:  map[string]protoType{},
	}
	for _, s := range sources {
		set.texts[s.name] = s.text
	}
	set.texts[rootFile] = sources[len(sources)-1].text
	return set.load(rootFile)
}

// protoFiles loads the files of one schema, and counts their parts.
type protoFiles struct {
	texts  map[string]string
	loaded map[string]*protoFile
	types  map[string]protoType // by full name

	tokens, elements int
}

type protoFile struct {
	*pb.FileDescriptorProto
	all      *protoFiles
	visible  map[*protoFile]bool // the files whose types it can use
	exports  map[*protoFile]bool // the files that an import of it makes visible
	messages []*protoMessage
}

// load reads a file and its imports. An unknown file counts as empty, because many imports only define options.
func (s *protoFiles) load(name string) (*protoFile, error) {
	if file := s.loaded[name]; file != nil {
		return file, nil
	}

	descriptor, err := s.describe(name)
	if descriptor == nil || err != nil {
		return &protoFile{}, err
	}
	if len(descriptor.Dependency) > 2*maxReferences || len(descriptor.PublicDependency) > 2*maxReferences {
		return nil, errors.New("it has too many imports")
	}

	file := &protoFile{FileDescriptorProto: descriptor, all: s}
	file.visible = map[*protoFile]bool{file: true}
	file.exports = map[*protoFile]bool{file: true}
	s.loaded[name] = file

	for i, path := range file.Dependency {
		imported, err := s.load(path)
		if err != nil {
			return nil, err
		}
		maps.Copy(file.visible, imported.exports)
		if slices.Contains(file.PublicDependency, int32(i)) {
			maps.Copy(file.exports, imported.exports)
		}
	}
	return file, file.link()
}

// describe reads a file as text, or as a descriptor in base64, which some clients register. It returns nil
// for an unknown file.
func (s *protoFiles) describe(name string) (*pb.FileDescriptorProto, error) {
	// Prefer a built-in file to a reference, because other built-in files import that one.
	builtIn, err := protoregistry.GlobalFiles.FindFileByPath(name)
	if err == nil && strings.HasPrefix(name, "google/") {
		return protodesc.ToFileDescriptorProto(builtIn), nil
	}

	text, known := s.texts[name]
	if !known {
		return nil, nil
	}
	if encoded, err := base64.StdEncoding.DecodeString(text); err == nil {
		file := &pb.FileDescriptorProto{}
		return file, proto.UnmarshalOptions{RecursionLimit: maxNesting}.Unmarshal(encoded, file)
	}

	prepared, err := s.prepareText(text)
	if err != nil {
		return nil, err
	}
	return parseText(name, prepared)
}

// cutMessageType reads which message of a file a value has. The value begins with a list of positions, one
// for each level of nested messages. An empty list stands for the first message.
func cutMessageType(messages []*protoMessage, body []byte) (message *protoMessage, rest []byte, err error) {
	count, size := binary.Varint(body)
	if size <= 0 || count < 0 || count > maxDepth {
		return nil, nil, errInvalid
	}

	rest = body[size:]
	for range max(count, 1) {
		position := int64(0)
		if count > 0 {
			position, size = binary.Varint(rest)
			rest = rest[max(size, 0):]
		}
		if size <= 0 || position < 0 || position >= int64(len(messages)) {
			return nil, nil, errInvalid
		}

		if message == nil {
			message = messages[position]
		} else if message, err = message.nestedAt(int(position)); err != nil {
			return nil, nil, err
		}
		messages = message.nested
	}
	return message, rest, nil
}

var errAmbiguous = errors.New("the value is of a nested message that follows a map, which serializers count " +
	"in two ways: define the message at the top of its file")

// nestedAt returns the nested message at a position. Each map adds a hidden message, which some serializers
// count and others do not.
func (m *protoMessage) nestedAt(position int) (*protoMessage, error) {
	found := m.nested[position]
	switch {
	case position >= len(m.withoutMaps) && found.isMapEntry:
		return nil, errInvalid
	case position >= len(m.withoutMaps):
		return found, nil
	case found.isMapEntry || found == m.withoutMaps[position]:
		return m.withoutMaps[position], nil
	}
	return nil, errAmbiguous
}
