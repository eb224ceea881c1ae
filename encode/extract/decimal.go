package extract

import (
	"bytes"

	"queen/stages/typed"
)

// decimal is the precision and the scale of a decimal column. Both are 0 for any other column.
//
// The methods return unscaled values, such as 1750 for 17.5 with a scale of 2. They round half away from
// zero, and ok is false if the result has more digits than the precision. No value passes through a double.
type decimal struct {
	precision, scale int
}

var integerPowersOfTen = [...]int64{
	1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18,
}

// rescale converts a shape.ShortNumber, whose value is digits × 10^-decimals.
func (d decimal) rescale(digits int64, decimals int) (unscaled int64, ok bool) {
	size := max(digits, -digits)
	if decimals <= d.scale {
		zeros := d.scale - decimals
		return digits * integerPowersOfTen[zeros], size < integerPowersOfTen[d.precision-zeros]
	}

	divisor := integerPowersOfTen[decimals-d.scale]
	return d.withSign(uint64((size+divisor/2)/divisor), digits < 0)
}

// parse converts any JSON number, in time that is linear in the length of its text.
func (d decimal) parse(number []byte) (unscaled int64, ok bool) {
	number, isNegative := bytes.CutPrefix(number, []byte("-"))
	point, end := -1, 0
	for ; end < len(number) && number[end]|0x20 != 'e'; end++ {
		if number[end] == '.' {
			point = end
		}
	}
	if point < 0 {
		point = end
	}

	// The result consists of the first digits of the text. Zeros follow if the text has too few.
	wanted := int64(point+d.scale) + parseExponent(number[end:])
	limit := uint64(integerPowersOfTen[d.precision])
	var size uint64
	for _, c := range number[:end] {
		if c == '.' {
			continue
		}
		if wanted == 0 && c >= '5' {
			size++
		}
		if wanted <= 0 || size >= limit {
			break
		}
		size = 10*size + uint64(c-'0')
		wanted--
	}
	for ; wanted > 0 && 0 < size && size < limit; wanted-- {
		size *= 10
	}
	return d.withSign(size, isNegative)
}

// significantDigits is how many digits of a number count. A double has no more, and a program that computes with
// doubles prints its error in the digits after them.
const significantDigits = 15

// neededScale returns the scale that keeps the significant digits of a JSON number, or 0 if the column keeps them.
// 59.970000000000006 and 59.969999999999999 both need the scale 2. The result is at most typed.MaxPrecision + 1.
func (d decimal) neededScale(number []byte) uint8 {
	var places, exponent int64
	var lastNonZero, lastNonNine int64 // the places up to such a digit
	digits := 0
	isFraction, endsInNine, hasMore := false, false, false
	for i, c := range number {
		if c|0x20 == 'e' {
			exponent = parseExponent(number[i:])
			break
		}

		switch {
		case c == '-':
		case c == '.':
			isFraction = true
		case digits == significantDigits:
			hasMore = hasMore || c != '0'
			if !isFraction {
				lastNonZero--
				lastNonNine--
			}
		default:
			if isFraction {
				places++
			} else { // the earlier digits move away from the point
				lastNonZero--
				lastNonNine--
			}
			if c != '0' {
				lastNonZero = places
			}
			if c != '9' {
				lastNonNine = places
			}
			if c != '0' || digits > 0 {
				digits++
			}
			endsInNine = c == '9'
		}
	}

	needed := lastNonZero - exponent
	if endsInNine && hasMore {
		needed = lastNonNine - exponent
	}
	if digits == 0 || needed <= int64(d.scale) {
		return 0
	}
	return uint8(min(needed, typed.MaxPrecision+1))
}

// parseExponent returns the value of an exponent such as e-7, or 0 for no text. It stops at a value that is
// beyond the length of any payload, so that the result cannot overflow.
func parseExponent(text []byte) (exponent int64) {
	const huge = 1 << 40
	for _, c := range text {
		if isDigit(c) && exponent < huge {
			exponent = 10*exponent + int64(c-'0')
		}
	}

	if len(text) > 1 && text[1] == '-' {
		return -exponent
	}
	return exponent
}

func (d decimal) withSign(size uint64, isNegative bool) (unscaled int64, ok bool) {
	ok = size < uint64(integerPowersOfTen[d.precision])
	if isNegative {
		return -int64(size), ok
	}
	return int64(size), ok
}
