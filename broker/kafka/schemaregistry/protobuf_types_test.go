package schemaregistry

import (
	"encoding/base64"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"queen/internal/testutil/heaptest"
)

func asDescriptor(t testing.TB, file protoreflect.FileDescriptor) string {
	encoded, err := proto.Marshal(protodesc.ToFileDescriptorProto(file))
	if err != nil {
		t.Fatal(err)
	}
	return base64.StdEncoding.EncodeToString(encoded)
}

// checkAgainstCompiler compares what is loaded from a text, and from its descriptor, with what a compiler makes of it.
func checkAgainstCompiler(t *testing.T, text string, want protoreflect.FileDescriptor) {
	for _, form := range []string{text, asDescriptor(t, want)} {
		got, err := loadProtobuf([]source{{text: form}})
		if err != nil {
			t.Fatalf("%.100s: %v", form, err)
		}
		c := comparison{T: t, same: map[*protoMessage]protoreflect.FullName{}}
		c.messages(got.messages, want.Messages())
	}
}

type comparison struct {
	*testing.T
	same map[*protoMessage]protoreflect.FullName
}

func (c comparison) messages(got []*protoMessage, want protoreflect.MessageDescriptors) {
	if len(got) != want.Len() {
		c.Fatalf("got %d messages, want %d", len(got), want.Len())
	}
	for i, m := range got {
		c.message(m, want.Get(i))
	}
}

func (c comparison) message(got *protoMessage, want protoreflect.MessageDescriptor) {
	if name, seen := c.same[got]; seen {
		if name != want.FullName() {
			c.Fatalf("got the type %s, want %s", name, want.FullName())
		}
		return
	}
	c.same[got] = want.FullName()
	if len(got.fields) != want.Fields().Len() || got.isMapEntry != want.IsMapEntry() {
		c.Fatalf("%s: got %+v", want.FullName(), got)
	}
	for i, field := range got.fields {
		c.field(field, want.Fields().Get(i))
	}
	c.messages(got.nested, want.Messages())
}

func (c comparison) field(got *protoField, want protoreflect.FieldDescriptor) {
	oneof := noOneof
	if o := want.ContainingOneof(); o != nil && !o.IsSynthetic() {
		oneof = o.Index()
	}
	if got.name != string(want.Name()) || got.number != want.Number() || got.kind != want.Kind() ||
		got.oneof != oneof || got.repeated != (want.Cardinality() == protoreflect.Repeated) ||
		(got.hasPresence && !got.repeated) != want.HasPresence() || (got.byDefault != nil) != want.HasDefault() {
		c.Fatalf("%s: got %+v", want.FullName(), got)
	}
	if want.Message() != nil {
		c.message(got.message, want.Message())
	}
	if want.Enum() != nil && len(got.enum.numbers) != want.Enum().Values().Len() {
		c.Fatalf("%s: got %+v", want.FullName(), got.enum)
	}
}

func TestProtobufTypesAreThoseOfACompiler(t *testing.T) {
	for _, text := range []string{
		protoOrder,
		`syntax = "proto3"; package a.b; message T { message a { message T {} } a.T x = 1; .a.b.T y = 2; b.T z = 3; }
		message U { T outer = 1; message V { enum T { A = 0; B = -1; } T inner = 1; map<string, T> T_map = 2; } }
		message W { optional int32 a = 1; oneof o { int32 b = 2; } int32 T = 3; T t2 = 4; map<bool, U.V> U = 5; }
		message group {} message X { .a.b.group g = 1; reserved 2 to 4; reserved "h"; }`,
		`message M { required int32 a = 1; oneof o { group G = 2 { optional M m = 1; } } extensions 9 to max;
		extend M { optional group E = 9 {} optional int32 e2 = 10; } message N {} map<int32, N> n = 3; }
		extend M { repeated group Top = 11 {} } message Last { optional Top top = 1; }`,
		`edition = "2023"; option features.message_encoding = DELIMITED; option features.field_presence = IMPLICIT;
		message M { M a = 1; M b = 2 [features.message_encoding = LENGTH_PREFIXED]; map<int32, M> c = 3; int32 d = 4;
		int32 e = 5 [features = { field_presence: EXPLICIT }]; oneof o { int32 f = 6; } repeated M g = 7;
		int32 h = 8 [features.field_presence = LEGACY_REQUIRED]; M i = 9 [features = { message_encoding: 1 }]; }`,
		"\ufeff// é '\nmessage/* \" \n */M { optional string a = 1 [default = '/*\\'//']; /**/ } // é",
		`import "google/protobuf/any.proto"; import "google/protobuf/api.proto"; import "google/protobuf/empty.proto";
		import "google/protobuf/field_mask.proto"; import "google/protobuf/descriptor.proto"; package google.protobuf;
		message M { optional Any a = 1; optional Api b = 2; optional Empty c = 3; optional FieldMask d = 4; }`,
	} {
		checkAgainstCompiler(t, text, compileFile(t, text))
	}
}

func TestProtobufDefaults(t *testing.T) {
	const text = `enum E { option allow_alias = true; A = 1; B = -2; C = -2; } message M {
		optional sint64 a = 1 [default = -0x10]; optional fixed64 b = 2 [default = 18446744073709551615];
		optional float c = 3 [default = 0.1]; optional double d = 4 [default = -inf];
		optional double e = 5 [default = 7];
		optional bool f = 6 [default = true]; optional string g = 7 [default = "a\"" 'é\n'];
		optional bytes h = 8 [default = "\0\xff'\"\\é"]; optional E i = 9 [default = C];
		optional uint32 j = 10 [default = 4294967295]; optional sfixed32 k = 11 [default = -1]; }`
	const want = `{"a":-16,"b":18446744073709551615,"c":0.1,"d":null,"e":7.0,"f":true,"g":"a\"é\n",` +
		`"h":"AP8nIlzDqQ==","i":"B","j":4294967295,"k":-1}`
	f := newFakeRegistry(t)
	for i, form := range []string{text, asDescriptor(t, compileFile(t, text))} {
		f.set(uint32(1+i), sr.Schema{Type: sr.TypeProtobuf, Schema: form}, 0)
		if got := f.decode(uint32(1+i), []byte{0}); got != want {
			t.Errorf("schema %d: got %s, want %s", i, got, want)
		}
	}
}

func TestProtobufTypeOfAnIndirectImportIsNotVisible(t *testing.T) {
	root, err := loadProtobuf([]source{
		{name: "hidden", text: `package a.b; message T { optional bool wrong = 1; }`},
		{name: "direct", text: `package a; import "hidden"; message T { optional bool right = 1; }`},
		{text: `package a.b; import "direct"; message M { optional T t = 1; }`},
	})
	if err != nil || root.messages[0].fields[0].message.fields[0].name != "right" {
		t.Fatalf("T is not that of the direct import (error: %v)", err)
	}
}

func TestProtobufBlockCommentMustBeClosed(t *testing.T) {
	for comment, valid := range map[string]bool{"/**/": true, "// /*": true, "/*/": false, "/* message B {}": false} {
		if _, err := loadProtobuf([]source{{text: "message A {} " + comment}}); (err == nil) != valid {
			t.Errorf("a schema that ends with %q: got the error %v, want valid = %t", comment, err, valid)
		}
	}
}

func TestProtobufMemoryIncludesBuiltInFiles(t *testing.T) {
	const text = `import "google/protobuf/descriptor.proto";
		message M { optional google.protobuf.FileDescriptorSet a = 1; }`
	var schemas []*schema
	counted, before := 0, int(heaptest.Live())
	for range 200 {
		s, err := compile(sr.TypeProtobuf, []source{{text: text}})
		if err != nil {
			t.Fatal(err)
		}
		schemas = append(schemas, s)
		counted += s.memory
	}
	if kept := int(heaptest.Live()) - before; kept > counted {
		t.Errorf("the schemas keep %d bytes, and count %d", kept, counted)
	}
	runtime.KeepAlive(schemas)
}

func repeatf(n int, format string) string {
	var b strings.Builder
	for i := 1; i <= n; i++ {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

// A compiler takes minutes for each of these schemas.
func BenchmarkHostileProtobufSchemas(b *testing.B) {
	long := strings.Repeat("n", 9500)
	var chain []source
	for i := 1; i < 100; i++ {
		chain = append(chain, source{name: fmt.Sprint(long, i), text: fmt.Sprintf(`import public "%s%d";`, long, i-1)})
	}
	chain[0].text = "message T {}"
	deep := "package " + strings.Repeat("nnnnnnnnnnnnnn.", 30) + "p;"

	for name, text := range map[string]string{
		"maps":     "message M {" + repeatf(5900, "map<int32, M> "+long[:150]+"%[1]d = %[1]d;") + "}",
		"imports":  deep + `import "` + long + `99"; message M {` + repeatf(18_000, "T f%[1]d = %[1]d;") + "}",
		"comments": "message M {}" + strings.Repeat("/**/;", 190_000),
		"one name": "message M {" + repeatf(18_000, "optional bool a = %d;") + "}",
		"reserved": "/*" + strings.Repeat(long, 50) + "*/ message M { reserved " + repeatf(50_000, `"a%d",`) + `"a"; }`,
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				_, err := loadProtobuf(append(chain, source{text: `syntax = "proto3";` + text}))
				if err != nil && !strings.Contains(err.Error(), "another field has its name") {
					b.Fatal(err)
				}
			}
		})
	}
}
