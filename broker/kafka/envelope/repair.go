package envelope

import "bytes"

// Some producers write objects that are nearly JSON. Python's json.dumps writes NaN, Infinity and
// -Infinity, and .NET may begin a text with a byte-order mark. Such a value is stored as text, and
// gets a repaired copy as its decoded value, so that its other fields fill their columns.

const byteOrderMark = "\xef\xbb\xbf" // in UTF-8

// MayRepair reports whether Repair is worth trying for a value that is not JSON.
func MayRepair(value []byte) bool {
	value, hasMark := bytes.CutPrefix(value, []byte(byteOrderMark))
	isObject := bytes.HasPrefix(bytes.TrimLeft(value, " \t\r\n"), []byte("{"))
	return isObject && (hasMark || bytes.Contains(value, []byte("NaN")) || bytes.Contains(value, []byte("Infinity")))
}

// Repair returns an object without its byte-order mark, and with null for each NaN, Infinity and
// -Infinity outside its strings. The result is new memory, at most a third longer than value, and is
// fit for AppendDecoded. It is nil if value is no object, or has another flaw.
func Repair(value []byte) []byte {
	if !MayRepair(value) {
		return nil
	}

	rest := bytes.TrimPrefix(value, []byte(byteOrderMark))
	repaired := make([]byte, 0, len(rest)+bytes.Count(rest, []byte("NaN")))
	for len(rest) > 0 {
		n := nonFiniteLen(rest)
		if n > 0 {
			repaired = append(repaired, "null"...)
		} else {
			n = plainLen(rest)
			repaired = append(repaired, rest[:n]...)
		}
		rest = rest[n:]
	}

	v, isJSON := ScanJSON(repaired)
	if !isJSON {
		return nil
	}
	return v.Text
}

// nonFiniteLen returns the length of the NaN, Infinity or -Infinity with which b begins, or 0.
func nonFiniteLen(b []byte) int {
	for _, word := range [...]string{"NaN", "Infinity", "-Infinity"} {
		if b[0] == word[0] && bytes.HasPrefix(b, []byte(word)) {
			return len(word)
		}
	}
	return 0
}

// plainLen returns the length of b up to the next byte outside a string at which such a number could
// begin. The result is at least 1.
func plainLen(b []byte) int {
	inString := false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '"':
			inString = !inString
		case c == '\\':
			i++
		case !inString && i > 0 && (c == 'N' || c == 'I' || c == '-'):
			return i
		}
	}
	return len(b)
}
