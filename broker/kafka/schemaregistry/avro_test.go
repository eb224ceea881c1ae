package schemaregistry

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"strings"
	"testing"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/sr"
)

func logical(kind, name string) string { return `{"type":"` + kind + `","logicalType":"` + name + `"}` }

const (
	avroDecimal = `{"type":"bytes","logicalType":"decimal","precision":40,"scale":2}`
	avroTree    = `{"type":"record","name":"Tree","namespace":"a.b","fields":[
		{"name":"kind","type":{"type":"enum","name":"Kind","symbols":["OAK","ELM"]}},
		{"name":"other","type":["null","Kind","double","string"]},
		{"name":"prices","type":{"type":"map","values":` + avroDecimal + `}},
		{"name":"children","type":{"type":"array","items":"a.b.Tree"}}]}`
)

func encodeAvro(t testing.TB, schema string, value any) []byte {
	s, err := avro.Parse(schema)
	if err != nil {
		t.Fatal(err)
	}
	body, err := s.Encode(value)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func sampleTree() map[string]any {
	leaf := map[string]any{"kind": "OAK", "other": nil, "prices": map[string]any{}, "children": []any{}}
	prices := map[string]any{`"`: big.NewRat(-5, 100)}
	return map[string]any{"kind": "ELM", "other": 2.5, "prices": prices, "children": []any{leaf, leaf}}
}

func TestAvroValues(t *testing.T) {
	long := func(n int64) []byte { return binary.AppendVarint(nil, n) }
	large, _ := new(big.Rat).SetString("12345678901234567890123456.70")
	const leaf = `{"kind":"OAK","other":null,"prices":{},"children":[]}`

	doubling := `"null"` // each record has the previous one twice
	for n, name := 0, doubling; n < 40; n++ {
		doubling = fmt.Sprintf(`{"type":"record","name":"r%d","fields":[{"name":"a","type":%s,"default":{}},
			{"name":"b","type":%s,"default":{}}]}`, n, doubling, name)
		name = fmt.Sprintf(`"r%d"`, n)
	}

	const invalid = "schema 1: the value does not match its schema"
	for _, c := range []struct {
		schema string
		body   []byte
		want   string
	}{
		{avroTree, encodeAvro(t, avroTree, sampleTree()),
			`{"kind":"ELM","other":2.5,"prices":{"\"":-0.05},"children":[` + leaf + "," + leaf + "]}"},
		{`"long"`, long(math.MinInt64), "-9223372036854775808"},
		{`"float"`, encodeAvro(t, `"float"`, float32(0.1)), "0.1"},
		{`"double"`, encodeAvro(t, `"double"`, math.NaN()), "null"},
		{`"double"`, encodeAvro(t, `"double"`, 1e18), "1e+18"},
		{`"double"`, encodeAvro(t, `"double"`, 5.0), "5.0"},
		{`{"type":"bytes","logicalType":"decimal","precision":9}`, []byte{5}, "5"},
		{`"string"`, []byte("\x06a\xff\n"), "\"a\ufffd\\n\""},
		{`"bytes"`, []byte{0xff, 0}, `"/wA="`},
		{`{"type":"fixed","name":"f","size":2}`, []byte{0xff, 0}, `"/wA="`},
		{`["null",` + avroDecimal + `]`, encodeAvro(t, `["null",`+avroDecimal+`]`, large), large.FloatString(2)},
		{logical("int", "date"), long(-1), `"1969-12-31"`},
		{logical("int", "time-millis"), long(3_723_004), `"01:02:03.004"`},
		{logical("long", "timestamp-millis"), long(1768208400500), `"2026-01-12T09:00:00.5Z"`},
		{logical("long", "timestamp-micros"), long(-1), `"1969-12-31T23:59:59.999999Z"`},
		{logical("long", "timestamp-micros"), long(math.MaxInt64), "null"},
		{logical("long", "local-timestamp-nanos"), long(1), `"1970-01-01T00:00:00.000000001"`},
		{logical("long", "of-a-later-version"), long(7), "7"},
		{`{"type":"fixed","name":"f","size":16,"logicalType":"uuid"}`, []byte("0123456789abcdef"),
			`"30313233-3435-3637-3839-616263646566"`},
		{avroLong.Schema, []byte{3, 4, 2, 4, 2, 6, 0}, "[1,2,3]"}, // the first block has its size
		{avroDecimal, []byte{127}, "1.27"},
		{logical("int", "time-millis"), long(86_400_000), "null"},
		{`[{"type":"bytes","logicalType":"decimal","scale":2}]`, []byte{0, 2, 127}, `"fw=="`},
		{`{"type":"record","name":"r","namespace":"my-db.core","fields":[
			{"name":"größe","type":"string","default":null,"order":"UP"},
			{"name":"a-b","type":{"type":{"type":"enum","name":"e","namespace":null,"symbols":["x-y"]}}},
			{"name":"c","type":"my-db.core.e"}]}`, []byte{0, 0, 0}, `{"größe":"","a-b":"x-y","c":"x-y"}`},
		{doubling, nil, "schema 1: " + errTooLarge.Error()},
		{`"long"`, []byte{2, 2}, invalid},
		{`"string"`, []byte{6, 'a'}, invalid},
		{`["null","long"]`, []byte{4}, invalid},
		{avroLong.Schema, long(math.MinInt64), invalid},
		{`{"type":"record","name":"r","fields":[{"name":"r","type":["null","r"]}]}`,
			[]byte(strings.Repeat("\x02", 1000) + "\x00"), "schema 1: " + errTooDeep.Error()},
		{`{"type":"array","items":{"type":"array","items":"null"}}`,
			append(long(1000), strings.Repeat("\xd0\x0f\x00", 1000)+"\x00"...), "schema 1: " + errTooLarge.Error()},
	} {
		f := newFakeRegistry(t)
		f.set(1, sr.Schema{Schema: c.schema}, 0)
		if got := f.decode(1, c.body); got != c.want {
			t.Errorf("%s with %.20q: got %.200s, want %s", c.schema, c.body, got, c.want)
		}
	}
}

func TestAvroReferences(t *testing.T) {
	f := newFakeRegistry(t)
	money := f.refer("shop.Money", sr.Schema{Schema: `{"type":"fixed","name":"shop.Money","size":1,
		"logicalType":"decimal","precision":2,"scale":1}`})
	line := f.refer("shop.Line", sr.Schema{References: []sr.SchemaReference{money},
		Schema: `{"type":"record","name":"Line","namespace":"shop","fields":[{"name":"price","type":"Money"}]}`})
	f.set(1, sr.Schema{References: []sr.SchemaReference{line, money}, Schema: `{"type":"record","name":"Order",
		"fields":[{"name":"line","type":"shop.Line"},{"name":"total","type":"shop.Money"}]}`}, 0)
	f.set(2, sr.Schema{References: []sr.SchemaReference{line}, Schema: `["null","shop.Line"]`}, 0)
	got := f.decode(1, []byte{15, 25}) + f.decode(2, []byte{2, 1})
	if got != `{"line":{"price":1.5},"total":2.5}{"price":0.1}` {
		t.Error(got)
	}
}

// checkDecoding fails if a value makes a schema write invalid JSON, or much more than its limit.
func checkDecoding(t *testing.T, s *schema, body []byte) (text []byte, ok bool) {
	const limit = 16 << 10
	var w writer
	w.reset(limit)
	err := w.run(s, body)
	if len(w.out) > 2*limit || (err == nil && !json.Valid(w.out)) {
		t.Errorf("%d bytes, and the error %v: %.500s", len(w.out), err, w.out)
	}
	return w.out, err == nil
}

func FuzzAvro(f *testing.F) {
	f.Add(avroTree, encodeAvro(f, avroTree, sampleTree()))
	f.Add(`{"type":"array","items":[`+logical("int", "date")+","+logical("long", "timestamp-nanos")+"]}", []byte{2, 0, 9, 0})
	f.Fuzz(func(t *testing.T, text string, body []byte) {
		if s, err := compile(sr.TypeAvro, []source{{text: text}}); err == nil && len(text) < 4<<10 {
			checkDecoding(t, s, body)
		}
	})
}
