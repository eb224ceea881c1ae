package schemaregistry

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"queen/internal/base/jsontext"
)

// This file reads only those parts of an Avro schema that decide how a value is encoded. A full parser would
// also check the defaults, which takes exponential time for 5 KB of nested records. It would also refuse
// schemas that registries and serializers accept, such as Debezium's with a hyphen in the namespace.

// avroType is a node of an Avro schema, in which names are resolved. It may refer to itself.
type avroType struct {
	kind, logical string
	// names has the JSON before the value of each field, or the JSON of each symbol of an enum.
	names []string
	// types has the fields of a record, the branches of a union, or the one type in an array or a map.
	types       []*avroType
	size, scale int
}

func compileAvro(sources []source) (func(*writer, []byte) error, error) {
	named := avroNames{}
	var root *avroType
	for _, s := range sources {
		var document any
		err := json.Unmarshal([]byte(s.text), &document)
		if err == nil {
			root, err = named.parse(document, "", 0)
		}
		if err != nil {
			return nil, err
		}
	}

	return func(w *writer, body []byte) error {
		in := avroReader{writer: w, rest: body}
		if root.kind == "bytes" { // Confluent's serializers write such a value without its length
			return in.logicalBytes(root, body)
		}
		if err := in.value(root); err != nil || len(in.rest) == 0 {
			return err
		}
		return errInvalid
	}, nil
}

// avroNames has the records, enums and fixed types, by their full names.
type avroNames map[string]*avroType

// parse converts the JSON of a type that is within a namespace.
func (named avroNames) parse(node any, namespace string, depth int) (*avroType, error) {
	if depth > 3*maxDepth { // a value need not reach the deepest level of its schema
		return nil, errors.New("it has too many levels")
	}

	object, _ := node.(map[string]any)
	t := &avroType{}
	switch node := node.(type) {
	case string:
		t.kind = node
	case map[string]any:
		if t.kind = attribute[string](object, "type"); t.kind == "" {
			return named.parse(object["type"], namespace, depth+1)
		}
	case []any:
		t.kind = "union"
		return t, named.parseChildren(t, node, namespace, depth)
	default:
		return nil, errors.New("a type is missing, or is neither a name, an object nor a list")
	}

	var children []any
	switch t.kind {
	case "null", "boolean", "int", "long", "float", "double", "bytes", "string":
	case "array":
		children = []any{object["items"]}
	case "map":
		children = []any{object["values"]}
	case "record", "error", "enum", "fixed":
		var err error
		if namespace, err = named.define(t, object, namespace); err != nil {
			return nil, err
		}
		children = t.readNamed(object)
	default:
		if known := cmp.Or(named[fullName(t.kind, namespace)], named[t.kind]); known != nil {
			return known, nil
		}
		return nil, fmt.Errorf("the type %.100q is not defined before it is used", t.kind)
	}

	t.readLogicalType(object)
	return t, named.parseChildren(t, children, namespace, depth)
}

func (named avroNames) parseChildren(t *avroType, children []any, namespace string, depth int) error {
	for _, child := range children {
		parsed, err := named.parse(child, namespace, depth+1)
		if err != nil {
			return err
		}
		t.types = append(t.types, parsed)
	}
	return nil
}

// define gives t its name, and returns the namespace of the types within t.
func (named avroNames) define(t *avroType, object map[string]any, namespace string) (string, error) {
	if own, ok := object["namespace"].(string); ok {
		namespace = own
	}
	name := fullName(attribute[string](object, "name"), namespace)
	if name == "" || len(name) > maxNameBytes {
		return "", fmt.Errorf("a name has more than %d bytes, or none", maxNameBytes)
	}
	named[name] = t
	return name[:max(0, strings.LastIndex(name, "."))], nil
}

func fullName(name, namespace string) string {
	if namespace == "" || strings.Contains(name, ".") {
		return name
	}
	return namespace + "." + name
}

// readNamed reads the size, the symbols or the fields of a named type, and returns the types of the fields.
func (t *avroType) readNamed(object map[string]any) (types []any) {
	switch t.kind {
	case "fixed":
		t.size = int(min(attribute[float64](object, "size"), maxDecodedBytes))
	case "enum":
		for _, symbol := range attribute[[]any](object, "symbols") {
			text, _ := symbol.(string)
			t.names = append(t.names, string(jsontext.AppendQuoted(nil, text)))
		}
	default:
		for _, element := range attribute[[]any](object, "fields") {
			field, _ := element.(map[string]any)
			t.names = append(t.names, string(jsontext.AppendQuoted(nil, attribute[string](field, "name")))+":")
			types = append(types, field["type"])
		}
	}
	return types
}

// readLogicalType ignores an invalid decimal, as the specification demands.
func (t *avroType) readLogicalType(object map[string]any) {
	t.logical = attribute[string](object, "logicalType")
	precision, scale := attribute[float64](object, "precision"), attribute[float64](object, "scale")
	t.scale = int(min(scale, maxScale+1))
	if t.logical == "decimal" && (precision < 1 || scale < 0 || scale > precision) {
		t.logical = ""
	}
}

// attribute returns a field of a JSON object, or the zero value unless it has the type T.
func attribute[T any](object map[string]any, name string) T {
	value, _ := object[name].(T)
	return value
}
