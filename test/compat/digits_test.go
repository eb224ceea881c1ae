package compat

import (
	"fmt"
	"math/big"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// digitColumns returns a column for each scale, and three with other kinds of paths.
func digitColumns() (columns []column) {
	for _, scale := range []int{0, 2, 9, 18} {
		name := fmt.Sprint("s", scale)
		columns = append(columns, column{name: name, kind: fmt.Sprintf("decimal(18,%d)", scale), path: "n"})
	}
	return append(columns, column{name: "nested", kind: "decimal(18,2)", path: "o.n"},
		column{name: "first", kind: "decimal(18,2)", path: "o.0"},
		column{name: "by_key", kind: "decimal(18,2)", path: "key"})
}

// numberSample returns a sample whose field n has this number.
func numberSample(payload, number string) sample {
	s := sample{payload: payload, stored: cells{}}
	value, _ := new(big.Rat).SetString(number)
	for _, scale := range []int{0, 2, 9, 18} {
		text := value.FloatString(scale) // rounds half away from zero
		digits := strings.TrimLeft(strings.Replace(text, ".", "", 1), "-0")
		if digits == "" {
			text = strings.TrimPrefix(text, "-")
		}
		if len(digits) <= 18 {
			s.stored[fmt.Sprint("s", scale)] = text
		}
	}
	return s
}

// randomSamples returns numbers of 1 to 18 digits, with the point at any place, and some with an exponent.
func randomSamples() (samples []sample) {
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 900 {
		digits := fmt.Sprint(1e17 + random.Int64N(9e17))[:1+i%18]
		number := "0." + digits
		if point := random.IntN(len(digits) + 1); point > 0 {
			number = strings.TrimSuffix(digits[:point]+"."+digits[point:], ".")
		}
		if random.IntN(2) == 0 {
			number = "-" + number
		}
		if random.IntN(4) == 0 {
			number += fmt.Sprintf([]string{"e%d", "E%+03d"}[random.IntN(2)], random.IntN(37)-18)
		}

		format := []string{`{"n":%s}`, `{"kafka":1,"timestamp":1,"value":{"n":%s}}`}[random.IntN(2)]
		samples = append(samples, numberSample(fmt.Sprintf(format, number), number))
	}
	return samples
}

// misleadingSamples returns payloads in which a search for the text "n": finds the wrong number, or none.
func misleadingSamples() (samples []sample) {
	const long = "1234567890123456.78"
	for _, number := range []string{long, "19.99", "0.4999999999999999999", "9007199254740993e-2"} {
		for _, format := range []string{
			`{"a":{"n":1.5},"b":[{"n":2.5},3.5],"n":%s,"c":{"n":4.5}}`,
			`{"a":"\"n\":1.5,","b":"\\","c":["\\\"",":2.5",",",":3.5"],"a\"n":4.5,"n":%s}`,
			`{"nn":1.5,"N":2.5,"_n":3.5,"":"","\u006e":%s}`,
			" { \"a\" : true ,\t\"n\"\r\n:\n\t%s\n}",
			`{"n":%s,"n":1.5}`,
			`{"a":"cut \ud83d","b":"\\ud83d \uDE00\ud83d\ude00 é🛒","n":%s}`,
			`{"a":[1e400,-1E-400,123456789012345678901234567890],"n":%s}`,
			`{"a":"` + strings.Repeat(`\"1`, 20_000) + `","n":%s}`,
			`{"kafka":1,"timestamp":1,"headers":[["n","1.5"]],"value":{"value":{"n":2.5},"n":%s}}`,
			`{"value":{"n":1.5},"n":%s}`,
		} {
			samples = append(samples, numberSample(fmt.Sprintf(format, number), number))
		}
	}

	for format, stored := range map[string]cells{
		`{"o":{"o":{"n":1.5},"n":%s}}`:                    {"nested": long},
		`{"o":{"n":%s},"o":{"n":1.5}}`:                    {"nested": long},
		`{"o":{"0":%s}}`:                                  {"first": long},
		`{"key":%s}`:                                      {"by_key": long},
		`{"kafka":1,"timestamp":1,"key":"%s","value":{}}`: {"by_key": long},
		`{"o":"{\"n\":%s}"}`:                              {},
		`{"o":[%s]}`:                                      {},
		`{"o":[{"n":%s}]}`:                                {},
		`{"n":null,"n":%s}`:                               {},
		`{"n":[%s]}`:                                      {},
		`[{"n":%s}]`:                                      {},
		`"{\"n\":%s}"`:                                    {},
		`%s`:                                              {},
	} {
		samples = append(samples, sample{payload: fmt.Sprintf(format, long), stored: stored})
	}
	slices.SortFunc(samples, func(a, b sample) int { return strings.Compare(a.payload, b.payload) })
	return samples
}

// TestViewsComputeTheStoredDecimals has these queues:
//
//	lines    the samples as JSONL
//	numbers  the samples as Parquet, before and after the columns were added
//	deep     a number behind more levels than ClickHouse and Spark can parse
//	large    a number behind a longer string than Spark can parse, or Trino can concatenate
//	other    such levels in a payload that lacks the field
func TestViewsComputeTheStoredDecimals(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	l.env = l.env.With("QUEEN_S3_ICEBERG_COMPACT", "false", "QUEEN_MAX_BODY_BYTES", "50331648")
	samples := slices.Concat(randomSamples(), misleadingSamples())

	l.restart(t, daysAgo(today, 1, "11:00:00"), "QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false")
	l.addColumns(t, "lines", digitColumns()...)
	l.send(t, "lines", samples)
	l.broker.WaitWindows(t, "lines", 1, time.Minute)

	l.restart(t, daysAgo(today, 1, "12:00:00"))
	l.push(t, "numbers", samples)
	l.addColumns(t, "numbers", digitColumns()...)
	l.push(t, "numbers", samples)

	levels := strings.Repeat("[", 2000) + strings.Repeat("]", 2000)
	for queue, payload := range map[string]string{
		"deep":  `{"a":` + levels + `,"total":1.25}`,
		"large": `{"a":"` + strings.Repeat("z", 21<<20) + `","total":1.25}`,
		"other": `{"a":` + levels + `}`,
	} {
		l.push(t, queue, []sample{{payload: payload}})
		l.addColumns(t, queue, column{name: "amount", kind: "decimal(18,2)", path: "total"})
		l.push(t, queue, []sample{{payload: `{"total":2}`}})
	}
	lines, numbers := l.queues["lines"], l.queues["numbers"]

	readObjects := func(t *testing.T, r *typedReader, target string) {
		r.execute(t, l.ddl(t, r.name, target), "")
		r.check(t, r.all("lines", lines, 0, r.inView), r.all("numbers", numbers, 0, r.inView))
		r.checkSumOrError(t)
	}

	for _, r := range append(typedReaders()[1:], trinoReader()) { // PyIceberg has no views
		t.Run(r.name, func(t *testing.T) {
			readObjects(t, r, r.start(t, l))
			if r.name == "trino" {
				r.createAthenaView(t, l, "lines")
				r.createAthenaView(t, l, "numbers")
				r.check(t, r.all("lines", lines, 0, r.inView), r.all("numbers", numbers, 0, r.inView))
			}

			r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "none")
			r.checkTables(t, r.inCatalog, numbers)
			r.checkSumOrError(t)
		})
	}
	for _, name := range []string{"duckdb", "clickhouse"} {
		t.Run(name+oldest, func(t *testing.T) { readObjects(t, l.startOldest(t, name), l.lake) })
	}
}

// checkSumOrError checks that a payload that the engine cannot parse fails only the queries that need its
// number, and that the error names the column.
func (r *typedReader) checkSumOrError(t *testing.T) {
	t.Helper()
	r.check(t, wantCells("SELECT sum(amount) FROM other", [][]string{{"2.00"}}))

	failing := map[string][]string{"clickhouse": {"deep"}, "spark": {"deep", "large"}}[r.name]
	for _, queue := range []string{"deep", "large"} {
		r.check(t, check{query: "SELECT transaction_id FROM " + queue, count: 2})

		sum := "SELECT sum(amount) FROM " + queue
		if !slices.Contains(failing, queue) {
			r.check(t, wantCells(sum, [][]string{{"3.25"}}))
		} else if got := r.call(t, "query", sum); !strings.Contains(got.Error, "cannot compute the column amount") {
			t.Errorf("%s: got %v, want an error that names the column; %.1500s", sum, got.Rows, got.Error)
		}
	}
}
