// Package extract reads the values of typed columns from JSON payloads
// (docs/reference/formats.md 7.4).
//
// One bad record must not stop a queue, so extraction cannot fail. A value that no column of its
// path accepts becomes NULL, and is reported as a mismatch. The payload stays in the object, so nothing
// is lost.
//
// These rules decide the bytes of Parquet objects, and the rules of an existing column never change. A
// new rule needs a new version of sinkapi.Rules.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package extract

import (
	"errors"
	"math"
	"strconv"

	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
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
	State State
	Text  []byte // of a string column; may be a slice of the payload
	// Bits holds a long, the IEEE 754 bits of a double, 0 or 1 for a boolean, or the microseconds
	// since the epoch of a timestamp.
	Bits uint64
}

// Extractor finds all columns in one pass over a payload, and stops as soon as every path is
// decided. An Extractor is not safe for concurrent use.
type Extractor struct {
	columns   []sinkapi.LakeColumn
	envelope  node // the paths in a Kafka record
	plain     node // the paths in any other payload
	cursor    jsontext.Cursor
	values    []Value
	payloads  uint64 // how many payloads Extract has seen
	undecided int    // columns that the rest of the current payload could still fill
}

// node is a field name in the tree of all paths.
type node struct {
	name     string
	children []*node
	ends     []int  // the indexes of the columns whose paths end here
	converts bool   // one of those columns has at least the rules sinkapi.Converts
	isPlain  bool   // a payload had the name without escapes
	columns  int    // how many paths end here or below
	seen     uint64 // the number of the last payload that had this field
	expected int    // the index of the child after the one that was found last
}

// New returns an Extractor. The columns must be valid (sinkapi.CheckColumns).
func New(columns []sinkapi.LakeColumn) *Extractor {
	e := &Extractor{columns: columns, values: make([]Value, len(columns))}
	for i, c := range columns {
		e.plain.add(c.PathIn(false), i, c.Rules() >= sinkapi.Converts)
		e.envelope.add(c.PathIn(true), i, c.Rules() >= sinkapi.Converts)
	}
	return e
}

func (n *node) add(path []string, column int, converts bool) {
	if path == nil {
		return
	}

	at := n
	at.columns++
	for _, name := range path {
		child := at.child([]byte(name))
		if child == nil {
			child = &node{name: name}
			at.children = append(at.children, child)
		}
		child.columns++
		at = child
	}
	at.ends = append(at.ends, column)
	at.converts = at.converts || converts
}

// child continues the search where the last one ended, because most payloads have their fields in the
// order of the columns.
func (n *node) child(name []byte) *node {
	i := n.expected
	for range n.children {
		if i == len(n.children) {
			i = 0
		}
		if n.children[i].name == string(name) {
			n.expected = i + 1
			return n.children[i]
		}
		i++
	}
	return nil
}

// Extract returns one Value per column. The result is valid until the next call, and only while the
// payload is unchanged. If an object repeats a name, the first field counts, as in DuckDB and
// ClickHouse.
func (e *Extractor) Extract(payload []byte) []Value {
	root := &e.plain
	if record.IsEnvelope(payload) {
		root = &e.envelope
	}

	clear(e.values)
	e.payloads++
	e.undecided = root.columns
	e.cursor.Reset(payload)
	if kind, _ := e.cursor.Peek(); kind == jsontext.Object {
		_ = e.readObject(root) // the broker stores only valid JSON, so the only error is errDecided
	}
	return e.values
}

// errDecided ends the pass over a payload early.
var errDecided = errors.New("all columns are decided")

// readObject consumes an object, and fills the columns whose paths continue below parent.
func (e *Extractor) readObject(parent *node) error {
	parent.expected = 0
	return e.cursor.Fields(func(int) error {
		field, err := e.readName(parent)
		if err != nil {
			return err
		}
		if field == nil || field.seen == e.payloads {
			_, err := e.cursor.Value()
			return err
		}

		field.seen = e.payloads
		remaining := e.undecided - field.columns
		if err := e.readField(field); err != nil {
			return err
		}

		e.undecided = remaining
		if remaining == 0 {
			return errDecided
		}
		return nil
	})
}

// readName consumes the name of a field, and returns that child of parent, or nil.
func (e *Extractor) readName(parent *node) (*node, error) {
	if parent.expected < len(parent.children) {
		guess := parent.children[parent.expected]
		if guess.isPlain && e.cursor.SkipName(guess.name) {
			parent.expected++
			return guess, nil
		}
	}

	name, err := e.cursor.Name()
	text, valid := name.Text()
	field := parent.child(text)
	if err != nil || !valid || field == nil {
		return nil, err
	}
	field.isPlain = field.name == string(name.Raw)
	return field, nil
}

// readField consumes the value of a field that is part of a path.
func (e *Extractor) readField(field *node) error {
	var v jsontext.Value
	var err error
	if kind, start := e.cursor.Peek(); kind == jsontext.Object && len(field.children) > 0 {
		// While columns end at this field, they are undecided, so the whole object is read.
		err = e.readObject(field)
		v.Text = e.cursor.Text()[start:e.cursor.Offset()]
	} else {
		v, err = e.cursor.Value()
	}

	isHeld := false
	for _, i := range field.ends {
		e.values[i].set(v, &e.columns[i])
		isHeld = isHeld || e.values[i].State == Present
	}

	if len(field.ends) > 1 && isHeld && field.converts {
		for _, i := range field.ends {
			if e.values[i].State == Mismatch {
				e.values[i].State = Missing
			}
		}
	}
	return err
}

// Convert returns what a column holds for the JSON value v.
func Convert(v jsontext.Value, c *sinkapi.LakeColumn) (out Value) {
	out.set(v, c)
	return out
}

// set is Convert in place, which saves copying the result. out must be zero.
func (out *Value) set(v jsontext.Value, c *sinkapi.LakeColumn) {
	if v.Absent() {
		return
	}

	text, bits, ok := convert(v, c)
	if !ok {
		out.State = Mismatch
		return
	}
	out.State = Present
	out.Text = text
	out.Bits = bits
}

func convert(v jsontext.Value, c *sinkapi.LakeColumn) (text []byte, bits uint64, ok bool) {
	isString := v.Kind() == jsontext.String
	converts := c.Rules() >= sinkapi.Converts
	if isString && c.Type == sinkapi.String {
		text, err := v.Unquote()
		return text, 0, err == nil
	}
	if isString && c.Type == sinkapi.Timestamp {
		if micros, ok := parseTime(v, c.Rules() >= sinkapi.Lenient); ok {
			return nil, uint64(micros), true
		}
	}

	literal := Literal(v.Text)
	switch {
	case c.HoldsJSON():
		return v.Text, 0, true
	case literal == nil || (isString && !converts):
		return nil, 0, false
	case c.Type == sinkapi.String:
		return literal, 0, converts
	case literal[0] == 't':
		return nil, 1, c.Type == sinkapi.Boolean
	case literal[0] == 'f':
		return nil, 0, c.Type == sinkapi.Boolean
	case c.Type == sinkapi.Timestamp:
		micros, ok := parseEpoch(literal, c.Unit)
		return nil, uint64(micros), ok
	case c.Type == sinkapi.Double:
		f, err := strconv.ParseFloat(string(literal), 64)
		return nil, math.Float64bits(f), err == nil
	case c.Type == sinkapi.Long:
		if n, err := strconv.ParseInt(string(literal), 10, 64); err == nil {
			return nil, uint64(n), true
		}
		// The views must compute the same value, and query engines keep only the double of 7.0.
		f, _ := strconv.ParseFloat(string(literal), 64)
		return nil, uint64(int64(f)), converts && f == math.Trunc(f) && math.Abs(f) < 1<<53
	}
	return nil, 0, false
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
	text, _ := jsontext.Value{Text: value}.Unquote()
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
