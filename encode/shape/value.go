package shape

import (
	"encoding/binary"
	"math/bits"
)

// This file finds the ends of values.

func skipSpace(b []byte, i int) int {
	for i < len(b) && b[i] <= ' ' {
		i++
	}
	return i
}

// read sets v to the value of a field, which begins at start. It returns the position after the value, or stop.
func (v *Value[T]) read(b []byte, start int) (end int) {
	if start >= len(b) {
		return stop
	}

	switch first := b[start]; first {
	case '"':
		end, v.Form = stringEnd(b, start)
	case '{', '[':
		end = containerEnd(b, start+1)
	case 't', 'n':
		end = start + len("true")
	case 'f':
		end = start + len("false")
	default:
		end = v.readNumber(b, start)
	}

	if end == stop || end > len(b) {
		return stop
	}
	v.Text = b[start:end]
	return end
}

// readNumber collects the digits of a number, and returns the position after it.
func (v *Value[T]) readNumber(b []byte, start int) int {
	const maxShort = 15 // so that a double has all digits
	isNegative := b[start] == '-'
	i := start
	if isNegative {
		i++
	}

	digits, i := addDigits(0, b, i)
	decimals := 0
	if i < len(b) && b[i] == '.' {
		point := i
		digits, i = addDigits(digits, b, i+1)
		decimals = i - point - 1
	}

	if i == start || (i < len(b) && b[i]|0x20 == 'e') {
		_, i = addDigits(0, b, min(i+2, len(b))) // the exponent begins with a sign or a digit
	} else if i-start <= maxShort && (digits != 0 || !isNegative) {
		if isNegative {
			digits = -digits
		}
		v.Form = ShortNumber
		v.Decimals = uint8(decimals)
		v.Digits = digits
	}
	return i
}

// addDigits appends the digits from i on to n, and returns the position after them. n may overflow.
func addDigits(n int64, b []byte, i int) (int64, int) {
	for ; i < len(b) && b[i]-'0' < 10; i++ {
		n = 10*n + int64(b[i]-'0')
	}
	return n, i
}

// stringEnd returns the position after the string whose opening quote is at i, or stop.
func stringEnd(b []byte, i int) (int, Form) {
	const ones, highs = 0x0101010101010101, 0x8080808080808080
	form := PlainString
	for i++; i < len(b); i++ {
		// Test eight bytes at once for a quote or a backslash. The lowest bit of found marks the first.
		for ; len(b)-i > 8; i += 8 {
			word := binary.LittleEndian.Uint64(b[i:])
			quote, backslash := word^(ones*'"'), word^(ones*'\\')
			if found := ((quote-ones)&^quote | (backslash-ones)&^backslash) & highs; found != 0 {
				i += bits.TrailingZeros64(found) >> 3
				break
			}
		}

		switch b[i] {
		case '"':
			return i + 1, form
		case '\\':
			form = Other
			i++
		}
	}
	return stop, Other
}

// containerEnd returns the position after the array or object that i is in, or stop. i is between two tokens.
func containerEnd(b []byte, i int) int {
	for depth := 1; i != stop && i < len(b); {
		switch b[i] {
		case '"':
			i, _ = stringEnd(b, i)
			continue
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth == 0 {
				return i + 1
			}
		}
		i++
	}
	return stop
}
