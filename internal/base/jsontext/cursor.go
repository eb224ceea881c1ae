package jsontext

import "bytes"

// Kind is the kind of a JSON value.
type Kind uint8

// The kinds of JSON values.
const (
	Null Kind = iota + 1
	Bool
	Number
	String
	Array
	Object
)

// Value is one validated JSON value within a larger text. The zero Value means absent; its Text is
// nil.
//
// The compiler keeps a struct in registers only up to four fields and 32 bytes. Value and Name stay
// within that limit, because copying them would cost more than scanning a short value.
type Value struct {
	Text          []byte // the value's own bytes, a slice of the whole text; no white space around it
	Offset        uint32 // where it starts in the whole text, if that is shorter than 4 GiB
	HasLineBreaks bool   // there is a raw CR or LF between its tokens

	plain bool // set for a string that is known to contain no escape
}

// Kind returns the kind of the value, or 0 for the zero Value.
func (v Value) Kind() Kind {
	if len(v.Text) == 0 {
		return 0
	}
	return kinds[v.Text[0]]
}

// kinds has the kind of the values that start with a byte, or else 0.
var kinds = [256]Kind{
	'n': Null, 't': Bool, 'f': Bool, '"': String, '[': Array, '{': Object, '-': Number,
	'0': Number, '1': Number, '2': Number, '3': Number, '4': Number,
	'5': Number, '6': Number, '7': Number, '8': Number, '9': Number,
}

// Absent reports whether the value was not there or is null.
func (v Value) Absent() bool { return len(v.Text) == 0 || v.Text[0] == 'n' }

// Scan validates that b is a single value, optionally surrounded by white space, and returns it.
func Scan(b []byte) (Value, error) {
	c := NewCursor(b)
	v, err := c.Value()
	if err == nil {
		err = c.End()
	}
	if err != nil {
		return Value{}, err
	}
	return v, nil
}

// Valid is a faster json.Valid. The sink has the same scanner, so an audit must not use it.
func Valid(b []byte) bool {
	_, err := Scan(b)
	return err == nil
}

// Cursor reads a JSON text in one pass. Value consumes a whole value. Object and Array descend one
// level and invoke a callback for each field or element. The callback must consume that field or
// element with exactly one call of Value, Object or Array. Everything consumed is validated, so the
// text is valid if End then succeeds. After an error, the cursor must be reset.
//
// MaxDepth applies to each Value separately; levels entered with Object and Array do not count.
type Cursor struct {
	b   []byte
	pos int
	st  stack
}

// NewCursor starts at the first byte of b. Values are slices of b.
func NewCursor(b []byte) *Cursor { return &Cursor{b: b} }

// Reset starts at the first byte of another text, as NewCursor does. The zero Cursor may be reset
// too.
func (c *Cursor) Reset(b []byte) {
	c.b = b
	c.pos = 0
}

// Text returns the whole text.
func (c *Cursor) Text() []byte { return c.b }

// Seek moves the cursor to an offset in the text. For example, Seek(v.Offset) lets the caller read
// the value v again.
func (c *Cursor) Seek(offset int) { c.pos = offset }

// Offset returns the position of the first byte that has not been consumed.
func (c *Cursor) Offset() int { return c.pos }

// Value validates and returns the next value.
func (c *Cursor) Value() (Value, error) {
	start, _ := skipSpace(c.b, c.pos)
	if end := plainStringEnd(c.b, start); end > 0 {
		c.pos = end
		return Value{Text: c.b[start:end:end], Offset: uint32(start), plain: true}, nil
	}
	end, breaks, err := scanValue(c.b, start, &c.st)
	if err != nil {
		return Value{}, err
	}
	c.pos = end
	return Value{Text: c.b[start:end:end], Offset: uint32(start), HasLineBreaks: breaks}, nil
}

// Peek returns the kind and the offset of the next value, without consuming the value. The kind is
// 0 if no value can start at that offset.
func (c *Cursor) Peek() (Kind, int) {
	c.pos, _ = skipSpace(c.b, c.pos)
	if c.pos >= len(c.b) {
		return 0, c.pos
	}
	return kinds[c.b[c.pos]], c.pos
}

// Object enters the next value, which must be an object, and calls read for each field. During
// the call, the cursor is just before the field's value.
func (c *Cursor) Object(read func(name Name) error) error {
	return c.walk('{', func(int) error {
		name, err := c.name()
		if err != nil {
			return err
		}
		return read(name)
	})
}

// name consumes the name of a field, and the colon.
func (c *Cursor) name() (Name, error) {
	start := c.pos
	if end := plainStringEnd(c.b, start); end > 0 && end+1 < len(c.b) && c.b[end] == ':' && c.b[end+1] > ' ' {
		c.pos = end + 1
		return Name{Raw: c.b[start+1 : end-1 : end-1], Offset: uint32(start), plain: true}, nil
	}

	next, _, err := scanName(c.b, start, false)
	if err != nil {
		return Name{}, err
	}

	// Search backwards for the name's closing quote, across the white space and the colon.
	end := next - 1
	for c.b[end] != '"' {
		end--
	}
	c.pos = next
	return Name{Raw: c.b[start+1 : end : end], Offset: uint32(start)}, nil
}

// Array enters the next value, which must be an array, and calls element for each element. During
// the call, the cursor is just before the element.
func (c *Cursor) Array(element func(i int) error) error { return c.walk('[', element) }

func (c *Cursor) walk(open byte, item func(i int) error) error {
	c.pos, _ = skipSpace(c.b, c.pos)
	if c.pos >= len(c.b) {
		return &Error{Offset: c.pos, Reason: reasonEnd}
	}
	if start := c.pos; c.b[start] != open {
		if _, err := c.Value(); err != nil { // syntax errors take precedence over type errors
			return err
		}
		return &Error{Offset: start, Reason: "'" + string(open) + "' was expected"}
	}

	c.pos, _ = skipSpace(c.b, c.pos+1)
	closer := open + 2 // in ASCII, '}' is '{'+2 and ']' is '['+2
	if c.pos < len(c.b) && c.b[c.pos] == closer {
		c.pos++
		return nil
	}

	for i := 0; ; i++ {
		if err := item(i); err != nil {
			return err
		}

		c.pos, _ = skipSpace(c.b, c.pos)
		if c.pos >= len(c.b) {
			return &Error{Offset: c.pos, Reason: reasonEnd}
		}
		switch c.b[c.pos] {
		case closer:
			c.pos++
			return nil
		case ',':
			c.pos, _ = skipSpace(c.b, c.pos+1)
		default:
			return &Error{Offset: c.pos, Reason: "',' or '" + string(closer) + "' was expected"}
		}
	}
}

// End checks that nothing but white space is left.
func (c *Cursor) End() error {
	c.pos, _ = skipSpace(c.b, c.pos)
	if c.pos < len(c.b) {
		return &Error{Offset: c.pos, Reason: "nothing more was expected"}
	}
	return nil
}

// Name is a field's name as it appears in the text.
type Name struct {
	Raw    []byte // between the quotes, escapes not decoded
	Offset uint32 // position of the opening quote

	plain bool // known to hold no escape
}

// Text returns the decoded name; ok is false when it has an unpaired surrogate and so has no
// UTF-8 form.
func (n Name) Text() (text []byte, ok bool) {
	if n.plain || bytes.IndexByte(n.Raw, '\\') < 0 {
		return n.Raw, true
	}
	return appendUnescaped(nil, n.Raw)
}

// Is reports whether the decoded name is s.
func (n Name) Is(s string) bool {
	text, ok := n.Text()
	return ok && string(text) == s
}
