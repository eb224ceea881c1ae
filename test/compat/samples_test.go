package compat

import "slices"

// This file has the typed columns, the payloads and the filters of columns_test.go. All expected
// values are written by hand, from docs/reference/formats.md 7.4, and are spelled as Python prints
// them.

const null = "NULL"

type column struct{ name, kind, path string }

// eventColumns are added in three generations: the first two, the next two, and the last.
func eventColumns() []column {
	return []column{
		{name: "name", kind: "string", path: "s"},
		{name: "OrderID", kind: "long", path: "n"},
		{name: "total", kind: "double", path: "o.x"},
		{name: "select", kind: "boolean", path: "b"},
		{name: "From", kind: "timestamptz", path: "t"},
	}
}

// cells has values by column name. A column that is not listed is NULL.
type cells map[string]string

type sample struct {
	payload   string
	stored    cells
	converted cells // replaces stored in eventSamples
	// fallback has, by engine, the values that a view computes from the payload if they differ from
	// the stored values. Each difference is listed in docs/reference/lake.md.
	fallback map[string]cells
}

// eventSamples returns the payloads for eventColumns, with the values that new columns have.
func eventSamples() []sample {
	samples := strictSamples()
	for i, s := range samples {
		if s.converted != nil {
			samples[i].stored = s.converted
		}
	}

	return slices.Concat(samples, []sample{
		{payload: `{"n":"007","o":{"x":""},"b":"True"}`},
		{payload: `{"n":7.5,"o":{"x":"5\n"},"b":"1","s":[]}`, stored: cells{"name": "[]"}},
		{payload: `{"n":1e18,"o":{"x":"1e400"},"value":{"s":"not an envelope"}}`},
		{
			payload:  `{"kafka":1,"timestamp":1,"value":{"s":18446744073709551617,"n":"7.0","o":{"x":"4.25e1"}}}`,
			stored:   cells{"name": "18446744073709551617", "OrderID": "7", "total": "42.5"},
			fallback: map[string]cells{"clickhouse" + oldest: {}},
		},
		{
			payload: `{"s":42.00}`,
			stored:  cells{"name": "42.00"},
			fallback: map[string]cells{
				"duckdb": {"name": "42.0"}, "clickhouse": {"name": "42"}, "spark": {"name": "42.0"},
			},
		},

		// A string column holds arrays and objects as JSON text.
		{payload: `{"s":{},"n":[1],"t":{}}`, stored: cells{"name": "{}"}},
		{payload: `{"s":"null"}`, stored: cells{"name": "null"}},
		{payload: `{"kafka":1,"timestamp":1,"value":{"s":null}}`},
		{
			payload: `{"kafka":1,"timestamp":1,"value":{"s":[null,{"b":"é\"","a":[true]},9007199254740993]}}`,
			stored:  cells{"name": `[null,{"b":"é\"","a":[true]},9007199254740993]`},
		},
		{
			payload: `{"s": [42.00, 1e2, 0.12345678901234567890, "\u00e9\/🛒"] }`,
			stored:  cells{"name": `[42.00, 1e2, 0.12345678901234567890, "\u00e9\/🛒"]`},
			fallback: map[string]cells{
				"duckdb":     {"name": `[42.0,100.0,0.12345678901234568,"é/🛒"]`},
				"clickhouse": {"name": `[42,100,0.12345678901234568,"é/🛒"]`},
				"spark":      {"name": `[42.0,100.0,0.12345678901234568,"é/\uD83D\uDED2"]`},
				"trino":      {"name": `[42.0,100.0,0.12345678901234568,"é/\uD83D\uDED2"]`},
			},
		},
	})
}

// strictSamples returns the records of oldLake, with the values of columns that convert nothing.
func strictSamples() []sample {
	one := func(payload, name, value string) sample {
		return sample{payload: payload, stored: cells{name: value}}
	}
	at := func(text, value string) sample { return one(`{"t":"`+text+`"}`, "From", value) }
	inOldClickHouse := func(s sample, value string) sample {
		s.fallback = map[string]cells{"clickhouse" + oldest: {"From": value}}
		return s
	}

	return []sample{
		{
			payload: `{"s":"paid", "n":7, "o":{"x":42.50}, "b":true, "t":"2026-01-12T10:00:00.5+01:00"}`,
			stored: cells{
				"name": "paid", "OrderID": "7", "total": "42.5", "select": "True",
				"From": "2026-01-12T09:00:00.500000Z",
			},
		},
		{
			payload: `{"s":"","n":0,"o":{"x":0},"b":false,"t":"1970-01-01T00:00:00Z"}`,
			stored: cells{
				"name": "", "OrderID": "0", "total": "0.0", "select": "False", "From": "1970-01-01T00:00:00.000000Z",
			},
		},

		// Missing fields, and mismatches.
		{payload: `null`},
		{payload: `[{"s":"in an array","n":1}]`},
		{payload: `{"s":null,"n":null,"o":null,"b":null,"t":null,"S":"capital","N":1}`},
		{
			payload:   `{"s":5,"n":"5","o":{"x":"5"},"b":1,"t":1768208400}`,
			converted: cells{"name": "5", "OrderID": "5", "total": "5.0"},
		},
		{
			payload:   `{"s":{"a":1},"n":5.0,"o":{"x":"NaN"},"b":"true","t":"2026-01-12"}`,
			converted: cells{"name": `{"a":1}`, "OrderID": "5", "select": "True"},
		},
		{
			payload:   `{"s":true,"n":1e2,"o":[{"x":1}],"b":[true],"t":"2026-01-12T10:00:00"}`,
			converted: cells{"name": "true", "OrderID": "100"},
		},
		{payload: `{"n":9223372036854775808,"t":"2026-02-30T00:00:00Z"}`},
		{payload: `{"n":-9223372036854775809,"t":"2016-12-31T23:59:60Z"}`},
		{payload: `{"o":{"x":1e400},"t":"0000-06-01T00:00:00Z"}`},

		// Strings and names.
		one(`{"s":"\"\\\/\n\u0000\u00e9\ud83d\uded2 é"}`, "name", "\"\\/\n\x00é🛒 é"),
		one(`{"\u0073":"escaped name"}`, "name", "escaped name"),
		{
			payload: `{"s":"cut \ud83d","n":3}`,
			stored:  cells{"OrderID": "3"},
			fallback: map[string]cells{
				"duckdb": {"name": "cut \ufffd", "OrderID": "3"}, "spark": {"name": "cut ?", "OrderID": "3"},
				"clickhouse": {}, "trino": {"name": "cut ?", "OrderID": "3"},
			},
		},
		{
			payload:  `{"s":"first","s":"last","n":1,"n":2}`,
			stored:   cells{"name": "first", "OrderID": "1"},
			fallback: map[string]cells{"spark": {"name": "last", "OrderID": "2"}},
		},

		// Numbers.
		one(`{"n":9223372036854775807}`, "OrderID", "9223372036854775807"),
		one(`{"n":-9223372036854775808}`, "OrderID", "-9223372036854775808"),
		one(`{"n":9007199254740993}`, "OrderID", "9007199254740993"),
		one(`{"n":-0}`, "OrderID", "0"),
		one(`{"o":{"x":-0.0}}`, "total", "-0.0"),
		{
			payload: `{"o":{"x":-0}}`,
			stored:  cells{"total": "-0.0"},
			fallback: map[string]cells{
				"duckdb": {"total": "0.0"}, "clickhouse": {"total": "0.0"}, "spark": {"total": "0.0"},
			},
		},
		one(`{"o":{"x":9007199254740993}}`, "total", "9007199254740992.0"),
		one(`{"o":{"x":-1.7976931348623157e308}}`, "total", "-1.7976931348623157e+308"),
		one(`{"o":{"x":5e-324}}`, "total", "5e-324"),
		one(`{"o":{"x":1e-400}}`, "total", "0.0"),

		// Times. The calendars of older engines lack 1582-10-10, and end with the year 2299.
		at("2026-01-12t23:30:00.123456789-05:30", "2026-01-13T05:00:00.123456Z"),
		inOldClickHouse(at("1969-12-31T23:59:59.9999999Z", "1969-12-31T23:59:59.999999Z"),
			"1969-12-31T23:59:58.000001Z"),
		inOldClickHouse(at("1970-01-01T00:30:00.25+01:00", "1969-12-31T23:30:00.250000Z"),
			"1969-12-31T23:29:59.750000Z"),
		inOldClickHouse(at("1582-10-10T00:00:00Z", "1582-10-10T00:00:00.000000Z"), "1900-01-01T00:00:00.000000Z"),
		inOldClickHouse(at("2300-01-01T00:00:00Z", "2300-01-01T00:00:00.000000Z"), "2299-12-31T00:00:00.000000Z"),
		inOldClickHouse(at("0001-01-01T00:00:00Z", "0001-01-01T00:00:00.000000Z"), "1900-01-01T00:00:00.000000Z"),
		inOldClickHouse(at("9999-12-31T23:59:59.999999Z", "9999-12-31T23:59:59.999999Z"),
			"2299-12-31T23:59:59.999999Z"),
	}
}

// filter is a condition on one column, and the values that meet the condition.
type filter struct {
	column, operator, literal string
	matches                   []string
}

// filters returns the filters for the columns of all queues.
func filters() []filter {
	where := func(column, operator, literal string, matches ...string) filter {
		return filter{column: column, operator: operator, literal: literal, matches: matches}
	}
	return []filter{
		where("v", "=", "'five'", "five"),
		where("v", "IS", "NULL", null),
		where("w", "=", "2", "2"),
		where("w", "IS", "NULL", null),
		where("name", "=", "''", ""),
		where("name", "IS", "NULL", null),
		where("OrderID", ">", "9007199254740992", "9007199254740993", "9223372036854775807"),
		where("OrderID", "<", "0", "-9223372036854775808"),
		where("total", "=", "0.0", "0.0", "-0.0"),
		where("total", ">=", "0.0", "0.0", "-0.0", "5e-324", "5.0", "42.5", "9007199254740992.0"),
		where("total", "IS", "NULL", null),
		where("select", "=", "false", "False"),
		where("From", "<", "1970-01-01T00:00:00", "1969-12-31T23:59:59.999999Z", "1969-12-31T23:30:00.250000Z",
			"1582-10-10T00:00:00.000000Z", "0001-01-01T00:00:00.000000Z"),
		where("From", "=", "0001-01-01T00:00:00", "0001-01-01T00:00:00.000000Z"),
		where("From", ">", "2299-12-31T00:00:00", "2300-01-01T00:00:00.000000Z", "9999-12-31T23:59:59.999999Z"),
	}
}
