package jsontext

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"unicode/utf8"
)

// MaxDepth is how deeply arrays and objects may be nested inside one value. encoding/json has the
// same limit.
const MaxDepth = 10_000

// Error reports where and why a text was rejected.
type Error struct {
	Offset int    // byte offset in the Cursor's text, or the text's length if it ends early
	Reason string // lower case, without the offset
}

func (e *Error) Error() string { return fmt.Sprintf("%s at byte %d", e.Reason, e.Offset) }

// Reasons that tests and callers compare.
const (
	reasonEnd     = "unexpected end"
	reasonUTF8    = "invalid UTF-8"
	reasonControl = "raw control character in a string"
	reasonEscape  = "bad escape"
	reasonDepth   = "nested too deep"
	reasonNumber  = "bad number"
	reasonValue   = "a value was expected"
	reasonBOM     = "byte order mark"
)

// stack has one bit for each open level of nesting. The bit is set for an object, and clear for an
// array. Bits above the current depth are garbage.
type stack [(MaxDepth + 63) / 64]uint64

func (s *stack) set(depth int, object bool) {
	bit := uint64(1) << (depth & 63)
	if object {
		s[depth>>6] |= bit
	} else {
		s[depth>>6] &^= bit
	}
}

func (s *stack) isObject(depth int) bool { return s[depth>>6]>>(depth&63)&1 != 0 }

// skipSpace consumes white space from index i, and reports whether it contained a CR or LF.
func skipSpace(b []byte, i int) (next int, breaks bool) {
	for i < len(b) && b[i] <= ' ' {
		switch b[i] {
		case ' ', '\t':
		case '\n', '\r':
			breaks = true
		default:
			return i, breaks
		}
		i++
	}
	return i, breaks
}

// scanValue validates the value that starts exactly at i, and returns the index after the value. It
// does not recurse, and tracks nesting in st. It handles the common case inline: plain strings,
// with no white space between tokens. The functions below handle the rest and report all errors.
func scanValue(b []byte, i int, st *stack) (end int, breaks bool, err error) {
	depth := 0      // number of open levels; level n is bit n-1 of st
	object := false // whether the innermost level is an object
	key := false

	for {
		// At this point, i must be the start of a value, or of a field's name if key is set.
		if key {
			if next := plainStringEnd(b, i); next > 0 && next+1 < len(b) && b[next] == ':' && b[next+1] > ' ' {
				i = next + 1
			} else if i, breaks, err = scanName(b, i, breaks); err != nil {
				return i, breaks, err
			}
		}

		if next := plainStringEnd(b, i); next > 0 {
			i = next
		} else {
			var opened bool
			if i, opened, err = scanToken(b, i, depth, st); err != nil {
				return i, breaks, err
			}

			if opened {
				depth++
				var nl bool
				i, nl = skipSpace(b, i)
				breaks = breaks || nl
				object = st.isObject(depth - 1)
				if i >= len(b) || b[i] != closingBracket(object) {
					key = object
					continue
				}

				i++ // an empty object or array
				depth--
				object = depth > 0 && st.isObject(depth-1)
			}
		}

		if depth > 0 && i+1 < len(b) && b[i] == ',' && b[i+1] > ' ' {
			i++
			key = object
			continue
		}

		i, depth, breaks, err = scanAfterValue(b, i, depth, breaks, st)
		if depth == 0 || err != nil {
			return i, breaks, err
		}
		object = st.isObject(depth - 1)
		key = object
	}
}

// plainStringEnd is the fast path for strings. If a string without special bytes (see specialMask)
// starts at i, it returns the index after that string. Otherwise it returns 0, and the caller takes
// the slow path.
func plainStringEnd(b []byte, i int) int {
	if i >= len(b) || b[i] != '"' {
		return 0
	}
	i = skipPlain(b, i+1)
	if i < len(b) && b[i] == '"' {
		return i + 1
	}
	return 0
}

func closingBracket(object bool) byte {
	if object {
		return '}'
	}
	return ']'
}

// scanAfterValue consumes what may follow a value. It consumes closing brackets until the depth
// reaches 0, or until it finds a comma. It also consumes that comma and the white space after it.
func scanAfterValue(b []byte, i, depth int, breaks bool, st *stack) (int, int, bool, error) {
	for depth > 0 {
		var nl bool
		i, nl = skipSpace(b, i)
		breaks = breaks || nl
		if i >= len(b) {
			return i, depth, breaks, &Error{Offset: i, Reason: reasonEnd}
		}

		object := st.isObject(depth - 1)
		switch b[i] {
		case ',':
			i, nl = skipSpace(b, i+1)
			return i, depth, breaks || nl, nil
		case closingBracket(object):
			i++
			depth--
		default:
			if object {
				return i, depth, breaks, &Error{Offset: i, Reason: "',' or '}' was expected"}
			}
			return i, depth, breaks, &Error{Offset: i, Reason: "',' or ']' was expected"}
		}
	}
	return i, depth, breaks, nil
}

// scanName consumes a field's name, its colon and the white space up to the value.
func scanName(b []byte, i int, breaks bool) (int, bool, error) {
	if i >= len(b) {
		return i, breaks, &Error{Offset: i, Reason: reasonEnd}
	}
	if b[i] != '"' {
		return i, breaks, &Error{Offset: i, Reason: "a field name in quotes was expected"}
	}
	i, err := scanString(b, i)
	if err != nil {
		return i, breaks, err
	}

	i, nl := skipSpace(b, i)
	if i >= len(b) {
		return i, breaks, &Error{Offset: i, Reason: reasonEnd}
	}
	if b[i] != ':' {
		return i, breaks, &Error{Offset: i, Reason: "':' was expected"}
	}
	i, nl2 := skipSpace(b, i+1)
	return i, breaks || nl || nl2, nil
}

// scanToken consumes a scalar or an opening bracket. For a bracket, it records the new level in st
// and returns opened = true.
func scanToken(b []byte, i, depth int, st *stack) (next int, opened bool, err error) {
	if i >= len(b) {
		return i, false, &Error{Offset: i, Reason: reasonEnd}
	}

	switch c := b[i]; c {
	case '"':
		i, err = scanString(b, i)
	case '{', '[':
		if depth == MaxDepth {
			return i, false, &Error{Offset: i, Reason: reasonDepth}
		}
		st.set(depth, c == '{')
		return i + 1, true, nil
	case 't':
		i, err = scanLiteral(b, i, "true")
	case 'f':
		i, err = scanLiteral(b, i, "false")
	case 'n':
		i, err = scanLiteral(b, i, "null")
	case '-', '0', '1', '2', '3', '4', '5', '6', '7', '8', '9':
		i, err = scanNumber(b, i)
	case 0xef:
		if i == 0 && len(b) >= 3 && b[1] == 0xbb && b[2] == 0xbf {
			return i, false, &Error{Offset: i, Reason: reasonBOM}
		}
		return i, false, &Error{Offset: i, Reason: reasonValue}
	default:
		return i, false, &Error{Offset: i, Reason: reasonValue}
	}
	return i, false, err
}

func scanLiteral(b []byte, i int, word string) (int, error) {
	for k := 0; k < len(word); k++ {
		if i+k >= len(b) {
			return i + k, &Error{Offset: i + k, Reason: reasonEnd}
		}
		if b[i+k] != word[k] {
			return i + k, &Error{Offset: i + k, Reason: "bad literal, " + word + " was expected"}
		}
	}
	return i + len(word), nil
}

// scanNumber consumes a number: minus, digits without a leading zero, fraction, exponent.
func scanNumber(b []byte, i int) (int, error) {
	if b[i] == '-' {
		i++
	}

	var err error
	if i < len(b) && b[i] == '0' {
		i++
		if i < len(b) && b[i]-'0' < 10 {
			return i, &Error{Offset: i, Reason: reasonNumber}
		}
	} else if i, err = scanDigits(b, i); err != nil {
		return i, err
	}

	if i < len(b) && b[i] == '.' {
		if i, err = scanDigits(b, i+1); err != nil {
			return i, err
		}
	}

	if i < len(b) && b[i]|0x20 == 'e' {
		i++
		if i < len(b) && (b[i] == '+' || b[i] == '-') {
			i++
		}
		return scanDigits(b, i)
	}
	return i, nil
}

// scanDigits consumes one digit or more.
func scanDigits(b []byte, i int) (int, error) {
	start := i
	for i < len(b) && b[i]-'0' < 10 {
		i++
	}
	if i == start {
		if i == len(b) {
			return i, &Error{Offset: i, Reason: reasonEnd}
		}
		return i, &Error{Offset: i, Reason: reasonNumber}
	}
	return i, nil
}

const (
	ones  = 0x0101010101010101
	highs = 0x8080808080808080
)

// specialMask sets the high bit of each byte of w that scanString must inspect: a quote, a
// backslash, a control character or a non-ASCII byte. Only the lowest set bit is reliable, because
// a borrow in the subtractions can also set bits of higher bytes.
func specialMask(w uint64) uint64 {
	quote := w ^ ones*'"'
	slash := w ^ ones*'\\'
	return ((w - ones*0x20) | (quote - ones) | (slash - ones) | w) & highs
}

// skipPlain returns the index of the first special byte at or after i. Near the end of b it may
// stop earlier.
func skipPlain(b []byte, i int) int {
	for range 2 { // most strings are short
		if i+8 > len(b) {
			return i
		}
		if m := specialMask(binary.LittleEndian.Uint64(b[i:])); m != 0 {
			return i + bits.TrailingZeros64(m)>>3
		}
		i += 8
	}

	// Skip four words at a time. In a long string, the first special byte is usually the closing
	// quote.
	for i+32 <= len(b) {
		w := b[i : i+32]
		if specialMask(binary.LittleEndian.Uint64(w))|specialMask(binary.LittleEndian.Uint64(w[8:]))|
			specialMask(binary.LittleEndian.Uint64(w[16:]))|specialMask(binary.LittleEndian.Uint64(w[24:])) != 0 {
			break
		}
		i += 32
	}

	for i+8 <= len(b) {
		if m := specialMask(binary.LittleEndian.Uint64(b[i:])); m != 0 {
			return i + bits.TrailingZeros64(m)>>3
		}
		i += 8
	}
	return i
}

// scanString consumes the string that starts with the quote at i.
func scanString(b []byte, i int) (int, error) {
	i++
	for {
		i = skipPlain(b, i)
		if i >= len(b) {
			return i, &Error{Offset: i, Reason: reasonEnd}
		}

		switch c := b[i]; {
		case c == '"':
			return i + 1, nil
		case c == '\\':
			var err error
			if i, err = scanEscape(b, i); err != nil {
				return i, err
			}
		case c < 0x20:
			return i, &Error{Offset: i, Reason: reasonControl}
		case c < utf8.RuneSelf:
			i++
		default:
			r, n := utf8.DecodeRune(b[i:])
			if r == utf8.RuneError && n <= 1 {
				return i, &Error{Offset: i, Reason: reasonUTF8}
			}
			i += n
		}
	}
}

// scanEscape consumes the escape that starts with the backslash at i. Lone surrogates are valid
// JSON syntax and are accepted.
func scanEscape(b []byte, i int) (int, error) {
	i++
	if i >= len(b) {
		return i, &Error{Offset: i, Reason: reasonEnd}
	}

	switch b[i] {
	case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
		return i + 1, nil
	case 'u':
		for k := 1; k <= 4; k++ {
			if i+k >= len(b) {
				return i + k, &Error{Offset: i + k, Reason: reasonEnd}
			}
			if hexValue(b[i+k]) < 0 {
				return i + k, &Error{Offset: i + k, Reason: reasonEscape}
			}
		}
		return i + 5, nil
	}
	return i, &Error{Offset: i, Reason: reasonEscape}
}

// hexValue returns the value of a hexadecimal digit, or -1.
func hexValue(c byte) int {
	switch {
	case c-'0' < 10:
		return int(c - '0')
	case c|0x20 >= 'a' && c|0x20 <= 'f':
		return int(c|0x20-'a') + 10
	}
	return -1
}
