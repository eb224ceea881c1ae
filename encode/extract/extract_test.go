package extract

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"queen/stages/record"
	"queen/stages/typed"
)

func column(t typed.ColumnType, path ...string) typed.LakeColumn {
	return typed.LakeColumn{Column: typed.Column{Type: t, Path: path}}
}

// extractAll returns a Value for each column.
func extractAll(e *Extractor, payload string) []Value {
	all := make([]Value, len(e.columns))
	for _, v := range e.Extract([]byte(payload)) {
		all[v.Column] = v
	}
	return all
}

// show returns the values of a payload as text: "-" is missing, and "!" is a mismatch.
func show(e *Extractor, payload string) string {
	var cells []string
	for i, v := range extractAll(e, payload) {
		cell := map[typed.ColumnType]any{
			typed.String:    fmt.Sprintf("%q", v.Text),
			typed.Long:      int64(v.Bits),
			typed.Double:    math.Float64frombits(v.Bits),
			typed.Boolean:   v.Bits == 1,
			typed.Timestamp: record.Micros(v.Bits).ISO(),
		}[e.columns[i].Type]
		cells = append(cells, [...]string{Missing: "-", Mismatch: "!", Present: fmt.Sprint(cell)}[v.State])
	}
	return strings.Join(cells, " ")
}

func TestOnlyValuesOfTheColumnsTypeAreKept(t *testing.T) {
	for columnType, cases := range map[typed.ColumnType]map[string]string{
		typed.String: {
			`""`: `""`, `"a\n\u00e9\ud83d\ude00"`: `"a\né😀"`, `"\ud800"`: "!", `5`: "!", `{}`: "!", `null`: "-",
		},
		typed.Long: {
			`-0`: "0", `-9223372036854775808`: "-9223372036854775808", `9223372036854775807`: "9223372036854775807",
			`9223372036854775808`: "!", `1.0`: "!", `1e2`: "!", `"5"`: "!", `true`: "!", `[1]`: "!",
		},
		typed.Double:  {`5`: "5", `-0.0`: "-0", `1.5E3`: "1500", `1e-400`: "0", `1e400`: "!", `"NaN"`: "!"},
		typed.Boolean: {`true`: "true", `false`: "false", `1`: "!", `"true"`: "!"},
		typed.Timestamp: {
			`"2026-01-12T10:00:00Z"`:              "2026-01-12T10:00:00.000000Z",
			`"2026-01-12t10:00:00.1234569999z"`:   "2026-01-12T10:00:00.123456Z",
			`"2024-02-29T00:30:00.5\u002b05:45"`:  "2024-02-28T18:45:00.500000Z",
			`"1969-12-31T23:59:59.9999999-00:00"`: "1969-12-31T23:59:59.999999Z",
			`"0001-01-01T00:00:00Z"`:              "0001-01-01T00:00:00.000000Z",
			`"0001-01-01T00:00:00+00:01"`:         "!",
			`"9999-12-31T23:59:59-00:01"`:         "!",
			`"2026-02-29T00:00:00Z"`:              "!",
			`"2026-13-01T00:00:00Z"`:              "!",
			`"2026-01-12T24:00:00Z"`:              "!",
			`"2016-12-31T22:59:60-01:00"`:         "!",
			`"2026-01-12T10:00:00"`:               "!",
			`"2026-01-12T10:00:00.5"`:             "!",
			`"2026-01-12T10:00:00.Z"`:             "!",
			`"2026-01-12T10:00:00,5Z"`:            "!",
			`"2026-01-12 10:00:00Z"`:              "!",
			`"2026-01-12T10:00:00+0100"`:          "!",
			`"2026-01-12T10:00:00+24:00"`:         "!",
			`"2026-01-12"`:                        "!",
			`1768212000`:                          "!",
		},
	} {
		e := New([]typed.LakeColumn{column(columnType, "v")})
		for value, want := range cases {
			if got := show(e, `{"v":`+value+`}`); got != want {
				t.Errorf("%s as %s: got %s, want %s", value, columnType, got, want)
			}
		}
	}
}

func TestOnlyALenientColumnAcceptsTheTimesOfCommonLanguages(t *testing.T) {
	strict := column(typed.Timestamp, "v")
	lenient := strict
	lenient.LenientFlag = true
	e := New([]typed.LakeColumn{strict, lenient})

	const nine, andAHalf = "2026-01-12T09:00:00.000000Z", "2026-01-12T09:00:00.500000Z"
	for text, want := range map[string]string{
		"2026-01-12 10:00:00.500000+01:00":               andAHalf, // Python
		"2026-01-12 04:00:00.5-05":                       andAHalf, // Postgres
		"2026-01-12T09:00:00.500+0000":                   andAHalf, // Java's SimpleDateFormat
		"2026-01-12T03:30:00-0530":                       nine,     // strftime
		"2026-01-12T10:00+01:00":                         nine,     // Java's OffsetDateTime omits zero seconds
		"2026-01-12T10:00:00.500+01:00[Europe/Paris]":    andAHalf, // Java's ZonedDateTime
		"2026-01-12T09:00Z[UTC]":                         nine,
		"2026-01-12 10:00:00.5 +0100 CET m=+0.000012345": andAHalf, // Go
		"2026-01-12 14:45:00 +0545 +0545":                nine,
		"2026-01-12 10:00:00 +0100":                      nine, // Ruby
		"2026-01-12 09:00:00 UTC":                        nine,
		"2026-01-12 10:00:00 +01:00":                     nine, // Rust's chrono

		"Mon, 12 Jan 2026 10:00:00 +0100":       nine, // RFC 2822
		"Mon, 12 Jan 2026 04:00:00 -0500 (EST)": nine,
		"Mon, 12 Jan 2026 09:00:00 GMT":         nine, // HTTP, and JavaScript's toUTCString
		"Mon, 12 Jan 2026 09:00:00 UTC":         nine, // Go's RFC1123
		"2 Dec 2026 09:00 UT":                   "2026-12-02T09:00:00.000000Z",

		"Mon Jan 12 2026 10:00:00 GMT+0100 (Mitteleuropäische Normalzeit)":   nine, // JavaScript
		"Mon Jan 12 2026 01:00:00 GMT-0800 (Pacific Standard Time (Mexico))": nine,
		"Mon Jan 12 2026 14:30:00 GMT+0530":                                  nine,

		"Mon, 12 Jan 2026 10:00:00":        "!",
		"Mon, 12 Jan 2026 10:00:00 CST":    "!",
		"Mon, 12 Jan 2026 10:00:00 GMT+1":  "!",
		"Mon, 12 Jan 26 10:00:00 +0100":    "!",
		"Mon, 30 Feb 2026 10:00:00 +0100":  "!",
		"Mon, 12 anF 2026 10:00:00 +0100":  "!",
		"Mon Jan 12 2026 10:00:00 (+0100)": "!",

		"2026-01-12 10:00:00":               "!",
		"2026-01-12T10:00":                  "!",
		"2026-01-12 10:00:00 ":              "!",
		"2026-01-12 10:00:00 CET":           "!",
		"2026-01-12T10:00:00[Europe/Paris]": "!",
		"2026-01-12 10:00:00 UTC+1":         "!",
		"2026-01-12 10:00:00 UTC +0100":     "!",
		"0044-03-15 10:00:00+00 BC":         "!",
		"1900-01-12 10:00:00+00:09:21":      "!",
		"2026-01-12T10:00.5Z":               "!",
		"2026-01-12T10:00:00+24":            "!",
		"2026-01-12T10:00:00+0160":          "!",
		"2026-01-12T10:00:00Z[UTC":          "!",
		"1768208400":                        "!",
	} {
		if got := show(e, `{"v":"`+text+`"}`); got != "! "+want {
			t.Errorf("%s: got %s, want ! %s", text, got, want)
		}
	}
}

func TestNumbersCountInTheUnitOfTheColumn(t *testing.T) {
	for unit, cases := range map[typed.TimeUnit]map[string]string{
		"": {`1768208400`: "!"},
		typed.Seconds: {
			`1768208400`:             "2026-01-12T09:00:00.000000Z",
			`1768208400.000001`:      "2026-01-12T09:00:00.000001Z",
			`1768208400.9999996`:     "2026-01-12T09:00:01.000000Z",
			`-1.5`:                   "1969-12-31T23:59:58.500000Z",
			`-62135596800`:           "0001-01-01T00:00:00.000000Z",
			`"2026-01-12T09:00:00Z"`: "2026-01-12T09:00:00.000000Z",
			`-62135596801`:           "!",
			`1768208400000`:          "!",
			`18446744073710`:         "!", // its microseconds overflow into 1970
			`1e400`:                  "!",
			`"1768208400"`:           "!",
		},
		typed.Milliseconds: {
			`1.768208400123e12`: "2026-01-12T09:00:00.123000Z",
			`253402300799999`:   "9999-12-31T23:59:59.999000Z",
			`253402300800000`:   "!",
		},
		typed.Microseconds: {
			`253402300799999999`: "9999-12-31T23:59:59.999999Z",
			`2.5`:                "1970-01-01T00:00:00.000002Z",
			`2.534023008e17`:     "!",
		},
		typed.Nanoseconds: {
			`1768208400123456999`: "2026-01-12T09:00:00.123456Z",
			`-1999`:               "1969-12-31T23:59:59.999999Z",
			`1.7682084e18`:        "2026-01-12T09:00:00.000000Z",
			`9223372036854775808`: "!",
		},
	} {
		c := column(typed.Timestamp, "v")
		c.Unit = unit
		for value, want := range cases {
			if got := show(New([]typed.LakeColumn{c}), `{"v":`+value+`}`); got != want {
				t.Errorf("%s in %q: got %s, want %s", value, unit, got, want)
			}
		}
	}
}

func TestUnitUTCAlsoAcceptsATimeWithoutAnOffset(t *testing.T) {
	c := column(typed.Timestamp, "v")
	c.Unit = typed.UTC
	c.Version = typed.LatestRules

	const three = "2024-09-17T15:00:00.000000Z"
	for value, want := range map[string]string{
		`"2024-09-17 15:00:00"`:           three,
		`"2024-09-17T15:00:00"`:           three,
		`"2024-09-17\u002015:00"`:         three,
		`"2024-09-17 15:00:00.123456789"`: "2024-09-17T15:00:00.123456Z",
		`"2024-09-17 17:00:00+02"`:        three,
		`"Tue, 17 Sep 2024 15:00:00 GMT"`: three,

		`1726585200`:                  "!",
		`"1726585200"`:                "!",
		`"2024-09-17"`:                "!",
		`"2024-09-17 15:00:00."`:      "!",
		`"2024-09-17 15:00:00 "`:      "!",
		`"2024-09-17 15:00:00 CET"`:   "!",
		`"2024-09-31 15:00:00"`:       "!",
		`"Tue, 17 Sep 2024 15:00:00"`: "!",
	} {
		if got := show(New([]typed.LakeColumn{c}), `{"v":`+value+`}`); got != want {
			t.Errorf("%s: got %s, want %s", value, got, want)
		}
	}
}

func TestOnlyANewColumnAcceptsACommaBeforeTheFraction(t *testing.T) {
	const andAHalf = "2026-01-12T09:00:00.500000Z"
	for text, want := range map[string][2]string{ // without a unit, and with the unit utc
		"2026-01-12T09:00:00,123456789+00:00": {"2026-01-12T09:00:00.123456Z", "2026-01-12T09:00:00.123456Z"},
		"2026-01-12 09:00:00,123":             {"!", "2026-01-12T09:00:00.123000Z"},
		"2026-01-12 10:00:00,5 +0100":         {andAHalf, andAHalf},
		`2026-01-12t09:00:00\u002c5z`:         {andAHalf, andAHalf},

		"2026-01-12T09:00,5Z":       {"!", "!"},
		"2026-01-12 09:00,5":        {"!", "!"},
		"2026-01-12T09:00:00,Z":     {"!", "!"},
		"2026-01-12 09:00:00,":      {"!", "!"},
		"2026-01-12T09:00:00,5.5Z":  {"!", "!"},
		"2026-01-12T09:00:00.5,5Z":  {"!", "!"},
		"2026-01-12T09:00:00,5,5Z":  {"!", "!"},
		"2 Jan 2026 09:00:00,5 GMT": {"!", "!"},
	} {
		for i, unit := range []typed.TimeUnit{"", typed.UTC} {
			c := typed.NewLakeColumn(0, typed.Column{Type: typed.Timestamp, Unit: unit, Path: []string{"v"}}, 0)
			payload := `{"v":"` + text + `"}`
			if got := show(New([]typed.LakeColumn{c}), payload); got != want[i] {
				t.Errorf("%s in %q: got %s, want %s", text, unit, got, want[i])
			}

			c.Version = typed.HoldsJSON
			if got := show(New([]typed.LakeColumn{c}), payload); got != "!" {
				t.Errorf("%s in %q: an older column has %s", text, unit, got)
			}
		}
	}
}

func TestKafkaRecordWithoutATimestampIsNullInANewColumn(t *testing.T) {
	sent := typed.Column{
		Type: typed.Timestamp, Unit: typed.Milliseconds, From: typed.FromEnvelope, Path: []string{"timestamp"},
	}
	older := typed.LakeColumn{Column: sent, Version: typed.HoldsJSON}
	inValue := sent
	inValue.From = typed.FromValue
	e := New([]typed.LakeColumn{typed.NewLakeColumn(0, sent, 0), older, typed.NewLakeColumn(0, inValue, 0)})

	const minusOne, minusTen = "1969-12-31T23:59:59.999000Z", "1969-12-31T23:59:59.990000Z"
	for rest, want := range map[string]string{
		`-1,"value":{"timestamp":-1}}`: "- " + minusOne + " " + minusOne,
		`-10}`:                         minusTen + " " + minusTen + " -",
	} {
		if got := show(e, record.EnvelopePrefix+rest); got != want {
			t.Errorf("%s: got %s, want %s", rest, got, want)
		}
	}

	alone := New([]typed.LakeColumn{typed.NewLakeColumn(0, sent, 0)})
	if got := show(alone, record.EnvelopePrefix+"-1}"); got != "-" {
		t.Errorf("got %s, want neither a value nor a mismatch", got)
	}
}

func TestPathsSelectTheFirstFieldOfTheirName(t *testing.T) {
	e := New([]typed.LakeColumn{
		column(typed.Long, "a", "b"), column(typed.Long, "a"), column(typed.Long, "a.b"),
		column(typed.Long, "a", "c", ""),
	})
	for payload, want := range map[string]string{
		`{"a":{"b":1,"c":{"":4}},"a.b":3}`:         "1 ! 3 4",
		` { "a.b" : 3 , "\u0061" : { "b" : 1 } } `: "1 ! 3 -",
		`{"a":2,"a":{"b":1},"a.b":3}`:              "- 2 3 -",
		`{"a":{"b":null,"b":1},"a":{"c":{"":4}}}`:  "- ! - -",
		`{"x":{"a":2},"A":2,"a\ud800":2,"a":[{}]}`: "- ! - -",
		`{"a.b":3,"a":{"c":{"":4},"b":1,"z":[]}}`:  "1 ! 3 4",
		`[{"a":2}]`: "- - - -",
		`"a"`:       "- - - -",
		``:          "- - - -",
	} {
		if got := show(e, payload); got != want {
			t.Errorf("%s: got %s, want %s", payload, got, want)
		}
	}
}

func TestColumnsOfDifferentTypesShareAPath(t *testing.T) {
	e := New([]typed.LakeColumn{
		column(typed.Long, "a"), column(typed.Double, "a"), column(typed.Long, "a", "b"),
		column(typed.Long, "z"),
	})
	for payload, want := range map[string]string{
		`{"a":2,"z":1}`:       "2 2 - 1",
		`{"a":2.5,"z":1}`:     "! 2.5 - 1",
		`{"a":{"b":3},"z":1}`: "! ! 3 1",
	} {
		if got := show(e, payload); got != want {
			t.Errorf("%s: got %s, want %s", payload, got, want)
		}
	}
}

func newColumns(t *testing.T, list string) *Extractor {
	t.Helper()
	columns, err := typed.ParseColumns([]byte(list))
	if err != nil {
		t.Fatal(err)
	}
	return New(typed.NextColumns(nil, columns, 0))
}

func TestObjectFillsItsOwnColumnAndThoseOfItsFields(t *testing.T) {
	e := newColumns(t, `[{"name":"a","type":"long","path":["o","a"]},{"name":"o","type":"string"},
		{"name":"n","type":"double","path":["o"]}]`)
	const payload = `{"o": {"a":1, "b":[]} ,"more":2}`
	for _, payload := range []string{payload, record.EnvelopePrefix + `1,"value":` + payload + "}"} {
		got := extractAll(e, payload)
		if got[0].Bits != 1 || string(got[1].Text) != `{"a":1, "b":[]}` || got[2].State != Missing {
			t.Errorf("%s gives %s", payload, show(e, payload))
		}
	}
}

func TestOlderStringColumnRejectsArraysAndObjects(t *testing.T) {
	column := typed.Column{Name: "v", Type: typed.String, Path: []string{"v"}}
	e := New([]typed.LakeColumn{{Column: column, ConvertsFlag: true}})
	for value, want := range map[string]string{`[1]`: "!", `{"a":1}`: "!", `7`: `"7"`} {
		if got := show(e, `{"v":`+value+`}`); got != want {
			t.Errorf("%s: got %s, want %s", value, got, want)
		}
	}
}

func TestNewColumnsConvertWhereNothingIsLost(t *testing.T) {
	for definition, cases := range map[string]map[string]string{
		`"string"`: {`300`: `"300"`, `1.50`: `"1.50"`, `true`: `"true"`, `[1, 2.50]`: `"[1, 2.50]"`, `{}`: `"{}"`},
		`"long"`: {
			`7.0`: "7", `1e3`: "1000", `"-7"`: "-7", `"\u0037.0"`: "7", `"9223372036854775807"`: "9223372036854775807",
			`7.5`: "!", `9007199254740993.0`: "!", `9223372036854775808`: "!", `1e400`: "!", `true`: "!",
		},
		`"double"`: {
			`"32.5"`: "32.5", `"1E+2"`: "100", `"007"`: "!", `""`: "!", `" 7"`: "!", `"7\n"`: "!", `"+7"`: "!",
			`"7."`: "!", `".5"`: "!", `"-"`: "!", `"1e"`: "!", `"NaN"`: "!", `"0x10"`: "!", `"1_0"`: "!",
		},
		`"boolean"`:                {`"true"`: "true", `"false"`: "false", `"True"`: "!", `1`: "!"},
		`"timestamptz","unit":"s"`: {`"1768208400"`: "2026-01-12T09:00:00.000000Z", `"true"`: "!"},
	} {
		e := newColumns(t, `[{"name":"v","type":`+definition+`}]`)
		for value, want := range cases {
			if got := show(e, `{"v":`+value+`}`); got != want {
				t.Errorf("%s as %s: got %s, want %s", value, definition, got, want)
			}
		}
	}
}

func TestEarlierPayloadsDoNotChangeWhichNamesMatch(t *testing.T) {
	for payload, want := range map[string]string{
		`{"ab":3}`: "- -", `{"b":3}`: "- -", `{"a" : 3}`: "3 -", `{"a": 3,"\n":4}`: "3 -", `{"a"`: "- -",
	} {
		e := New([]typed.LakeColumn{column(typed.Long, "a"), column(typed.Long, `\n`)})
		show(e, `{"a":1,"\\n":2}`)
		if got := show(e, payload); got != want {
			t.Errorf("%s: got %s, want %s", payload, got, want)
		}
	}
}

func TestNewColumnsReadBothProtocols(t *testing.T) {
	e := newColumns(t, `[{"name":"n","type":"long"},{"name":"d","type":"double","path":["value","n"]},
		{"name":"timestamp","type":"long","from":"value"},
		{"name":"produced","type":"long","from":"envelope","path":["timestamp"]}]`)
	for payload, want := range map[string]string{
		`{"n":1,"timestamp":2}`: "1 - 2 -",
		record.EnvelopePrefix + `9,"value":{"n":1,"timestamp":2}}`: "1 1 2 9",
		record.EnvelopePrefix + `9,"value":{"n":1.5}}`:             "- 1.5 - 9", // a column holds it
		record.EnvelopePrefix + `9,"value":{"n":"x"}}`:             "! ! - 9",
	} {
		if got := show(e, payload); got != want {
			t.Errorf("%s: got %s, want %s", payload, got, want)
		}
	}
}

// FuzzTimestamp checks that the time package reads every accepted timestamp the same way.
func FuzzTimestamp(f *testing.F) {
	f.Add("2024-02-29T00:30:00.5+05:45")
	f.Fuzz(func(t *testing.T, text string) {
		micros, ok := typed.ParseTime([]byte(text), typed.Strict)
		want, err := time.Parse(time.RFC3339, strings.ToUpper(text))
		if ok && (err != nil || micros != want.UnixMicro()) {
			t.Errorf("%q: got %d, want %d, %v", text, micros, want.UnixMicro(), err)
		}
	})
}

// FuzzUTC checks that the unit utc changes no time with a zone, and reads any other as if it ended in Z.
func FuzzUTC(f *testing.F) {
	for _, text := range []string{"2026-01-12 10:00", "2026-01-12T10:00:00.5", "2026-01-12 10:00:00 +0100"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, ok := typed.UTC.ParseTime([]byte(text), typed.Lenient)
		want, hasZone := typed.ParseTime([]byte(text), typed.Lenient)
		isTime := hasZone
		if ok && !hasZone {
			want, isTime = typed.ParseTime([]byte(text+"Z"), typed.Lenient)
		}
		if ok != isTime || (ok && got != want) {
			t.Errorf("%q: got %d, %t, want %d, %t", text, got, ok, want, isTime)
		}
	})
}

// FuzzComma checks that a comma changes no time of an older column, and otherwise counts as a point.
func FuzzComma(f *testing.F) {
	for _, text := range []string{"2026-01-12 10:00:00,5", "2026-01-12T10:00,5Z", "Mon, 12 Jan 2026 10:00 GMT"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, ok := typed.UTC.ParseTime([]byte(text), typed.CommaFraction)
		want, isTime := typed.UTC.ParseTime([]byte(text), typed.HoldsJSON)
		if !isTime {
			want, isTime = typed.UTC.ParseTime([]byte(strings.Replace(text, ",", ".", 1)), typed.HoldsJSON)
		}
		if ok != isTime || (ok && got != want) {
			t.Errorf("%q: got %d, %t, want %d, %t", text, got, ok, want, isTime)
		}
	})
}

// FuzzExtract checks that a column's value does not depend on which other columns there are.
func FuzzExtract(f *testing.F) {
	f.Add(`{"a":{"b":1,"a":"x"},"b":true}`)
	columns := []typed.LakeColumn{
		column(typed.Double, "a", "b"), column(typed.String, "a", "a"), column(typed.Long, "a"),
		column(typed.Boolean, "b"), column(typed.Long, "a", "b"),
	}
	f.Fuzz(func(t *testing.T, payload string) {
		together := show(New(columns), payload)
		var alone []string
		for i := range columns {
			alone = append(alone, show(New(columns[i:i+1]), payload))
		}
		if json.Valid([]byte(payload)) && strings.ToValidUTF8(payload, "") == payload &&
			together != strings.Join(alone, " ") {
			t.Errorf("%s: together %s, alone %s", payload, together, alone)
		}
	})
}
