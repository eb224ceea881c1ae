package schemaregistry

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"text/scanner"

	"github.com/bufbuild/protocompile/ast"
	"github.com/bufbuild/protocompile/parser"
	"github.com/bufbuild/protocompile/reporter"
	"google.golang.org/protobuf/reflect/protoreflect"
	pb "google.golang.org/protobuf/types/descriptorpb"
)

// This file turns the text of a Protobuf schema into a descriptor that has only what decides the encoding.
// The library parses the text. Its own conversion takes cubic time for fields of one name, and quadratic time
// for reserved names on one line.

// prepareText limits the input of the parser, which takes gigabytes for a megabyte of braces or of dotted names.
// It also turns comments into spaces, because the parser reads a line again for each comment in it.
func (s *protoFiles) prepareText(text string) ([]byte, error) {
	prepared := []byte(text)
	var in scanner.Scanner
	in.Init(strings.NewReader(text))
	in.Mode = scanner.ScanIdents | scanner.ScanChars | scanner.ScanStrings | scanner.ScanComments
	in.Error = func(*scanner.Scanner, string) {} // the parser reports errors

	depth, dots := 0, 0
	for token := in.Scan(); token != scanner.EOF; token = in.Scan() {
		switch token {
		case scanner.Comment:
			if body, isBlock := strings.CutPrefix(in.TokenText(), "/*"); isBlock && !strings.HasSuffix(body, "*/") {
				return nil, errors.New("a block comment is not closed")
			}
			for i, end := in.Offset, in.Pos().Offset; i < end; i++ {
				if prepared[i] != '\n' {
					prepared[i] = ' '
				}
			}
			continue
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
			return nil, fmt.Errorf("it has more than %d levels or %d tokens", maxNesting, maxTokens)
		}
	}
	return prepared, nil
}

func parseText(name string, text []byte) (*pb.FileDescriptorProto, error) {
	tree, err := parser.Parse(name, bytes.NewReader(text), reporter.NewHandler(nil))
	if err != nil {
		return nil, err
	}

	top := &pb.DescriptorProto{}
	addDeclarations(top, tree.Decls, nil)
	file := &pb.FileDescriptorProto{
		MessageType: top.NestedType,
		EnumType:    top.EnumType,
		Options:     &pb.FileOptions{Features: &pb.FeatureSet{}},
	}
	if tree.Syntax != nil {
		file.Syntax = new(tree.Syntax.Syntax.AsString())
	}

	for _, node := range tree.Decls {
		switch node := node.(type) {
		case *ast.PackageNode:
			file.Package = new(string(node.Name.AsIdentifier()))
		case *ast.ImportNode:
			if node.Public != nil {
				file.PublicDependency = append(file.PublicDependency, int32(len(file.Dependency)))
			}
			file.Dependency = append(file.Dependency, node.Name.AsString())
		case *ast.OptionNode:
			setFeatures(file.Options.Features, node)
		}
	}
	return file, nil
}

// addDeclarations adds the body of a file, a message or a oneof to m.
func addDeclarations[N ast.Node](m *pb.DescriptorProto, body []N, oneof *int32) {
	addMessage := func(name string, body []ast.MessageElement) *pb.DescriptorProto {
		nested := &pb.DescriptorProto{Name: &name}
		addDeclarations(nested, body, nil)
		m.NestedType = append(m.NestedType, nested)
		return nested
	}
	addField := func(name, typeName string, node ast.FieldDeclNode) *pb.FieldDescriptorProto {
		field := describeField(name, typeName, node)
		field.OneofIndex = oneof
		m.Field = append(m.Field, field)
		return field
	}

	for _, node := range body {
		switch node := ast.Node(node).(type) {
		case *ast.MessageNode:
			addMessage(node.Name.Val, node.Decls)
		case *ast.EnumNode:
			m.EnumType = append(m.EnumType, describeEnum(node))
		case *ast.FieldNode:
			setLabel(addField(node.Name.Val, string(node.FldType.AsIdentifier()), node), node.Label)
		case *ast.GroupNode:
			addMessage(node.Name.Val, node.Decls)
			field := addField(strings.ToLower(node.Name.Val), node.Name.Val, node)
			field.Type = pb.FieldDescriptorProto_TYPE_GROUP.Enum()
			setLabel(field, node.Label)
		case *ast.MapFieldNode:
			entry := addMessage(node.Name.Val+" entry", nil) // no other type has a space in its name
			entry.Options = &pb.MessageOptions{MapEntry: new(true)}
			entry.Field = []*pb.FieldDescriptorProto{
				describeField("key", node.MapType.KeyType.Val, node.KeyField()),
				describeField("value", string(node.MapType.ValueType.AsIdentifier()), node.ValueField()),
			}
			setLabel(addField(node.Name.Val, entry.GetName(), node), ast.FieldLabel{Repeated: true})
		case *ast.OneofNode:
			m.OneofDecl = append(m.OneofDecl, &pb.OneofDescriptorProto{})
			addDeclarations(m, node.Decls, new(int32(len(m.OneofDecl)-1)))
		case *ast.ExtendNode: // extensions are not decoded, but a group among them defines a message
			fields := m.Field
			addDeclarations(m, node.Decls, nil)
			m.Field = fields
		case *ast.OptionNode:
			if optionName(node) == "map_entry" { // Confluent's registry prints some maps in this way
				m.Options = &pb.MessageOptions{MapEntry: new(node.Val.Value() == ast.Identifier("true"))}
			}
		}
	}
}

func describeField(name, typeName string, node ast.FieldDeclNode) *pb.FieldDescriptorProto {
	field := &pb.FieldDescriptorProto{Name: &name, TypeName: &typeName}
	if tag, ok := node.FieldTag().(ast.IntValueNode); ok {
		number, _ := ast.AsInt32(tag, 1, math.MaxInt32) // otherwise 0, which is refused later
		field.Number = &number
	}
	if t, isScalar := scalarTypes[typeName]; isScalar {
		field.Type = &t
	}

	for _, option := range node.GetOptions().GetElements() {
		if optionName(option) == "default" {
			text := fmt.Sprint(option.Val.Value())
			if typeName == "bytes" {
				text = strconv.Quote(text)
				text = text[1 : len(text)-1]
			}
			field.DefaultValue = &text
			continue
		}

		if field.Options == nil {
			field.Options = &pb.FieldOptions{Features: &pb.FeatureSet{}}
		}
		setFeatures(field.Options.Features, option)
	}
	return field
}

// scalarTypes has the types that the language names itself, such as sint32.
var scalarTypes = func() map[string]pb.FieldDescriptorProto_Type {
	types := map[string]pb.FieldDescriptorProto_Type{}
	for number := range pb.FieldDescriptorProto_Type_name {
		if kind := protoreflect.Kind(number); !isNamedKind(kind) {
			types[kind.String()] = pb.FieldDescriptorProto_Type(number)
		}
	}
	return types
}()

func setLabel(field *pb.FieldDescriptorProto, label ast.FieldLabel) {
	if label.Repeated {
		field.Label = pb.FieldDescriptorProto_LABEL_REPEATED.Enum()
	} else if label.IsPresent() {
		field.Proto3Optional = new(true) // it gives the field presence, which proto2 does anyway
	}
}

func describeEnum(node *ast.EnumNode) *pb.EnumDescriptorProto {
	enum := &pb.EnumDescriptorProto{Name: &node.Name.Val}
	for _, node := range node.Decls {
		if value, ok := node.(*ast.EnumValueNode); ok {
			if number, ok := ast.AsInt32(value.Number, math.MinInt32, math.MaxInt32); ok {
				enum.Value = append(enum.Value, &pb.EnumValueDescriptorProto{Name: &value.Name.Val, Number: &number})
			}
		}
	}
	return enum
}

// optionName returns a name such as features.field_presence. That of a custom option has parentheses.
func optionName(option *ast.OptionNode) string {
	var parts []string
	for _, part := range option.Name.Parts {
		parts = append(parts, part.Value())
	}
	return strings.Join(parts, ".")
}

// setFeatures reads the two features of editions that change how a value is decoded.
func setFeatures(features *pb.FeatureSet, option *ast.OptionNode) {
	set := func(name string, node ast.ValueNode) {
		number := func(byName map[string]int32) int32 {
			name, _ := node.Value().(ast.Identifier)
			value, _ := node.Value().(uint64)
			return cmp.Or(int32(value), byName[string(name)])
		}

		switch name {
		case "features.field_presence":
			features.FieldPresence = new(pb.FeatureSet_FieldPresence(number(pb.FeatureSet_FieldPresence_value)))
		case "features.message_encoding":
			features.MessageEncoding = new(pb.FeatureSet_MessageEncoding(number(pb.FeatureSet_MessageEncoding_value)))
		}
	}

	name := optionName(option)
	set(name, option.Val)
	if literal, ok := option.Val.(*ast.MessageLiteralNode); ok && name == "features" {
		for _, element := range literal.Elements {
			set("features."+element.Name.Value(), element.Val)
		}
	}
}
