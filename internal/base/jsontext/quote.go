package jsontext

import (
	"bytes"
	"unicode/utf16"
	"unicode/utf8"
)

// Unquote decodes a string value. If the string has no escapes, the result aliases v.Text. Unquote
// fails if the value is not a string, or has an unpaired surrogate escape. Such an escape has no
// UTF-8 form, and replacing it with U+FFFD could make two distinct names equal.
func (v Value) Unquote() ([]byte, error) {
	if v.Kind() != String {
		return nil, &Error{Offset: int(v.Offset), Reason: "a string was expected"}
	}
	inner := v.Text[1 : len(v.Text)-1]
	if v.plain || bytes.IndexByte(inner, '\\') < 0 {
		return inner, nil
	}
	out, ok := appendUnescaped(make([]byte, 0, len(inner)), inner)
	if !ok {
		return nil, &Error{Offset: int(v.Offset), Reason: "an unpaired surrogate in a string"}
	}
	return out, nil
}

// appendUnescaped appends the decoded form of s, which is a validated string without its quotes. ok
// is false if s has an unpaired surrogate.
func appendUnescaped(dst, s []byte) (out []byte, ok bool) {
	for i := 0; i < len(s); {
		c := s[i]
		if c != '\\' {
			dst = append(dst, c)
			i++
			continue
		}
		if s[i+1] != 'u' {
			dst = append(dst, unescapeByte(s[i+1]))
			i += 2
			continue
		}

		if len(s)-i < 6 { // only if s was not validated
			return dst, false
		}
		r := hex4(s[i+2:])
		i += 6
		if utf16.IsSurrogate(r) {
			if len(s)-i < 6 || s[i] != '\\' || s[i+1] != 'u' {
				return dst, false
			}
			r = utf16.DecodeRune(r, hex4(s[i+2:]))
			if r == utf8.RuneError {
				return dst, false
			}
			i += 6
		}
		dst = utf8.AppendRune(dst, r)
	}
	return dst, true
}

// unescapeByte returns the byte that a one-letter escape represents.
func unescapeByte(c byte) byte {
	switch c {
	case 'b':
		return '\b'
	case 'f':
		return '\f'
	case 'n':
		return '\n'
	case 'r':
		return '\r'
	case 't':
		return '\t'
	}
	return c
}

func hex4(s []byte) rune {
	return rune(hexValue(s[0])<<12 | hexValue(s[1])<<8 | hexValue(s[2])<<4 | hexValue(s[3]))
}

// AppendQuoted appends s as a JSON string, escaped as by AppendEscaped. Invalid UTF-8 becomes
// U+FFFD, so the result is always valid JSON.
func AppendQuoted[T string | []byte](dst []byte, s T) []byte {
	dst = append(dst, '"')
	for len(s) > 0 {
		valid := validPrefix(s)
		dst = AppendEscaped(dst, s[:valid])
		s = s[valid:]
		if len(s) > 0 {
			dst = utf8.AppendRune(dst, utf8.RuneError)
			s = s[1:]
		}
	}
	return append(dst, '"')
}

// validPrefix returns the length of the longest prefix of s that is valid UTF-8.
func validPrefix[T string | []byte](s T) int {
	for i := 0; i < len(s); {
		if s[i] < utf8.RuneSelf {
			i++
			continue
		}
		r, n := utf8.DecodeRune([]byte(s[i:min(len(s), i+utf8.UTFMax)]))
		if r == utf8.RuneError && n == 1 {
			return i
		}
		i += n
	}
	return len(s)
}

const hexDigits = "0123456789abcdef"

// AppendEscaped appends s as the contents of a JSON string. It escapes only the quote, the
// backslash, \b \f \n \r \t, and other bytes below 0x20 as lower-case \u00xx
// (docs/reference/formats.md 7.2). Unlike encoding/json, it leaves every other byte unchanged.
func AppendEscaped[T string | []byte](dst []byte, s T) []byte {
	start := 0
	for i := 0; i < len(s); i++ {
		c := s[i]
		if c >= 0x20 && c != '"' && c != '\\' {
			continue
		}

		dst = append(dst, s[start:i]...)
		start = i + 1
		switch c {
		case '"', '\\':
			dst = append(dst, '\\', c)
		case '\b':
			dst = append(dst, '\\', 'b')
		case '\f':
			dst = append(dst, '\\', 'f')
		case '\n':
			dst = append(dst, '\\', 'n')
		case '\r':
			dst = append(dst, '\\', 'r')
		case '\t':
			dst = append(dst, '\\', 't')
		default:
			dst = append(dst, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return append(dst, s[start:]...)
}
