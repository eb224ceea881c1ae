package lake

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"queen/stages/record"
)

// Row is one record of a data object: a line of JSONL or a row of a Parquet file. A NULL payload in
// Parquet is nil. Payload is valid only until the next row is read.
type Row struct {
	Partition string
	Offset    int64
	TxID      string
	TS        record.Micros
	Payload   []byte
}

// ParseLine parses one line, without its LF. The fields around the payload must be exactly what the
// sink writes for these values: no spaces, no alternative escapes, no other field order
// (docs/reference/formats.md 7.2). The payload must be one JSON value without CR.
func ParseLine(line []byte) (Row, error) { return (&lineParser{isJSON: json.Valid}).parse(line) }

// lineParser parses the lines of one object.
type lineParser struct {
	isJSON func(payload []byte) bool

	// The records of a push share a timestamp, so the last one is kept.
	timestamp string
	ts        record.Micros
}

func (l *lineParser) parse(line []byte) (Row, error) {
	if !utf8.Valid(line) {
		return Row{}, errors.New("is not UTF-8")
	}

	p := cursor{rest: line}
	var r Row
	p.literal(`{"partition":`)
	r.Partition = p.text()
	p.literal(`,"offset":`)
	r.Offset = p.integer()
	p.literal(`,"transactionId":`)
	r.TxID = p.text()
	p.literal(`,"ts":`)
	timestamp := p.text()
	p.literal(`,"payload":`)
	if p.err != nil {
		return r, p.err
	}

	if timestamp != l.timestamp || timestamp == "" {
		ts, err := parseISO(timestamp)
		if err != nil {
			return r, fmt.Errorf("ts %w", err)
		}
		l.timestamp = timestamp
		l.ts = ts
	}
	r.TS = l.ts

	payload, closed := bytes.CutSuffix(p.rest, []byte("}"))
	switch {
	case !closed:
		return r, errors.New("does not end with }")
	case bytes.IndexByte(payload, '\r') >= 0:
		return r, errors.New("payload holds a raw CR")
	case !l.isJSON(payload):
		return r, errors.New("payload is not one JSON value")
	}
	r.Payload = payload
	return r, nil
}

// cursor consumes a line from left to right. After the first error, its methods do nothing.
type cursor struct {
	rest []byte
	err  error
}

func (c *cursor) literal(want string) {
	if c.err != nil {
		return
	}
	rest, ok := bytes.CutPrefix(c.rest, []byte(want))
	if !ok {
		c.err = fmt.Errorf("has %.40q instead of %q", c.rest, want)
		return
	}
	c.rest = rest
}

// integer reads a non-negative integer without leading zeros.
func (c *cursor) integer() int64 {
	if c.err != nil {
		return 0
	}

	n := int64(0)
	i := 0
	for i < len(c.rest) && i < 19 && c.rest[i] >= '0' && c.rest[i] <= '9' {
		n = n*10 + int64(c.rest[i]-'0')
		i++
	}
	if i == 0 || (i > 1 && c.rest[0] == '0') || n < 0 {
		c.err = fmt.Errorf("has %.40q instead of an integer", c.rest)
		return 0
	}

	c.rest = c.rest[i:]
	return n
}

// text reads a JSON string in the canonical encoding that the lake uses.
func (c *cursor) text() string {
	c.literal(`"`)
	if c.err != nil {
		return ""
	}

	out := make([]byte, 0, 64) // on the stack
	for i := 0; i < len(c.rest); {
		switch b := c.rest[i]; {
		case b == '"':
			c.rest = c.rest[i+1:]
			return string(out)
		case b < ' ':
			c.err = fmt.Errorf("has the raw byte %#02x in a string", b)
			return ""
		case b != '\\':
			out = append(out, b)
			i++
		default:
			b, n := unescape(c.rest[i:])
			if n == 0 {
				c.err = fmt.Errorf("has the escape %.6q, which the lake does not use", c.rest[i:])
				return ""
			}
			out = append(out, b)
			i += n
		}
	}

	c.err = errors.New("has an unterminated string")
	return ""
}

// unescape decodes the escape at the start of text, and returns the decoded byte and the escape's
// length. The length is 0 if the sink would not write that escape, such as \u000a for \n.
func unescape(text []byte) (byte, int) {
	const named, means = `"\bfnrt`, "\"\\\b\f\n\r\t"
	if len(text) < 2 {
		return 0, 0
	}
	if i := bytes.IndexByte([]byte(named), text[1]); i >= 0 {
		return means[i], 2
	}

	if len(text) < 6 || string(text[:4]) != `\u00` || text[4] > '1' || text[4] < '0' {
		return 0, 0
	}
	low := bytes.IndexByte([]byte("0123456789abcdef"), text[5])
	b := (text[4]-'0')<<4 + byte(max(low, 0))
	if low < 0 || bytes.IndexByte([]byte("\b\f\n\r\t"), b) >= 0 {
		return 0, 0
	}
	return b, 6
}

// AppendQuoted writes a string in the canonical encoding that the lake uses.
func AppendQuoted(dst []byte, text string) []byte {
	dst = append(dst, '"')
	for i := range len(text) {
		b := text[i]
		switch named := bytes.IndexByte([]byte("\"\\\b\f\n\r\t"), b); {
		case named >= 0:
			dst = append(dst, '\\', `"\bfnrt`[named])
		case b < ' ':
			dst = fmt.Appendf(dst, `\u%04x`, b)
		default:
			dst = append(dst, b)
		}
	}
	return append(dst, '"')
}

// SingleLine returns a payload as JSONL stores it. A record must fit on one line, so
// each raw CR or LF becomes a space. A missing payload becomes null.
func SingleLine(payload []byte) []byte {
	if len(payload) == 0 {
		return []byte("null")
	}
	return bytes.Map(func(r rune) rune {
		if r == '\n' || r == '\r' {
			return ' '
		}
		return r
	}, payload)
}
