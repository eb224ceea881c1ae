package audit

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"queen/encode/extract"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

const typedStart = record.Micros(1791007200000000)

// typedWindow describes a window of typedLake.
type typedWindow struct {
	format   string // parquet by default
	option   string // the queue option `columns`, without its brackets
	payloads []string
}

// typedLake returns a lake whose window k starts k-1 seconds after typedStart. change, which may be
// nil, can alter each manifest.
func typedLake(t testing.TB, change func(m *lake.Manifest), windows ...typedWindow) memStore {
	t.Helper()
	store := memStore{}
	var columns []typed.LakeColumn
	offset := int64(0)
	for i, w := range windows {
		start := typedStart + record.Micros(i)*1_000_000
		columns = typed.NextColumns(columns, parseColumns(t, w.option), start)
		m := lake.Manifest{
			Sink: "default", Tenant: tenant, Queue: "orders", K: uint64(i + 1), Start: start, End: start + 1_000_000,
			Format: "parquet", Compression: "zstd", Layout: "merged", Records: int64(len(w.payloads)), Partitions: 1,
			MinTS: &start, MaxTS: &start, CommittedAt: lake.FormatTime(start),
		}
		for _, c := range columns {
			m.Columns = append(m.Columns, lake.Column{LakeColumn: c})
		}

		var rows []lake.Row
		var lines []byte
		for _, payload := range w.payloads {
			row := lake.Row{Partition: "p", Offset: offset, TxID: "t", TS: start, Payload: []byte(payload)}
			offset++
			rows = append(rows, row)
			lines = appendLine(lines, row)
			for _, v := range extract.New(columns).Extract(row.Payload) {
				if v.State == extract.Mismatch && w.format == "" {
					m.Columns[v.Column].Mismatches++
				}
			}
		}

		object, stats := packParquetWithStats(t, "zstd", "orders", rows, columns)
		if w.format != "" {
			m.Format = w.format
			object = packZstd(t, string(lines))
			stats = nil
		}
		for i := range stats {
			m.Columns[i].Stats = &stats[i]
		}

		o := lake.DataObject{Bytes: int64(len(object)), Records: m.Records}
		o.SHA256 = fmt.Sprintf("%x", sha256.Sum256(object))
		o.Key = m.ObjectKey("queen", o, lake.Key{Hour: true})
		m.Objects = []lake.DataObject{o}
		m.Bytes = o.Bytes
		m.Writer = writerOf(t, m)
		if change != nil {
			change(&m)
		}

		store[o.Key] = object
		store[fmt.Sprintf("%s%010d.json", manifestDir, m.K)] = encodeManifest(m)
	}
	return store
}

func parseColumns(t testing.TB, option string) []typed.Column {
	t.Helper()
	columns, err := typed.ParseColumns([]byte("[" + option + "]"))
	if err != nil {
		t.Fatal(err)
	}
	return columns
}

// changingColumns returns windows in which columns are added, the format changes, and the name n
// returns with another type.
func changingColumns() []typedWindow {
	payloads := []string{`{"n":1,"m":2,"o":{"s":"a"}}`, `{"n":"1","m":"2"}`, `{"n":1.5,"m":2.5,"o":[]}`, "null"}
	const n, s = `{"name":"n","type":"long"}`, `{"name":"select","type":"string","from":"value","path":["o","s"]}`
	return []typedWindow{
		{payloads: payloads},
		{payloads: payloads, option: n},
		{payloads: payloads, option: n + "," + s},
		{payloads: payloads, option: n + "," + s, format: "jsonl"},
		{payloads: payloads, option: `{"name":"n","type":"double"}`},
	}
}

func TestLakeWithTypedColumnsIsValidAndReadable(t *testing.T) {
	store := typedLake(t, nil, changingColumns()...)
	if s, problems := verify(t, store, Options{}); len(problems) > 0 || s.Records != 20 {
		t.Errorf("%s\n%s", s, strings.Join(problems, "\n"))
	}
	var out strings.Builder
	_, err := lake.Cat(t.Context(), store, allQueues, lake.Filter{}, &out)
	if err != nil || strings.Count(out.String(), `"payload":{"n":"1","m":"2"}}`) != 5 {
		t.Errorf("cat: %v\n%s", err, &out)
	}
	delete(store, manifestDir+"0000000001.json") // the first manifest that remains has an old column
	delete(store, manifestDir+"0000000002.json")
	if _, problems := verify(t, store, Options{}); len(problems) > 0 {
		t.Errorf("after expiry: %s", strings.Join(problems, "\n"))
	}
}

func TestVerifyReportsWrongTypedColumns(t *testing.T) {
	for want, change := range map[string]func(m *lake.Manifest){
		"row 1 has 1 in column n, but its payload gives 2": func(m *lake.Manifest) {
			m.Columns[0].Path = []string{"m"}
		},
		"row 1 has 1 in column n, but its payload gives NULL": func(m *lake.Manifest) {
			m.Columns[0].Path = []string{"x"}
		},
		`has 1 mismatches in column "n", its manifest says 2`: func(m *lake.Manifest) { m.Columns[0].Mismatches = 2 },
		`other values in column "n" than`:                     func(m *lake.Manifest) { m.Columns[0].Stats.Nulls-- },
		`other values in column "select" than`:                func(m *lake.Manifest) { m.Columns[1].Stats.Max[0]-- },
		`column "n" has -1 mismatches`:                        func(m *lake.Manifest) { m.Columns[0].Mismatches = -1 },
		"the id 6, which had another definition":              func(m *lake.Manifest) { m.Columns[0].Since++ },
		"which had another definition up to window 2": func(m *lake.Manifest) {
			m.Columns[0].Version = typed.Lenient
		},
		`the new column "select" has since`:       func(m *lake.Manifest) { m.Columns[1].Since-- },
		"expected [{6 n long} {8 select string}]": func(m *lake.Manifest) { m.Columns[1].ID++ },
		"expected [{6 n long} {7 select long}]":   func(m *lake.Manifest) { m.Columns[1].Type = typed.Long },
		"lacks a column of window 2":              func(m *lake.Manifest) { m.Columns = nil },
		"the path must have 1 to 8 names":         func(m *lake.Manifest) { m.Columns[1].Path = nil },
	} {
		store := typedLake(t, func(m *lake.Manifest) {
			if m.K == 3 {
				change(m)
			}
		}, changingColumns()[:3]...)
		if _, problems := verify(t, store, Options{}); !strings.Contains(strings.Join(problems, "\n"), want) {
			t.Errorf("%q is not among\n%s", want, strings.Join(problems, "\n"))
		}
	}
}

// difficultValues returns JSON values at the edges of the types.
func difficultValues() []string {
	values := strings.Fields(`null true false 0 -0 -0.0 5 5.0 5e0 -7 0.1 1e400 -1e400 1e-400 9007199254740993
		9223372036854775807 9223372036854775808 -9223372036854775808 -9223372036854775809 99999999999999999999
		1768208400.000001 -1999 2.5 -62135596800 -62135596800.0 -62135596801 253402300799 253402300800000 1e308
		"" "5" "true" "null" "NaN" "Infinity" "é\u00e9\n\u0000" "\ud83d\ude00" "\ud83d" "\uDE00\ud83d"
		"\\ud83d" "\ufffd" [] [5] {} {"a":5} "2026-01-12" "007" "-0" "7.0" "7." "+7" "1E2" "1e400" "0x10" "1_0"
		"\u0037" "7\n" "false" "True" "9223372036854775808" 9007199254740991.0 9007199254740992.0`)

	for _, at := range []string{
		"2026-01-12T10:00:00Z", "2026-01-12t10:00:00.5z", "2026-01-12T10:00:00.1234567891234567891-01:30",
		"1969-12-31T23:59:59.9999999Z", "2024-02-29T00:00:00+23:59", "2025-02-29T00:00:00Z", "2026-13-01T00:00:00Z",
		"2026-00-00T00:00:00Z", "2026-01-12 10:00:00Z", "2026-01-12T10:00:00", "2026-01-12T24:00:00Z",
		"2026-01-12T1:00:00Z", "2016-12-31T23:59:60Z", "2026-01-12T10:00:00,5Z", "2026-01-12T10:00:00+24:00",
		`2026-01-12T10:00:00Z\n`, "0001-01-01T00:00:00Z", "0001-01-01T00:00:00+01:00", "0000-12-31T23:30:00-01:00",
		"9999-12-31T23:59:59.999999Z", "9999-12-31T23:59:59-01:00",
		"2026-01-12 10:00:00.5-05", "2026-01-12T10:00+0530", "2026-01-12T10:00Z[UTC]", "2026-01-12T10:00.5Z",
		"2026-01-12 10:00:00 +0100 CET m=+0.5", "2026-01-12 10:00:00 UTC", "2026-01-12 10:00:00 UTC +0100",
		"2026-01-12 10:00:00+0100 CET", "2026-01-12 10:00:00 CET", "2026-01-12T10:00:00+01:00[é]",
		"Mon, 12 Jan 2026 10:00:00 +0100 (CET)", "2 Jan 2026 10:00 UT", "Fri, 2 Jan 2026 10:00:00 GMT",
		"Mon Jan 12 2026 10:00:00 GMT+0100 (é (a)\\n)", `Mon Jan 12 2026 10:00:00 GMT+0100 (\ud83d)`,
		"Mon Jan 2 2026 10:00 UTC", "Mon 12 Jan 2026 10:00:00 GMT", "Mon, Jan 12 2026 10:00:00 GMT",
		"12 Jan 2026 10:00:00 GMTUT", "12 Jan 2026 10:00:00 GMT ", "12 Jan 2026 10:00:00 GMT (", "12 Foo 2026 10:00 UT",
		"2026-Jan:010203040506070809101112-12T10:00:00Z", "2026-01-12T10:00:00Z+0100",
		"2026-01-12 10:00:00", "2026-01-12t10:00:00.1234567891", "2026-01-12 10:00", "2026-01-12 10:00:",
		"2026-01-12 10:00.5", "2026-01-12 10:00:00.", "2026-01-12 10:00:00 ", "2026-01-12 10", "2026-01-12 1:00:00",
		"2026-01-12 10:00:00,5", `2026-01-12 10:00:00\n`, "2026-02-30 10:00:00", "0000-12-31 23:59:59",
		"2016-12-31 23:59:60", "2 Dec 2026 09:00", "2026-01-12 10:00:00[UTC]",
		"2026-01-12T10:00:00,123456789+00:00", "2026-01-12 10:00:00,5 +0100 CET", "2026-01-12T10:00:00,5Z[a,b]",
		"2026-01-12T10:00,5Z", "2026-01-12 10:00,5", "2026-01-12T10:00:00,Z", "2026-01-12 10:00:00,",
		"2026-01-12T10:00:00,5.5Z", "2026-01-12T10:00:00.5,5Z", "2026-01-12 10:00:00,5,5", "2 Jan 2026 10:00:00,5 GMT",
	} {
		values = append(values, `"`+at+`"`)
	}

	values = append(values, strings.Fields(`1.28 -1.29 "17.50" 1.75e1 59.970000000000006 0.005 -0.005 0.0049 -0.004
		0.5 -0.5 0.05 9.4 9.5 9999999.994 9999999.995 -9999999.995 99999999.99 999999999999999999 -999999999999999999
		999999999999999999.5 1000000000000000000 0.9999999999999999994 0.9999999999999999995 5e-19 4e-19 1E+2 12300e-4
		0.00000000000000000000123e23 1e100000000 1e-100000000 0e100000000 1e99999999999999999999 1e18446744073709551617
		1e-99999999999999999999 1e000000000000000000001 ".5" "1e" "-" "1,5" "\u00201" "1\u0020" "1\u002e5" "1\u00452"
		"1965-03-01" "1969-12-31" "1970-01-01" "0001-01-01" "9999-12-31" "0000-12-31" "0000-00-00" "10000-01-01"
		"2024-02-29" "2000-02-29" "1900-02-29" "2026-02-30" "2026-04-31" "2026-13-01" "2026-01-00" "1582-10-10"
		"2026-1-12" "+026-01-12" "-026-01-12" "2026-+1-12" "03/04/2026" "20260112" 20260112 "2026-01-12\n"
		"2026-01-12Z" "2026\u002d01-12" "２０２６-01-12"`)...)

	for month := time.January; month <= time.December; month++ {
		values = append(values, `"31 `+month.String()[:3]+` 2026 10:00:00 -0130"`)
	}
	return values
}

// The writer and the audit have separate implementations of the same rules.
func FuzzAuditAgreesWithWriter(f *testing.F) {
	for _, v := range difficultValues() {
		f.Add([]byte(`{"a":` + v + `, "b" : { "a" : ` + v + ` ,"":` + v + `}}`))
		f.Add([]byte(record.EnvelopePrefix + `1,"a":2,"value":{"a":` + v + `,"value":{"a":3}}}`))
	}
	for _, payload := range []string{
		`{"a":null,"a":1}`, `{"b":1,"b":{"a":1}}`, `{"b":{},"b":{"a":1}}`, `{"\u0061":1,"A":2}`, `[{"a":1}]`, "1e400",
		`{"\ud800":1,"x":1e400,"a":2}`, ` {"b":[{"a":1}]} `,
	} {
		f.Add([]byte(payload))
	}
	for _, v := range strings.Fields(`-1 "-1" "-\u0031" -1.0 -10 1 null [-1]`) {
		f.Add([]byte(record.EnvelopePrefix + v + `,"value":{"timestamp":` + v + `}}`))
		f.Add([]byte(`{"timestamp":` + v + `}`))
	}

	var kinds []typed.LakeColumn
	for _, t := range []typed.ColumnType{
		typed.String, typed.Long, typed.Double, typed.Boolean, typed.Timestamp, typed.Date,
		typed.Decimal(1, 0), typed.Decimal(9, 2), typed.Decimal(10, 2), typed.Decimal(18, 0), typed.Decimal(18, 18),
	} {
		kinds = append(kinds, typed.LakeColumn{Column: typed.Column{Type: t}})
	}
	for _, unit := range []typed.TimeUnit{"", "s", "ms", "us", "ns", "utc"} {
		c := typed.Column{Type: typed.Timestamp, Unit: unit}
		kinds = append(kinds, typed.LakeColumn{Column: c, LenientFlag: true})
	}

	// The columns of a path affect each other's mismatches. So the lists have each kind alone, all old
	// kinds, and all new kinds beside an old one.
	var lists [][]typed.LakeColumn
	for _, version := range []typed.Rules{0, typed.Converts, typed.HoldsJSON, typed.CommaFraction} {
		var all []typed.LakeColumn
		for _, c := range kinds {
			var list []typed.LakeColumn
			c.Version = version
			for _, c.From = range []typed.Root{"", typed.FromValue, typed.FromEnvelope} {
				for _, c.Path = range [][]string{{"a"}, {"b"}, {"b", "a"}, {"b", ""}, {"value", "a"}, {"timestamp"}} {
					list = append(list, c)
				}
			}
			lists = append(lists, list)
			all = append(all, list...)
		}
		lists = append(lists, slices.Concat(lists[0], all))
	}

	f.Fuzz(func(t *testing.T, payload []byte) {
		if !json.Valid(payload) || !utf8.Valid(payload) {
			return
		}

		for _, columns := range lists {
			checker := newCellChecker(columns, nil)
			cells := checker.cellsOf(payload)
			all := make([]extract.Value, len(columns))
			for _, v := range extract.New(columns).Extract(payload) {
				all[v.Column] = v
			}
			for i, want := range all {
				got, mismatch := cells[i], checker.mismatches[i] > 0
				if got.Present != (want.State == extract.Present) || mismatch != (want.State == extract.Mismatch) ||
					got.Bits != want.Bits || !bytes.Equal(got.Text, want.Text) {
					t.Errorf("%+v: the audit has %+v, the writer %+v", columns[i], got, want)
				}
			}
		}
	})
}
