package audit

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"queen/internal/iceberg"
	"queen/internal/lake"
	"queen/stages/typed"
)

const decimalsAndDate = `{"name":"small","type":"decimal(9,2)"},{"name":"large","type":"decimal(18,2)"},
	{"name":"day","type":"date"}`

func TestCellsOfDecimalsAndDates(t *testing.T) {
	money, zeros := typed.Decimal(5, 2), strings.Repeat("0", 1<<20)
	for _, c := range []struct {
		t           typed.ColumnType
		field, want string
	}{
		{money, `42`, "42.00"},
		{money, `"1.75e1"`, "17.50"},
		{money, `"1\u002e5"`, "1.50"},
		{money, `59.970000000000006`, "59.97"},
		{money, `-0.005`, "-0.01"},
		{money, `-0.0049`, "0.00"},
		{money, `999.994`, "999.99"},
		{money, `999.995`, "NULL"},
		{money, `"007"`, "NULL"},
		{money, `true`, "NULL"},
		{money, `1e100000000`, "NULL"},
		{money, `1e-100000000`, "0.00"},
		{money, `0e99999999999999999999`, "0.00"},
		{money, "1" + zeros, "NULL"},
		{money, "1" + zeros + "e-1048576", "1.00"},
		{money, "0." + zeros + "1e1048577", "1.00"},
		{money, "1e" + zeros + "2", "100.00"},
		{typed.Decimal(18, 0), `-999999999999999999.4`, "-999999999999999999"},
		{typed.Decimal(18, 0), `999999999999999999.9`, "NULL"},
		{typed.Decimal(18, 18), `5e-19`, "0.000000000000000001"},
		{typed.Date, `"0001-01-01"`, "0001-01-01"},
		{typed.Date, `"1969-12-31"`, "1969-12-31"},
		{typed.Date, `"9999-12-31"`, "9999-12-31"},
		{typed.Date, `"0000-12-31"`, "NULL"},
		{typed.Date, `"2026-02-30"`, "NULL"},
		{typed.Date, `"2026-01-12T00:00:00Z"`, "NULL"},
		{typed.Date, `20465`, "NULL"},
	} {
		column := typed.LakeColumn{Column: typed.Column{Type: c.t}, Version: typed.HoldsJSON}
		if got := formatCell(cellOf([]byte(c.field), &column), c.t); got != c.want {
			t.Errorf("%.40s as %s: got %s, want %s", c.field, c.t, got, c.want)
		}
	}
}

func TestVerifyComparesDecimalsAndDatesWithThePayloads(t *testing.T) {
	window := typedWindow{option: decimalsAndDate, payloads: []string{
		`{"small":-1.29,"large":"1.28","day":"1965-03-01","price":0.05,"due":"2026-01-12"}`,
		`{"small":9999999.99,"large":-9999999999999999.99,"day":"9999-12-31"}`,
		`{"small":9999999.995,"large":1e100000000,"day":"2026-02-30"}`,
		`{}`,
	}}
	if _, problems := verify(t, typedLake(t, nil, window), Options{}); len(problems) > 0 {
		t.Errorf("a correct lake: %s", strings.Join(problems, "\n"))
	}

	for want, change := range map[string]func(m *lake.Manifest){
		"row 1 has -1.29 in column small, but its payload gives 0.05": func(m *lake.Manifest) {
			m.Columns[0].Path = []string{"price"}
		},
		"row 1 has 1965-03-01 in column day, but its payload gives 2026-01-12": func(m *lake.Manifest) {
			m.Columns[2].Path = []string{"due"}
		},
		"expected [{6 small decimal(9,3)}":    func(m *lake.Manifest) { m.Columns[0].Type = typed.Decimal(9, 3) },
		`other values in column "large" than`: func(m *lake.Manifest) { m.Columns[1].Stats.Max[0]-- },
		`other values in column "day" than`:   func(m *lake.Manifest) { m.Columns[2].Stats.Min[0]++ },
		`has 1 mismatches in column "day"`:    func(m *lake.Manifest) { m.Columns[2].Mismatches = 0 },
	} {
		_, problems := verify(t, typedLake(t, change, window), Options{})
		if !strings.Contains(strings.Join(problems, "\n"), want) {
			t.Errorf("%q is not among\n%s", want, strings.Join(problems, "\n"))
		}
	}
}

func TestVerifyComparesBoundsOfDecimalsAndDates(t *testing.T) {
	newLake := func() *tableLake {
		l := newTableLake(t)
		l.payload = `{"small":-1.29,"large":1.28,"day":"1965-03-01"}`
		l.columns = typed.NextColumns(nil, parseColumns(t, decimalsAndDate), firstDay)
		return l
	}

	const firstVersion = tableDir + "v1.metadata.json"
	l := newLake()
	l.publish(1)
	metadata := l.memStore[firstVersion]
	l.publish(2)
	l.mustBeClean()
	compactor{tableLake: l}.compact()
	l.mustBeClean()

	for i, c := range l.columns {
		// For a long, the publisher writes the eight little-endian bytes of the stats.
		l := newLake()
		l.distort = func(_ uint64, w *iceberg.Window, o []iceberg.Object) []iceberg.Object {
			w.Columns = slices.Clone(w.Columns)
			w.Columns[i].Type = typed.Long
			return o
		}
		l.publish(1)
		l.memStore[firstVersion] = metadata // with the true types
		if problems, _ := l.audit(); !strings.Contains(problems, "with other bounds than its manifest") {
			t.Errorf("%s of an object: %q", c.Type, problems)
		}

		l = newLake()
		l.publish(3)
		compactor{tableLake: l, changeStats: func(s []typed.ColumnStats) { s[i].Min[0]-- }}.compact()
		if problems, _ := l.audit(); !strings.Contains(problems, "bounds that exclude some of its records") {
			t.Errorf("%s of a compacted file: %q", c.Type, problems)
		}
	}
}

func TestBoundsOfDecimalsAndDatesHaveOneEncoding(t *testing.T) {
	money := typed.Decimal(18, 2)
	for _, c := range []struct {
		t     typed.ColumnType
		value int64
		right string
		wrong []string
	}{
		{money, 0, "00", []string{"", "0000"}},
		{money, 127, "7f", []string{"007f"}},
		{money, 128, "0080", []string{"80", "8000"}},
		{money, -128, "80", []string{"ff80"}},
		{money, -129, "ff7f", []string{"7f", "7fff"}},
		{money, 999_999_999_999_999_999, "0de0b6b3a763ffff", []string{"010de0b6b3a763ffff"}},
		{typed.Date, 1, "01000000", []string{"01", "00000001"}},
		{typed.Date, -2, "feffffff", []string{"fe", "ffffffff"}},
	} {
		value := longBound(c.value)
		for _, text := range append(c.wrong, hex.EncodeToString(value), c.right) {
			bound, _ := hex.DecodeString(text)
			if got := isBound(bound, c.t, value, false); got != (text == c.right) {
				t.Errorf("%q as the bound %d of a %s: got %v", text, c.value, c.t, got)
			}
		}
	}
}
