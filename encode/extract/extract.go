// Package extract reads the values of typed columns from JSON payloads
// (docs/reference/formats.md 7.4).
//
// One bad record must not stop a queue, so extraction cannot fail. A value that does not have the
// column's type becomes NULL, and is reported as a mismatch. No value is converted to another kind:
// "5" is not a number, and 5.0 is not a long. The payload stays in the object, so nothing is lost.
//
// These rules decide the bytes of Parquet objects. A change to them needs a new layoutVersion in
// package parquet.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package extract

import (
	"bytes"
	"errors"
	"math"
	"strconv"
	"time"

	"queen/internal/base/jsontext"
	"queen/stages/sinkapi"
)

// State says what a payload has at the path of a column.
type State uint8

// The states of a Value.
const (
	Missing  State = iota // the payload has no such member, or the member is null
	Present               // the member has the column's type
	Mismatch              // the member has another type, or is out of range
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
	root      node
	cursor    jsontext.Cursor
	values    []Value
	payloads  uint64 // how many payloads Extract has seen
	undecided int    // columns that the rest of the current payload could still fill
}

// node is a member name in the tree of all paths.
type node struct {
	name     string
	children []*node
	ends     []int  // the indexes of the columns whose paths end here
	columns  int    // how many paths end here or below
	seen     uint64 // the number of the last payload that had this member
}

// New returns an Extractor. The columns must be valid (sinkapi.CheckColumns).
func New(columns []sinkapi.LakeColumn) *Extractor {
	e := &Extractor{columns: columns, values: make([]Value, len(columns))}
	for i, c := range columns {
		at := &e.root
		for _, name := range c.Path {
			child := at.child([]byte(name))
			if child == nil {
				child = &node{name: name}
				at.children = append(at.children, child)
			}
			child.columns++
			at = child
		}
		at.ends = append(at.ends, i)
	}
	return e
}

func (n *node) child(name []byte) *node {
	for _, child := range n.children {
		if child.name == string(name) {
			return child
		}
	}
	return nil
}

// Extract returns one Value per column. The result is valid until the next call, and only while the
// payload is unchanged. If an object repeats a name, the first member counts, as in DuckDB and
// ClickHouse.
func (e *Extractor) Extract(payload []byte) []Value {
	clear(e.values)
	e.payloads++
	e.undecided = len(e.values)
	e.cursor.Reset(payload)
	if kind, _ := e.cursor.Peek(); kind == jsontext.Object {
		_ = e.readObject(&e.root) // the broker stores only valid JSON, so the only error is errDecided
	}
	return e.values
}

// errDecided ends the pass over a payload early.
var errDecided = errors.New("all columns are decided")

// readObject consumes an object, and fills the columns whose paths continue below parent.
func (e *Extractor) readObject(parent *node) error {
	return e.cursor.Object(func(name jsontext.Name) error {
		text, valid := name.Text()
		member := parent.child(text)
		if !valid || member == nil || member.seen == e.payloads {
			_, err := e.cursor.Value()
			return err
		}
		member.seen = e.payloads
		remaining := e.undecided - member.columns
		if err := e.readMember(member); err != nil {
			return err
		}
		e.undecided = remaining
		if remaining == 0 {
			return errDecided
		}
		return nil
	})
}

// readMember consumes the value of a member that is part of a path.
func (e *Extractor) readMember(member *node) error {
	if kind, _ := e.cursor.Peek(); kind == jsontext.Object && len(member.children) > 0 {
		for _, i := range member.ends {
			e.values[i].State = Mismatch
		}
		return e.readObject(member)
	}
	v, err := e.cursor.Value()
	for _, i := range member.ends {
		e.values[i] = convert(v, &e.columns[i])
	}
	return err
}

// Convert returns what a new column of type t, without a unit, holds for the JSON value v.
func Convert(v jsontext.Value, t sinkapi.ColumnType) Value {
	return convert(v, &sinkapi.LakeColumn{Column: sinkapi.Column{Type: t}, Lenient: true})
}

func convert(v jsontext.Value, c *sinkapi.LakeColumn) Value {
	t := c.Type
	var out Value
	ok := false
	switch kind := v.Kind(); {
	case v.Absent():
		return Value{State: Missing}
	case t == sinkapi.String && kind == jsontext.String:
		text, err := v.Unquote()
		out.Text = text
		ok = err == nil
	case t == sinkapi.Long && kind == jsontext.Number:
		n, err := strconv.ParseInt(string(v.Text), 10, 64)
		out.Bits = uint64(n)
		ok = err == nil
	case t == sinkapi.Double && kind == jsontext.Number:
		f, err := strconv.ParseFloat(string(v.Text), 64)
		out.Bits = math.Float64bits(f)
		ok = err == nil
	case t == sinkapi.Boolean && kind == jsontext.Bool:
		if v.Text[0] == 't' {
			out.Bits = 1
		}
		ok = true
	case t == sinkapi.Timestamp && kind == jsontext.String:
		text, _ := v.Unquote() // an empty text is no timestamp either
		var micros int64
		micros, ok = parseTimestamp(text, c.Lenient)
		if !ok && c.Lenient {
			micros, ok = parseWithMonthName(text)
		}
		out.Bits = uint64(micros)
	case t == sinkapi.Timestamp && kind == jsontext.Number:
		var micros int64
		micros, ok = parseEpoch(v.Text, c.Unit)
		out.Bits = uint64(micros)
	}
	if !ok {
		return Value{State: Mismatch}
	}
	out.State = Present
	return out
}

// parseEpoch converts a JSON number in the given unit to microseconds. An integer is converted
// exactly. Any other number is read as a double, because the views of `queen lake ddl` must compute
// the same value, and query engines keep only that double. The result is then rounded, because the
// double of a number such as 1768212000.000001 may be slightly below that number.
func parseEpoch(text []byte, unit sinkapi.TimeUnit) (micros int64, ok bool) {
	s, valid := unit.Scale()
	if !valid {
		return 0, false
	}
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil {
		return n * s.Multiplier / s.Divisor, s.First <= n && n <= s.Last
	}
	f, _ := strconv.ParseFloat(string(text), 64) // an overflow gives an infinity
	rounded := math.RoundToEven(f * float64(s.Multiplier) / float64(s.Divisor))
	return int64(rounded), float64(s.First) < f && f < float64(s.Last)
}

// parseTimestamp parses a date-time of RFC 3339, section 5.6, and returns its microseconds since
// the epoch. Further digits are cut off. It rejects a leap second and a UTC year outside 1 to 9999,
// which readers cannot represent. time.Parse is not used because it accepts more than the RFC, and
// what it accepts could change with the version of Go.
//
// If lenient is set, a space may replace the T, the seconds may be missing, and the offset may be
// as for parseLenientOffset.
func parseTimestamp(text []byte, lenient bool) (micros int64, ok bool) {
	const dateBytes, minuteBytes = len("2026-01-12"), len("2026-01-12T10:00")
	if len(text) <= minuteBytes {
		return 0, false
	}
	shape := "dddd-dd-ddTdd:dd:dd"
	if lenient && text[dateBytes] == ' ' {
		shape = "dddd-dd-dd dd:dd:dd"
	}
	if lenient && text[minuteBytes] != ':' && text[minuteBytes] != '.' {
		shape = shape[:minuteBytes]
	}
	var f [6]int // year, month, day, hour, minute, second
	rest, ok := cutNumbers(text, shape, f[:])
	if !ok || len(rest) == 0 {
		return 0, false
	}
	if rest[0] == '.' {
		digits := 0
		for unit := int64(100_000); 1+digits < len(rest) && isDigit(rest[1+digits]); unit /= 10 {
			micros += unit * int64(rest[1+digits]-'0')
			digits++
		}
		if digits == 0 {
			return 0, false
		}
		rest = rest[1+digits:]
	}
	offset, ok := parseOffset(rest)
	if !ok && lenient {
		offset, ok = parseLenientOffset(rest)
	}
	whole, exists := toMicros(f, offset)
	return whole + micros, ok && exists
}

// toMicros converts a year, month, day, hour, minute and second at an offset from UTC.
func toMicros(f [6]int, offset time.Duration) (micros int64, ok bool) {
	t := time.Date(f[0], time.Month(f[1]), f[2], f[3], f[4], f[5], 0, time.UTC)
	// time.Date turns February 30 into a day in March, and hour 24 into the next day.
	exists := int(t.Month()) == f[1] && t.Day() == f[2] && f[4] < 60 && f[5] < 60
	t = t.Add(-offset)
	return t.UnixMicro(), exists && t.Year() >= 1 && t.Year() <= 9999
}

const (
	weekdayNames = "MonTueWedThuFriSatSun"
	monthNames   = "JanFebMarAprMayJunJulAugSepOctNovDec"
)

// parseWithMonthName is like parseTimestamp, for the forms of RFC 2822 and of JavaScript's Date.toString:
//
//	Mon, 12 Jan 2026 10:00:00 +0100 (CET)
//	Mon Jan 12 2026 10:00:00 GMT+0100 (Central European Standard Time)
//
// It ignores the weekday and the comment.
func parseWithMonthName(text []byte) (micros int64, ok bool) {
	text, comment, hasComment := bytes.Cut(text, []byte(" ("))
	if hasComment && !bytes.HasSuffix(comment, []byte(")")) {
		return 0, false
	}
	weekday, rest := cutWord(text)
	weekday, hasComma := bytes.CutSuffix(weekday, []byte(","))
	hasWeekday := numberOf(weekday, weekdayNames) > 0
	if !hasWeekday {
		rest = text
	}
	day, rest := cutWord(rest)
	month, rest := cutWord(rest)
	isJavaScript := hasWeekday && !hasComma
	if isJavaScript {
		day, month = month, day
	}
	year, rest := cutWord(rest)
	clock, zone := cutWord(rest)

	f := [6]int{1: numberOf(month, monthNames)}
	if !hasShape(year, f[0:], "dddd") || !hasShape(day, f[2:], "d", "dd") ||
		!hasShape(clock, f[3:], "dd:dd", "dd:dd:dd") {
		return 0, false
	}
	var offset time.Duration
	zone, hasGMT := bytes.CutPrefix(zone, []byte("GMT"))
	switch {
	case len(zone) == len("+hhmm"):
		offset, ok = parseOffset([]byte{zone[0], zone[1], zone[2], ':', zone[3], zone[4]})
	case hasGMT:
		ok = len(zone) == 0
	default:
		ok = string(zone) == "UT" || string(zone) == "UTC"
	}
	micros, exists := toMicros(f, offset)
	return micros, ok && exists
}

// cutWord splits text at its first space.
func cutWord(text []byte) (word, rest []byte) {
	word, rest, _ = bytes.Cut(text, []byte(" "))
	return word, rest
}

// numberOf returns the position of word in a list of names with three letters, from 1, or else 0.
func numberOf(word []byte, names string) int {
	for i := 0; i < len(names); i += 3 {
		if names[i:i+3] == string(word) {
			return i/3 + 1
		}
	}
	return 0
}

// hasShape is like cutNumbers, but all of text must match one of the shapes, whose lengths differ.
func hasShape(text []byte, numbers []int, shapes ...string) bool {
	for _, shape := range shapes {
		if len(shape) == len(text) {
			_, ok := cutNumbers(text, shape, numbers)
			return ok
		}
	}
	return false
}

// parseOffset parses Z, +hh:mm or -hh:mm.
func parseOffset(text []byte) (offset time.Duration, ok bool) {
	if len(text) == 0 || (text[0] != '+' && text[0] != '-') {
		return 0, string(text) == "Z" || string(text) == "z"
	}
	var f [2]int
	rest, ok := cutNumbers(text[1:], "dd:dd", f[:])
	offset = time.Duration(f[0])*time.Hour + time.Duration(f[1])*time.Minute
	if text[0] == '-' {
		offset = -offset
	}
	return offset, ok && len(rest) == 0 && f[0] < 24 && f[1] < 60
}

// parseLenientOffset is like parseOffset, but also accepts UTC, +hh and +hhmm, and a space before the
// offset. It ignores the name of a zone after the offset, in the forms of Java and Go:
// "+01:00[Europe/Paris]" and " +0100 CET m=+0.5".
func parseLenientOffset(text []byte) (offset time.Duration, ok bool) {
	text, afterSpace := bytes.CutPrefix(text, []byte(" "))
	if end := bytes.IndexAny(text, " ["); end >= 0 {
		zone := text[end:]
		isJava := zone[0] == '[' && zone[len(zone)-1] == ']'
		isGo := zone[0] == ' ' && afterSpace && end == len("+hhmm")
		if (!isJava && !isGo) || bytes.ContainsFunc(zone, func(r rune) bool { return r < ' ' || r > '~' }) {
			return 0, false
		}
		text = text[:end]
	}
	switch {
	case string(text) == "UTC":
		return 0, true
	case len(text) == len("+hh"):
		return parseOffset([]byte{text[0], text[1], text[2], ':', '0', '0'})
	case len(text) == len("+hhmm"):
		return parseOffset([]byte{text[0], text[1], text[2], ':', text[3], text[4]})
	}
	return parseOffset(text)
}

// cutNumbers matches the start of text against a shape, in which d stands for a digit. It stores
// each run of digits in the next element of numbers, and returns the rest of text.
func cutNumbers(text []byte, shape string, numbers []int) (rest []byte, ok bool) {
	if len(text) < len(shape) {
		return nil, false
	}
	for i, want := range []byte(shape) {
		switch c := text[i]; {
		case want == 'd' && isDigit(c):
			numbers[0] = numbers[0]*10 + int(c-'0')
		case (want != 'd' && c == want) || (want == 'T' && c == 't'):
			numbers = numbers[1:]
		default:
			return nil, false
		}
	}
	return text[len(shape):], true
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
