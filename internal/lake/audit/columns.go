package audit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/lake"
	"queen/internal/lake/parquetfile"
	"queen/stages/typed"
)

// This file audits typed columns (docs/reference/formats.md 7.4). It computes each cell from the
// payload with code of its own, so that it does not share a bug with the writer.

// columnHistory has the typed columns of the last window that an audit has read.
type columnHistory struct {
	k       uint64 // 0 before the first window
	columns []typed.LakeColumn
	highest int // the highest column id so far
}

// advance moves to the window m, and returns the ways in which m fails to continue the list of
// columns. Windows in between may have expired or may be missing.
func (h *columnHistory) advance(m *lake.Manifest) (bad []string) {
	previous := *h
	*h = columnHistory{k: m.K, columns: m.LakeColumns(), highest: m.HighestID()}
	adjacent := m.K == previous.k+1

	for _, c := range h.columns {
		i := slices.IndexFunc(previous.columns, func(old typed.LakeColumn) bool { return old.ID == c.ID })
		switch {
		case i >= 0 && reflect.DeepEqual(previous.columns[i], c):
		case c.ID <= previous.highest:
			bad = append(bad, fmt.Sprintf("column %.70q has the id %d, which had another definition up to window %d",
				c.Name, c.ID, previous.k))
		case c.Since > m.Start || (adjacent && c.Since != m.Start):
			bad = append(bad, fmt.Sprintf("the new column %.70q has since %d, but tStart is %d",
				c.Name, c.Since, m.Start))
		}
	}

	switch {
	case h.highest <= previous.highest && len(h.columns) < len(previous.columns):
		bad = append(bad, fmt.Sprintf("lacks a column of window %d, and has no new column instead", previous.k))
	case h.highest < previous.highest:
		bad = append(bad, fmt.Sprintf("forgets that window %d has used up the column id %d",
			previous.k, previous.highest))
	}
	return bad
}

// cellChecker compares the typed columns of a Parquet file with the file's payloads. It needs no
// manifest, and the rows may come in any order.
type cellChecker struct {
	columns    []typed.LakeColumn
	fields     *fieldFinder
	want       []parquetfile.Cell // of the current row
	reportf    func(row int64, format string, args ...any)
	mismatches []int64             // for each column, in the rows that were checked
	stats      []typed.ColumnStats // as mismatches
}

func newCellChecker(columns []typed.LakeColumn, reportf func(row int64, format string, args ...any)) *cellChecker {
	return &cellChecker{
		columns:    columns,
		fields:     newFieldFinder(columns),
		want:       make([]parquetfile.Cell, len(columns)),
		reportf:    reportf,
		mismatches: make([]int64, len(columns)),
		stats:      make([]typed.ColumnStats, len(columns)),
	}
}

// rows is like f.Rows, but reports each cell that differs from its payload. It yields an error if
// the file has other columns than the checker.
func (c *cellChecker) rows(f *parquetfile.File) iter.Seq2[parquetfile.Row, error] {
	return func(yield func(parquetfile.Row, error) bool) {
		var want []parquetfile.Column
		for _, column := range c.columns {
			want = append(want, parquetfile.Column{ID: column.ID, Name: column.Name, Type: column.Type})
		}
		if !slices.Equal(f.Columns, want) {
			yield(parquetfile.Row{}, fmt.Errorf("has the typed columns %v, expected %v", f.Columns, want))
			return
		}

		n := int64(0)
		for row, err := range f.RowsWithCells() {
			n++
			if err == nil && len(c.columns) > 0 {
				c.checkRow(n, row)
			}
			if !yield(row, err) {
				return
			}
		}
	}
}

// cellsOf returns the cells that a payload must have, and counts its mismatches.
func (c *cellChecker) cellsOf(payload []byte) []parquetfile.Cell {
	clear(c.want)
	for _, field := range c.fields.find(payload) {
		if string(field.text) == "null" {
			continue
		}

		var isHeld, isHeldByDecimalOrDate, converts bool
		for _, i := range field.columns {
			if !isNoKafkaTime(field.text, &c.columns[i]) {
				c.want[i] = cellOf(field.text, &c.columns[i])
			}
			if c.want[i].Present {
				isHeld = true
				isHeldByDecimalOrDate = isHeldByDecimalOrDate || c.columns[i].Type.IsDecimalOrDate()
			}
			converts = converts || c.columns[i].Rules() >= typed.Converts
		}

		for _, i := range field.columns {
			if c.want[i].Present || isNoKafkaTime(field.text, &c.columns[i]) {
				continue
			}

			isExcused := isHeld
			if c.columns[i].Type.IsDecimalOrDate() {
				isExcused = isHeldByDecimalOrDate
			}
			if !isExcused || !converts {
				c.mismatches[i]++
			}
		}
	}
	return c.want
}

func (c *cellChecker) checkRow(n int64, row parquetfile.Row) {
	for i, want := range c.cellsOf(row.Payload) {
		column := &c.columns[i]
		got := row.Cells[i]
		addCell(&c.stats[i], column, got)
		if got.Present != want.Present || got.Bits != want.Bits || !bytes.Equal(got.Text, want.Text) {
			c.reportf(n, "has %s in column %s, but its payload gives %s",
				formatCell(got, column.Type), column.Name, formatCell(want, column.Type))
		}
	}
}

func formatCell(cell parquetfile.Cell, t typed.ColumnType) string {
	switch {
	case !cell.Present:
		return "NULL"
	case t == typed.String:
		return fmt.Sprintf("%.60q", cell.Text)
	case t == typed.Double:
		return fmt.Sprint(math.Float64frombits(cell.Bits))
	case t == typed.Boolean:
		return fmt.Sprint(cell.Bits != 0)
	case t == typed.Date:
		return formatDate(int64(cell.Bits))
	case t.IsDecimal():
		return formatDecimal(int64(cell.Bits), t)
	}
	return fmt.Sprint(int64(cell.Bits))
}

// literalText matches the strings that a column with the rules typed.Converts takes for a number or a boolean.
var literalText = regexp.MustCompile(`^(?:true|false|` + lake.NumberPattern + `)\z`)

// cellOf returns the cell that a column has for a field that is not null.
func cellOf(field json.RawMessage, c *typed.LakeColumn) (cell parquetfile.Cell) {
	converts := c.Rules() >= typed.Converts
	if converts && c.Type != typed.String && field[0] == '"' && literalText.Match(unquote(field)) {
		field = unquote(field)
	}

	switch c.Type {
	case typed.String:
		isScalar := field[0] != '{' && field[0] != '['
		cell = parquetfile.Cell{Present: c.Rules() >= typed.HoldsJSON || (converts && isScalar), Text: field}
		if field[0] == '"' {
			cell = parquetfile.Cell{Present: !hasUnpairedSurrogate(field), Text: unquote(field)}
		}
	case typed.Long:
		n, err := strconv.ParseInt(string(field), 10, 64)
		cell = parquetfile.Cell{Present: err == nil, Bits: uint64(n)}
		if err != nil && converts {
			f, err := strconv.ParseFloat(string(field), 64)
			isWhole := err == nil && math.Abs(f) < 1<<53 && float64(int64(f)) == f
			cell = parquetfile.Cell{Present: isWhole, Bits: uint64(int64(f))}
		}
	case typed.Double:
		f, err := strconv.ParseFloat(string(field), 64)
		cell = parquetfile.Cell{Present: err == nil, Bits: math.Float64bits(f)}
	case typed.Boolean:
		cell.Present = string(field) == "true" || string(field) == "false"
		if string(field) == "true" {
			cell.Bits = 1
		}
	case typed.Timestamp:
		cell = timestampCell(field, c)
	case typed.Date:
		cell = dateCell(field)
	default:
		cell = decimalCell(field, c.Type)
	}

	if !cell.Present {
		return parquetfile.Cell{}
	}
	return cell
}

// stringEscape matches the escapes of a JSON string, and captures an unpaired surrogate.
var stringEscape = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f])|\\.`)

func hasUnpairedSurrogate(text []byte) bool {
	for bytes.IndexByte(text, '\\') >= 0 {
		match := stringEscape.FindSubmatchIndex(text)
		if match == nil || match[2] >= 0 {
			return match != nil
		}
		text = text[match[1]:]
	}
	return false
}

// isNoKafkaTime reports whether a column treats a field as null, because it says that a Kafka record has no time.
func isNoKafkaTime(field json.RawMessage, c *typed.LakeColumn) bool {
	if !c.SkipsNoKafkaTime() {
		return false
	}
	if field[0] == '"' {
		field = unquote(field)
	}
	return string(field) == typed.NoKafkaTime
}

var dateTime = regexp.MustCompile(`^[0-9]{4}` + lake.AfterYearPattern)

func timestampCell(field json.RawMessage, c *typed.LakeColumn) parquetfile.Cell {
	if field[0] != '"' {
		return epochCell(string(field), c.Unit)
	}

	text := string(unquote(field))
	plain := text
	if c.Unit == typed.UTC && c.Rules() >= typed.Lenient && !strings.HasSuffix(text, "Z") {
		plain = strings.Replace(text, " ", "T", 1) + "Z"
	}
	if at, ok := parsePlainTime(plain); ok {
		return parquetfile.Cell{Present: true, Bits: uint64(at.UnixMicro())}
	}

	for _, r := range lake.TimeRewrites(c) {
		text = r.From.ReplaceAllString(text, r.To)
	}

	text = strings.ToUpper(text)
	at, err := time.Parse(time.RFC3339, text)
	year := at.UTC().Year()
	valid := err == nil && dateTime.MatchString(text) && year >= 1 && year <= 9999 &&
		!hasUnpairedSurrogate(field)
	return parquetfile.Cell{Present: valid, Bits: uint64(at.UnixMicro())}
}

// parsePlainTime parses the usual times, which need none of the slow regular expressions: those whose
// date and time are as Go would write them, and that are in UTC.
func parsePlainTime(text string) (_ time.Time, ok bool) {
	const secondsEnd = len("2006-01-02T15:04:05")
	at, err := time.Parse(time.RFC3339, text)
	// Go also accepts an hour of one digit, and a comma before the fraction.
	return at, err == nil && at.Year() >= 1 && strings.HasSuffix(text, "Z") && len(text) > secondsEnd &&
		text[len("2006-01-02T15")] == ':' && text[secondsEnd] != ','
}

func epochCell(text string, unit typed.TimeUnit) parquetfile.Cell {
	s, isNumeric := unit.Scale()
	f, err := strconv.ParseFloat(text, 64)
	if !isNumeric || err != nil {
		return parquetfile.Cell{}
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return parquetfile.Cell{Present: n >= s.First && n <= s.Last, Bits: uint64(n / s.Divisor * s.Multiplier)}
	}
	micros := int64(math.RoundToEven(f / float64(s.Divisor) * float64(s.Multiplier)))
	return parquetfile.Cell{Present: f > float64(s.First) && f < float64(s.Last), Bits: uint64(micros)}
}
