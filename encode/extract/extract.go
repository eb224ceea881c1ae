// Package extract reads the values of typed columns from JSON payloads
// (docs/reference/formats.md 7.4).
//
// One bad record must not stop a queue, so extraction cannot fail. A value that no column of its
// path accepts becomes NULL, and is reported as a mismatch. The payload stays in the object, so nothing
// is lost.
//
// These rules decide the bytes of Parquet objects, and the rules of an existing column never change. A
// new rule needs a new version of typed.Rules.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package extract

import (
	"bytes"
	"math"
	"slices"
	"strconv"

	"queen/encode/shape"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/typed"
)

// State says what a payload has at the path of a column.
type State uint8

// The states of a Value.
const (
	Missing  State = iota // the field is absent or null, or only another column accepts it
	Present               // the column accepts the field
	Mismatch              // the field has another type, or is out of range
)

// Value is the value of one column in one payload. Text and Bits are valid if State is Present.
type Value struct {
	Column int // the index in the Extractor's columns
	State  State
	// NeededScale is above 0 if a decimal column has rounded the value, and no column of the field keeps more places.
	// It is the scale that would keep the value's first 15 significant digits, up to typed.MaxPrecision + 1.
	NeededScale uint8
	Text        []byte // of a string column; may be a slice of the payload
	// Bits holds a long, the IEEE 754 bits of a double, 0 or 1 for a boolean, the microseconds or the days
	// since the epoch of a timestamp or a date, or the unscaled value of a decimal.
	Bits uint64
}

// Extractor finds all columns in one pass over a payload, and stops as soon as every path is
// decided. An Extractor is not safe for concurrent use.
type Extractor struct {
	columns  []Converter
	envelope node // the paths in a Kafka record
	plain    node // the paths in any other payload
	walker   shape.Walker[*node]
	values   []Value
	count    int    // of the last result
	isSplit  []bool // for each column; see TakeSplit
}

// node is a field name in the tree of all paths.
type node struct {
	shape.Field[*node]
	children map[string]*node
	ends     []int // the indexes of the columns whose paths end here
	converts bool  // one of those columns has at least the rules typed.Converts
}

// New returns an Extractor. The columns must be valid (typed.CheckColumns).
func New(columns []typed.LakeColumn) *Extractor {
	e := &Extractor{columns: make([]Converter, len(columns)), values: make([]Value, len(columns))}
	e.isSplit = make([]bool, len(columns))
	e.walker.Lookup = lookup
	e.plain.Owner = &e.plain
	e.envelope.Owner = &e.envelope
	for i, c := range columns {
		e.columns[i] = NewConverter(c)
		e.plain.add(c.PathIn(false), i, c.Rules() >= typed.Converts)
		e.envelope.add(c.PathIn(true), i, c.Rules() >= typed.Converts)
	}
	return e
}

func (n *node) add(path []string, column int, converts bool) {
	if path == nil {
		return
	}

	at := n
	for _, name := range path {
		if at.children == nil {
			at.children = map[string]*node{}
		}
		child := at.children[name]
		if child == nil {
			child = &node{}
			child.Owner = child
			at.children[name] = child
			at.Children++
		}
		at = child
	}
	at.ends = append(at.ends, column)
	at.converts = at.converts || converts
	at.NeedsText = true
}

func lookup(parent *shape.Field[*node], name jsontext.Name) *shape.Field[*node] {
	text, isValid := name.Text()
	if child := parent.Owner.children[string(text)]; isValid && child != nil {
		return &child.Field
	}
	return nil
}

// Extract returns a Value for each column that is not Missing, in the order of the payload. The result
// is valid until the next call, and only while the payload is unchanged.
func (e *Extractor) Extract(payload []byte) []Value {
	root := &e.plain
	if record.IsEnvelope(payload) {
		root = &e.envelope
	}

	n := 0
	fields := e.walker.Walk(payload, &root.Field)
	for f := range fields {
		found := &fields[f]
		if found.Text[0] == 'n' {
			continue
		}

		field, first := found.Field.Owner, n
		for _, i := range field.ends {
			if e.columns[i].skipsNoKafkaTime && string(Literal(found.Text)) == typed.NoKafkaTime {
				continue
			}
			e.values[n].Column = i
			e.values[n].setField(found, &e.columns[i])
			n++
		}
		if n-first > 1 && field.converts {
			n = first + len(e.withoutHeldMismatches(e.values[first:n]))
		}
	}

	clear(e.values[n:max(n, e.count)]) // or they would keep the strings of many payloads
	e.count = n
	return e.values[:n]
}

// withoutHeldMismatches removes the mismatches from the values of one field, if another column accepts the field.
// Likewise, a value counts as rounded only in the column that keeps the most places.
//
// A decimal or a date column usually stands beside an automatic double or string, which accepts every value. The
// user must still learn that a sum lacks an amount, so such a column yields only to another decimal or date.
func (e *Extractor) withoutHeldMismatches(values []Value) []Value {
	var isHeld, isHeldByDecimalOrDate, isHeldByDeclared bool
	finest := 0
	for _, v := range values {
		if v.State == Present {
			isHeld = true
			isHeldByDecimalOrDate = isHeldByDecimalOrDate || e.columns[v.Column].isDecimalOrDate
			isHeldByDeclared = isHeldByDeclared || !e.columns[v.Column].Automatic
			finest = max(finest, e.columns[v.Column].decimal.scale)
		}
	}

	for i := range values {
		if values[i].NeededScale > 0 && e.columns[values[i].Column].decimal.scale < finest {
			values[i].NeededScale = 0
		}
	}

	return slices.DeleteFunc(values, func(v Value) bool {
		c := &e.columns[v.Column]
		yields := v.State == Mismatch && isHeld && (isHeldByDecimalOrDate || !c.isDecimalOrDate)
		if yields && !isHeldByDeclared && !c.Automatic {
			e.isSplit[v.Column] = true
		}
		return yields
	})
}

// TakeSplit reports whether a declared column was Missing for a value that only automatic columns accept, since the
// last call for that column. Such a value is no mismatch, but a sum of the user's column lacks it all the same.
func (e *Extractor) TakeSplit(column int) bool {
	isSplit := e.isSplit[column]
	e.isSplit[column] = false
	return isSplit
}

// Converter decides what one column holds for a JSON value.
type Converter struct {
	typed.LakeColumn
	decimal          decimal
	isDecimalOrDate  bool
	skipsNoKafkaTime bool
}

// NewConverter returns the Converter of a valid column.
func NewConverter(c typed.LakeColumn) Converter {
	precision, scale := c.Type.Digits()
	return Converter{
		LakeColumn:       c,
		decimal:          decimal{precision: precision, scale: scale},
		isDecimalOrDate:  c.Type.IsDecimalOrDate(),
		skipsNoKafkaTime: c.SkipsNoKafkaTime(),
	}
}

// Accepts reports whether the column accepts the text of a JSON value that is not null.
func (c *Converter) Accepts(value []byte) bool {
	_, _, ok := convert(value, c)
	return ok
}

// setField converts a value that is not null. It is faster than convert for the most common values.
func (out *Value) setField(v *shape.Value[*node], c *Converter) {
	out.State = Present
	out.NeededScale = 0
	switch {
	case v.Form == shape.PlainString && c.Type == typed.String:
		out.Text = v.Text[1 : len(v.Text)-1]
		out.Bits = 0
	case v.Form == shape.ShortNumber && c.Type == typed.Double:
		// Both operands are exact, so the quotient is the nearest double (Clinger, "How to Read Floating Point
		// Numbers Accurately", 1990).
		out.Text = nil
		out.Bits = math.Float64bits(float64(v.Digits) / powersOfTen[v.Decimals])
	case v.Form == shape.ShortNumber && c.Type == typed.Long && v.Decimals == 0:
		out.Text = nil
		out.Bits = uint64(v.Digits)
	case v.Form == shape.ShortNumber && c.decimal.precision > 0:
		unscaled, ok := c.decimal.rescale(v.Digits, int(v.Decimals))
		out.store(nil, uint64(unscaled), ok)
		if ok && int(v.Decimals) > c.decimal.scale {
			out.NeededScale = c.decimal.neededScale(v.Text)
		}
	case c.decimal.precision > 0:
		out.store(convert(v.Text, c))
		if out.State == Present && v.Form == shape.PlainString {
			out.NeededScale = c.decimal.neededScale(v.Text[1 : len(v.Text)-1])
		} else if out.State == Present {
			out.NeededScale = c.decimal.neededScale(Literal(v.Text))
		}
	default:
		out.store(convert(v.Text, c))
	}
}

var powersOfTen = [...]float64{1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14}

// store sets a value that a column accepts, or else a mismatch.
func (out *Value) store(text []byte, bits uint64, ok bool) {
	if !ok {
		*out = Value{Column: out.Column, State: Mismatch}
		return
	}
	out.State = Present
	out.Text = text
	out.Bits = bits
}

func convert(value []byte, c *Converter) (text []byte, bits uint64, ok bool) {
	isString := value[0] == '"'
	converts := c.Rules() >= typed.Converts
	if isString && c.Type == typed.String {
		text, ok := unquote(value)
		return text, 0, ok
	}
	if isString && c.Type == typed.Timestamp {
		if micros, ok := parseTime(value, c.Unit, c.Rules()); ok {
			return nil, uint64(micros), true
		}
	}
	if isString && c.Type == typed.Date {
		text, _ := unquote(value) // an empty text is no date either
		days, ok := typed.ParseDate(text)
		return nil, uint64(days), ok
	}

	literal := Literal(value)
	switch {
	case c.HoldsJSON():
		return value, 0, true
	case literal == nil || (isString && !converts):
		return nil, 0, false
	case c.Type == typed.String:
		return literal, 0, converts
	case literal[0] == 't':
		return nil, 1, c.Type == typed.Boolean
	case literal[0] == 'f':
		return nil, 0, c.Type == typed.Boolean
	case c.Type == typed.Timestamp:
		micros, ok := parseEpoch(literal, c.Unit)
		return nil, uint64(micros), ok
	case c.decimal.precision > 0:
		unscaled, ok := c.decimal.parse(literal)
		return nil, uint64(unscaled), ok
	case c.Type == typed.Double:
		f, err := strconv.ParseFloat(string(literal), 64)
		return nil, math.Float64bits(f), err == nil
	case c.Type == typed.Long:
		if n, err := strconv.ParseInt(string(literal), 10, 64); err == nil {
			return nil, uint64(n), true
		}
		// The views must compute the same value, and query engines keep only the double of 7.0.
		f, _ := strconv.ParseFloat(string(literal), 64)
		return nil, uint64(int64(f)), converts && f == math.Trunc(f) && math.Abs(f) < 1<<53
	}
	return nil, 0, false
}

// unquote decodes a JSON string. ok is false if it has an unpaired surrogate.
func unquote(value []byte) (text []byte, ok bool) {
	if bytes.IndexByte(value, '\\') < 0 {
		return value[1 : len(value)-1], true
	}
	text, err := jsontext.Value{Text: value}.Unquote()
	return text, err == nil
}

// Literal returns the text of a number or a boolean, which may be the whole content of a string. It returns
// nil for any other JSON value, such as "007", " 7" or "".
func Literal(value []byte) []byte {
	if value[0] == '{' || value[0] == '[' || value[0] == 'n' {
		return nil
	}
	if value[0] != '"' {
		return value
	}

	first := value[1]
	if !isDigit(first) && first != '-' && first != 't' && first != 'f' && first != '\\' {
		return nil
	}
	text, _ := unquote(value)
	if isNumber(text) || string(text) == "true" || string(text) == "false" {
		return text
	}
	return nil
}

// isNumber reports whether text is a number of RFC 8259, section 6.
func isNumber(text []byte) bool {
	skip := func(a, b byte) bool {
		found := len(text) > 0 && (text[0] == a || text[0] == b)
		if found {
			text = text[1:]
		}
		return found
	}
	skipDigits := func() bool {
		before := len(text)
		for len(text) > 0 && isDigit(text[0]) {
			text = text[1:]
		}
		return len(text) < before
	}

	skip('-', '-')
	ok := skip('0', '0') || skipDigits()
	if ok && skip('.', '.') {
		ok = skipDigits()
	}
	if ok && skip('e', 'E') {
		skip('+', '-')
		ok = skipDigits()
	}
	return ok && len(text) == 0
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
