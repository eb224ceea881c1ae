package api

import (
	"bytes"
	"encoding/hex"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"queen/broker/kafka/envelope"
	"queen/broker/segment"
)

// searchWindow is how many bytes of a payload a textSearch folds at once.
const searchWindow = 16 << 10

// textSearch finds a text in the JSON text of payloads. Producers write the same value in different
// ways: Python sends {"city": "K\u00f6ln"} where JavaScript sends {"city":"Köln"}. So both the text
// and the payload are folded first (see fold). The time is linear in the length of the payload, and
// the memory does not depend on that length.
type textSearch struct {
	typed []byte // as the user has typed it
	// The user may have copied JSON text, such as C:\\temp, or typed a value, such as C:\temp. So
	// decoded is the text folded like a payload, and literal is the text folded with its backslashes.
	// literal is nil if there are none.
	decoded, literal []byte
	window           []byte
}

// newTextSearch returns nil if the text is blank.
func newTextSearch(text string) *textSearch {
	trimmed := bytes.TrimSpace([]byte(text))
	if len(trimmed) == 0 {
		return nil
	}

	s := &textSearch{typed: trimmed}
	s.decoded, _ = fold(nil, trimmed, len(trimmed))
	if escaped := bytes.ReplaceAll(trimmed, []byte(`\`), []byte(`\\`)); len(escaped) > len(trimmed) {
		s.literal, _ = fold(nil, escaped, len(escaped))
	}
	return s
}

// isIDOf reports whether the text is the transaction ID or the trace ID of a message. A part of an ID
// does not count, because a short text such as 42 occurs in many generated IDs.
func (s *textSearch) isIDOf(m segment.Message) bool {
	var scratch [36]byte
	if bytes.EqualFold(bytes.TrimSpace(cutText(segment.TxText(m, scratch[:0]), maxSearchBytes)), s.typed) {
		return true
	}
	return m.Trace != nil && bytes.EqualFold(appendUUID(scratch[:0], [16]byte(m.Trace)), s.typed)
}

// matchesRecord is like matches. But in a Kafka record, it searches only the key, the headers and the
// value, because all envelopes have the same field names. flags are those of the record's append.
func (s *textSearch) matchesRecord(payload []byte, flags uint32, progress func(bytes int) error) (bool, error) {
	e, ok := envelope.Parse(payload, flags)
	if !ok {
		return s.matches(payload, progress)
	}

	for part := range e.Parts() {
		if found, err := s.matches(part, progress); found || err != nil {
			return found, err
		}
	}
	return false, progress(0) // a record may have no part at all
}

// matches reports whether a payload contains the text. It calls progress with the number of bytes
// after each window, and stops if progress fails.
func (s *textSearch) matches(payload []byte, progress func(bytes int) error) (bool, error) {
	s.window = s.window[:0]
	for len(payload) > 0 {
		// A match may begin at the end of the previous window.
		s.window = append(s.window[:0], s.window[max(len(s.window)-max(len(s.decoded), len(s.literal)), 0):]...)
		var n int
		s.window, n = fold(s.window, payload, searchWindow)
		payload = payload[n:]

		if err := progress(n); err != nil {
			return false, err
		}
		if bytes.Contains(s.window, s.decoded) || (s.literal != nil && bytes.Contains(s.window, s.literal)) {
			return true, nil
		}
	}
	return false, nil
}

// fold appends about limit bytes of text to dst, and returns how many bytes it has consumed. It
// turns letters to lower case, and decodes the escapes \uXXXX, \/, \" and \\. It drops white space
// next to JSON's punctuation, so that indentation does not count, and shortens other white space to
// one space.
func fold(dst, text []byte, limit int) (_ []byte, n int) {
	for limit = min(limit, len(text)); n < limit; {
		c := text[n]
		r, size := rune(c), 1
		switch {
		case c > ' ' && c < utf8.RuneSelf && c != '\\' && !isPunctuation(r): // the common case, without a call
			if 'A' <= c && c <= 'Z' {
				c += 'a' - 'A'
			}
			dst = append(dst, c)
			n++
			continue
		case c >= utf8.RuneSelf:
			r, size = utf8.DecodeRune(text[n:])
		case c == '\\':
			r, size = decodeEscape(text[n:])
		}
		n += size

		var last rune
		if len(dst) > 0 {
			last = rune(dst[len(dst)-1])
		}
		switch {
		case isPunctuation(r) && last == ' ':
			dst[len(dst)-1] = byte(r)
		case isPunctuation(r):
			dst = append(dst, byte(r))
		case r != ' ' && r != '\t' && r != '\n' && r != '\r':
			dst = utf8.AppendRune(dst, unicode.ToLower(r))
		case last != ' ' && !isPunctuation(last):
			dst = append(dst, ' ')
		}
	}
	return dst, n
}

// isPunctuation reports whether JSON allows white space on both sides of r.
func isPunctuation(r rune) bool {
	return r == ',' || r == ':' || r == '{' || r == '}' || r == '[' || r == ']'
}

// decodeEscape decodes \/, \", \\, \uXXXX or a surrogate pair at the start of text. For any other
// escape, it returns only the backslash.
func decodeEscape(text []byte) (r rune, size int) {
	const unitLen = len(`\uXXXX`)
	if len(text) > 1 && (text[1] == '/' || text[1] == '"' || text[1] == '\\') {
		return rune(text[1]), 2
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
