package api

import (
	"bytes"
	"encoding/hex"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// searchWindow is how many bytes of a payload a textSearch folds at once.
const searchWindow = 16 << 10

// textSearch finds a text in the JSON text of payloads. Producers write the same value in different
// ways: Python sends {"city": "K\u00f6ln"} where JavaScript sends {"city":"Köln"}. So both the text
// and the payload are folded first (see fold). The time is linear in the length of the payload, and
// the memory does not depend on that length.
type textSearch struct {
	text   []byte // folded
	window []byte
}

// newTextSearch returns nil if the text is blank.
func newTextSearch(text string) *textSearch {
	trimmed := bytes.TrimSpace([]byte(text))
	if len(trimmed) == 0 {
		return nil
	}
	folded, _ := fold(nil, trimmed, len(trimmed))
	return &textSearch{text: folded}
}

// matches reports whether a payload contains the text. It calls progress with the number of bytes
// after each window, and stops if progress fails.
func (s *textSearch) matches(payload []byte, progress func(bytes int) error) (bool, error) {
	s.window = s.window[:0]
	for len(payload) > 0 {
		// A match may begin at the end of the previous window.
		s.window = append(s.window[:0], s.window[max(len(s.window)-len(s.text), 0):]...)
		var n int
		s.window, n = fold(s.window, payload, searchWindow)
		payload = payload[n:]

		if err := progress(n); err != nil {
			return false, err
		}
		if bytes.Contains(s.window, s.text) {
			return true, nil
		}
	}
	return false, nil
}

// fold appends about limit bytes of text to dst, and returns how many bytes it has consumed. It
// turns letters to lower case, decodes the escapes \uXXXX and \/, and drops white space after a
// colon or a comma.
func fold(dst, text []byte, limit int) (_ []byte, n int) {
	for limit = min(limit, len(text)); n < limit; {
		c := text[n]
		r, size := rune(c), 1
		switch {
		case c > ' ' && c < utf8.RuneSelf && c != '\\': // the common case, without a call
			if 'A' <= c && c <= 'Z' {
				c += 'a' - 'A'
			}
			dst = append(dst, c)
			n++
			continue
		case c >= utf8.RuneSelf:
			r, size = utf8.DecodeRune(text[n:])
		case c == '\\' && bytes.HasPrefix(text[n:], []byte(`\\`)): // the second backslash begins no escape
			dst = append(dst, c)
			size = 2
		case c == '\\':
			r, size = decodeEscape(text[n:])
		case c <= ' ' && len(dst) > 0 && (dst[len(dst)-1] == ':' || dst[len(dst)-1] == ','):
			n++
			continue
		}

		dst = utf8.AppendRune(dst, unicode.ToLower(r))
		n += size
	}
	return dst, n
}

// decodeEscape decodes \/, \uXXXX or a surrogate pair at the start of text. For any other escape, it
// returns only the backslash.
func decodeEscape(text []byte) (r rune, size int) {
	const unitLen = len(`\uXXXX`)
	if bytes.HasPrefix(text, []byte(`\/`)) {
		return '/', 2
	}

	unit := func(text []byte) (rune, bool) {
		if len(text) < unitLen || text[0] != '\\' || text[1] != 'u' {
			return 0, false
		}
		var b [2]byte
		_, err := hex.Decode(b[:], text[2:unitLen])
		return rune(b[0])<<8 | rune(b[1]), err == nil
	}

	r, ok := unit(text)
	if !ok {
		return '\\', 1
	}
	if utf16.IsSurrogate(r) {
		low, _ := unit(text[unitLen:])
		if pair := utf16.DecodeRune(r, low); pair != unicode.ReplacementChar {
			return pair, 2 * unitLen
		}
	}
	return r, unitLen
}
