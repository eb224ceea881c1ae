package schemaregistry

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

const protoOrder = `syntax = "proto3";
import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto"; import "google/protobuf/duration.proto";
message Order {
  int64 order_id = 1; Status status = 2; repeated sint32 deltas = 3; optional string note = 4;
  oneof payment { string card = 5; Order parent = 6; }
  map<int32, float> rates = 7; google.protobuf.Timestamp at = 8; google.protobuf.UInt64Value count = 9;
  google.protobuf.Struct extra = 10; bytes raw = 11; google.protobuf.Duration took = 12;
  enum Status { NEW = 0; PAID = 1; }
}
message Outer { message First { bool a = 1; } message Second { sfixed32 b = 1; repeated Second more = 2; } }`

const sampleOrder = `order_id: 9007199254740993 status: PAID deltas: [-1, 2] note: "" card: "visa"
rates { key: 7 value: nan } at { seconds: 1768208400 nanos: 500000000 } count { value: 18446744073709551615 }
extra { fields { key: "k" value { list_value { values { null_value: 0 } values { number_value: 3 } } } } }
raw: "\xff" took { seconds: 1 nanos: 500000000 }`

func compileFile(t testing.TB, text string) protoreflect.FileDescriptor {
	sources := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{"f": text})}
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(sources)}
	files, err := compiler.Compile(t.Context(), "f")
	if err != nil {
		t.Fatal(err)
	}
	return files[0]
}

// inFieldOrder gives the same bytes in every run. By default, a dynamic message is written in map order.
var inFieldOrder = proto.MarshalOptions{Deterministic: true}

// encodeProto encodes the first message of a file, without the list of positions.
func encodeProto(t testing.TB, file protoreflect.FileDescriptor, text string) []byte {
	m := dynamicpb.NewMessage(file.Messages().Get(0))
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	body, err := inFieldOrder.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func TestProtobufValues(t *testing.T) {
	file := compileFile(t, protoOrder)
	asInPython := protodesc.ToFileDescriptorProto(file)
	for _, field := range asInPython.MessageType[0].Field {
		field.JsonName = nil
	}
	descriptor, err := proto.Marshal(asInPython)
	if err != nil {
		t.Fatal(err)
	}

	order := func(parts ...string) []byte {
		body := []byte{0}
		for _, part := range parts {
			body = append(body, encodeProto(t, file, part)...)
		}
		return body
	}

	const zero = `{"order_id":0,"status":"NEW","deltas":[],"note":null,"rates":{},"at":null,"count":null,` +
		`"extra":null,"raw":"","took":null}`
	with := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(zero) }
	deep := []byte{}
	for range 200 {
		deep = protowire.AppendBytes([]byte{6<<3 | 2}, deep)
	}

	for _, c := range []struct {
		name string
		body []byte
		want string
	}{
		{"zero values", order(), zero},
		{"all types", order(sampleOrder), `{"order_id":9007199254740993,"status":"PAID","deltas":[-1,2],"note":"",` +
			`"card":"visa","rates":{"7":null},"at":"2026-01-12T09:00:00.5Z","count":18446744073709551615,` +
			`"extra":{"k":[null,3.0]},"raw":"/w==","took":1.5}`},
		{"later parts replace, append and merge",
			order(`status: PAID deltas: 1 card: "x" at { seconds: 1 } rates { key: 1 value: 1 }`,
				`status: 7 deltas: 2 parent {} at { nanos: 1000 } rates { key: 1 value: 2 }`),
			with(`"NEW"`, `"7"`, "[]", "[1,2]", `"rates":{}`, `"parent":`+zero+`,"rates":{"1":2.0}`,
				`"at":null`, `"at":"1970-01-01T00:00:01.000001Z"`)},
		{"whole seconds", order("took { seconds: 2 }"), with(`"took":null`, `"took":2.0`)},
		{"unpacked and unknown fields", []byte{0, 3 << 3, 1, 15 << 3, 1, 3 << 3, 2}, with("[]", "[-1,1]")},
		{"a nested message", []byte{4, 2, 2, 1<<3 | 5, 0xff, 0xff, 0xff, 0xff}, `{"b":-1,"more":[]}`},
		{"no such message", []byte{2, 4}, errInvalid.Error()},
		{"another wire type", []byte{0, 4 << 3, 1}, errInvalid.Error()},
		{"cut off", order(sampleOrder)[:4], errInvalid.Error()},
		{"recursion", append([]byte{0}, deep...), errTooDeep.Error()},
		{"empty messages", slices.Concat([]byte{4, 2, 2}, bytes.Repeat([]byte{2<<3 | 2, 0}, 500_000)),
			errTooLarge.Error()},
	} {
		f := newFakeRegistry(t)
		for id, text := range []string{protoOrder, base64.StdEncoding.EncodeToString(descriptor)} {
			f.set(uint32(1+id), sr.Schema{Type: sr.TypeProtobuf, Schema: text}, 0)
			got := f.decode(uint32(1+id), c.body)
			if _, reason, failed := strings.Cut(got, ": "); got != c.want && (!failed || reason != c.want) {
				t.Errorf("%s, with schema %d: got %.500s, want %s", c.name, id, got, c.want)
			}
		}
	}
}

func TestProtobufSchemasAsRegistriesPrintThem(t *testing.T) {
	const withMap = `syntax = "proto3"; message M { map<string, bool> m = 1; message A { bool a = 1; } `
	for _, c := range []struct {
		schema string
		body   []byte
		want   string
	}{
		{`syntax = "proto3"; import "line.proto"; import "confluent/meta.proto"; import "google/type/date.proto";
			message M { shop.Line line = 1 [(confluent.field_meta) = { doc: "x" }]; google.type.Date day = 2; }`,
			[]byte("\x00\x0a\x07\x0a\x05\x0a\x01\xfb\x18\x02\x12\x06\x08\x07\x10\x01\x18\x02"),
			`{"line":{"price":-0.05},"day":"0007-01-02"}`},
		{`import "confluent/type/decimal.proto"; message M { repeated confluent.type.Decimal d = 1; }`,
			[]byte("\x00\x0a\x03\x0a\x01\x05\x0a\x09\x0a\x07\x20\x00\x00\x00\x00\x00\x01"),
			`{"d":[5.0,9007199254740993]}`},
		{`import "confluent/types/decimal.proto"; message M { optional confluent.type.Decimal d = 1; }`,
			[]byte("\x00\x0a\x05\x0a\x01\xfb\x18\x02"), `{"d":-0.05}`},
		{`syntax = "proto3"; message M { repeated TagsEntry tags = 1;
			message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }`,
			[]byte("\x00\x0a\x05\x0a\x01k\x10\x01"), `{"tags":{"k":1}}`},
		{`message M { optional sint32 a = 1 [default = -3]; optional bool b = 2; repeated group G = 3 { required bool c = 1; } }`,
			[]byte("\x00\x1b\x08\x01\x1c"), `{"a":-3,"b":null,"g":[{"c":true}]}`},
		{`syntax = "proto3"; import "buf/validate/validate.proto"; option (any).thing = 1;
			message M { int32 a = 1 [(confluent.field_meta) = { params: [{ key: "k" }] }, deprecated = true]; }`,
			[]byte{0}, `{"a":0}`},
		{`edition = "2023"; message M { int32 a = 1; int32 b = 2 [features.field_presence = IMPLICIT]; }`,
			[]byte{0}, `{"a":null,"b":0}`},
		{`edition = "2023"; option features = { field_presence: IMPLICIT }; message M { int32 a = 1; }
			service S { rpc A(.a.b.c.d.e.f.g.h.M) returns (.a.b.c.d.e.f.g.h.M) {}
			rpc B(.a.b.c.d.e.f.g.h.M) returns (.a.b.c.d.e.f.g.h.M) {} } package a.b.c.d.e.f.g.h;`, []byte{0}, `{"a":0}`},
		{withMap + "}", []byte{4, 0, 0}, `{"a":false}`},
		{withMap + "}", []byte{4, 0, 2}, `{"a":false}`},
		{withMap + "message B {} }", []byte{4, 0, 2}, "schema 1: " + errAmbiguous.Error()},
	} {
		f := newFakeRegistry(t)
		line := f.refer("line.proto", sr.Schema{Schema: `syntax = "proto3"; package shop;
			import "confluent/type/decimal.proto"; message Line { confluent.type.Decimal price = 1; }`})
		f.set(1, sr.Schema{Type: sr.TypeProtobuf, Schema: c.schema, References: []sr.SchemaReference{line}}, 0)
		if got := f.decode(1, c.body); got != c.want {
			t.Errorf("%s: got %s, want %s", c.schema, got, c.want)
		}
	}
}

// Each file imports the previous two publicly, so there are a trillion paths to the first.
func TestProtobufPublicImports(t *testing.T) {
	f := newFakeRegistry(t)
	refs := []sr.SchemaReference{
		f.refer("f0", sr.Schema{Schema: `syntax = "proto3"; package p; message First { bool a = 1; }`}),
		f.refer("f1", sr.Schema{Schema: `import public "f60";`}), // a cycle
	}
	for n := 2; n <= 60; n++ {
		text := fmt.Sprintf(`import public "f%d"; import public "f%d";`, n-1, n-2)
		refs = append(refs, f.refer(fmt.Sprint("f", n), sr.Schema{Schema: text}))
	}
	f.set(1, sr.Schema{Type: sr.TypeProtobuf, References: refs,
		Schema: `syntax = "proto3"; package q.r; import "f60"; message M { p.First first = 1; }`}, 0)
	if got := f.decode(1, []byte{0, 1<<3 | 2, 0}); got != `{"first":{"a":false}}` {
		t.Error(got)
	}
}

// A value gives the same JSON as the canonical form that the library makes of it.
func FuzzProtobufValue(f *testing.F) {
	withoutMaps := strings.NewReplacer("map<int32, float>", "repeated float", "google.protobuf.Struct", "Order")
	text := withoutMaps.Replace(protoOrder) // the library writes a map in random order
	file := compileFile(f, text)
	s, err := compile(sr.TypeProtobuf, []source{{text: text}})
	if err != nil {
		f.Fatal(err)
	}

	f.Add(encodeProto(f, compileFile(f, protoOrder), sampleOrder))
	f.Add(encodeProto(f, file, `deltas: [1, 2] rates: 1 parent { card: "a" extra { count {} } } at { seconds: 1 }`))

	f.Fuzz(func(t *testing.T, body []byte) {
		got, ok := checkDecoding(t, s, append([]byte{0}, body...))
		m := dynamicpb.NewMessage(file.Messages().Get(0))
		if !ok || proto.Unmarshal(body, m) != nil {
			return
		}

		canonical, _ := inFieldOrder.Marshal(m)
		if want, ok := checkDecoding(t, s, append([]byte{0}, canonical...)); ok && !bytes.Equal(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func FuzzProtobufSchema(f *testing.F) {
	f.Add(protoOrder, append([]byte{0}, encodeProto(f, compileFile(f, protoOrder), sampleOrder)...))
	f.Add(`package google.protobuf; message Value { repeated Timestamp t = 1; } message Timestamp {}`, []byte{0, 10, 0})
	f.Fuzz(func(t *testing.T, text string, body []byte) {
		if s, err := compile(sr.TypeProtobuf, []source{{text: text}}); err == nil && len(text) < 4<<10 {
			checkDecoding(t, s, body)
		}
	})
}
