package schemaregistry

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protowire"

	"queen/encode/extract"
	"queen/stages/record"
	"queen/stages/typed"
)

// cellOf decodes a value, and returns what a column stores for it: the unscaled value of a decimal,
// the days since 1970 of a date, "NULL" or "mismatch".
func cellOf(t *testing.T, schema sr.Schema, body []byte, columnType typed.ColumnType, path string) string {
	t.Helper()
	f := newFakeRegistry(t)
	f.set(1, schema, 0)
	decoded := f.decode(1, body)
	if !strings.HasPrefix(decoded, "{") {
		t.Fatalf("%s with %x: %s", schema.Schema, body, decoded)
	}

	column := typed.Column{Name: "c", Type: columnType, Path: strings.Split(path, ".")}
	payload := record.EnvelopePrefix + `1,"value":` + decoded + "}"
	for _, v := range extract.New(typed.NextColumns(nil, []typed.Column{column}, 1)).Extract([]byte(payload)) {
		switch v.State {
		case extract.Present:
			return fmt.Sprint(int64(v.Bits))
		case extract.Mismatch:
			return "mismatch"
		}
	}
	return "NULL"
}

func TestAvroFillsDecimalAndDateColumns(t *testing.T) {
	const (
		asBytes = `{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}`
		asFixed = `{"type":"fixed","name":"f","size":8,"logicalType":"decimal","precision":18,"scale":2}`
		finer   = `{"type":"bytes","logicalType":"decimal","precision":9,"scale":3}`
		whole   = `{"type":"bytes","logicalType":"decimal","precision":9}`
	)
	money, date := typed.Decimal(18, 2), logical("int", "date")
	long := func(n int64) []byte { return binary.AppendVarint(nil, n) }
	fixed := func(n int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

	for _, c := range []struct {
		field  string
		body   []byte
		column typed.ColumnType
		want   string
	}{
		{asBytes, []byte{4, 0x00, 0x80}, money, "128"},
		{asBytes, []byte{4, 0xff, 0x7f}, money, "-129"},
		{asBytes, []byte{2, 0}, money, "0"},
		{asBytes, slices.Concat(long(8), fixed(1e18)), money, "mismatch"},
		{asFixed, fixed(-5), money, "-5"},
		{asFixed, fixed(1e18 - 1), money, "999999999999999999"},
		{asFixed, fixed(1 - 1e18), money, "-999999999999999999"},
		{finer, []byte{2, 0xf1}, money, "-2"}, // -0.015
		{whole, []byte{2, 42}, money, "4200"},
		{`["null",` + asBytes + `]`, []byte{2, 2, 0x80}, money, "-128"},
		{`["null",` + asFixed + `]`, slices.Concat(long(1), fixed(-129)), money, "-129"},
		{`["null",` + asFixed + `]`, long(0), money, "NULL"},
		{date, long(20465), typed.Date, "20465"},
		{date, long(-1), typed.Date, "-1"},
		{date, long(-719162), typed.Date, "-719162"}, // 0001-01-01
		{date, long(2932896), typed.Date, "2932896"}, // 9999-12-31
		{date, long(math.MaxInt32), typed.Date, "NULL"},
		{`["null",` + date + `]`, slices.Concat(long(1), long(-1767)), typed.Date, "-1767"},
		{`"int"`, long(20465), typed.Date, "mismatch"},
	} {
		schema := sr.Schema{Schema: `{"type":"record","name":"r","fields":[{"name":"a","type":` + c.field + `}]}`}
		if got := cellOf(t, schema, c.body, c.column, "a"); got != c.want {
			t.Errorf("%s with %x: got %s, want %s", c.field, c.body, got, c.want)
		}
	}
}

func TestProtobufFillsDecimalAndDateColumns(t *testing.T) {
	schema := sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3";
		import "confluent/type/decimal.proto"; import "google/type/decimal.proto"; import "google/type/date.proto";
		message M { confluent.type.Decimal confluent = 1; google.type.Decimal google = 2; google.type.Date day = 3; }`}
	nested := func(n protowire.Number, parts ...[]byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), slices.Concat(parts...))
	}
	integer := func(n protowire.Number, value int64) []byte {
		return protowire.AppendVarint(protowire.AppendTag(nil, n, protowire.VarintType), uint64(value))
	}
	confluent := func(unscaled, scale int64) []byte {
		return nested(1, nested(1, binary.BigEndian.AppendUint64(nil, uint64(unscaled))), integer(3, scale))
	}
	google := func(text string) []byte { return nested(2, nested(1, []byte(text))) }
	day := func(y, m, d int64) []byte { return nested(3, integer(1, y), integer(2, m), integer(3, d)) }

	money := typed.Decimal(18, 2)
	for _, c := range []struct {
		body       []byte
		column     typed.ColumnType
		path, want string
	}{
		{confluent(-129, 2), money, "confluent", "-129"},
		{confluent(1e18-1, 2), money, "confluent", "999999999999999999"},
		{confluent(1e18, 2), money, "confluent", "mismatch"},
		{confluent(42, 0), money, "confluent", "4200"},
		{confluent(-42, -3), money, "confluent", "-4200000"},
		{confluent(19995, 3), money, "confluent", "2000"},
		{nested(1), money, "confluent", "0"},
		{nil, money, "confluent", "NULL"},
		{google("-9999999999999999.99"), money, "google.value", "-999999999999999999"},
		{google("1.75E+1"), money, "google.value", "1750"},
		{google(".5"), money, "google.value", "mismatch"}, // not a number in JSON
		{google("17.50"), money, "google", "mismatch"},
		{day(2026, 1, 12), typed.Date, "day", "20465"},
		{day(1965, 3, 1), typed.Date, "day", "-1767"},
		{day(1, 1, 1), typed.Date, "day", "-719162"},
		{day(0, 3, 1), typed.Date, "day", "mismatch"},    // an anniversary
		{day(2026, 3, 0), typed.Date, "day", "mismatch"}, // a month
		{nil, typed.Date, "day", "NULL"},
	} {
		if got := cellOf(t, schema, append([]byte{0}, c.body...), c.column, c.path); got != c.want {
			t.Errorf("%s with %x: got %s, want %s", c.path, c.body, got, c.want)
		}
	}
}
