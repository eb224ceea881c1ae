package api

import "github.com/google/uuid"

// appendUUID appends an id in its text form.
func appendUUID(b []byte, id [16]byte) []byte {
	const digits = "0123456789abcdef"
	n := len(b)
	b = append(b, "00000000-0000-0000-0000-000000000000"...)
	text := (*[36]byte)(b[n:])
	for i, c := range id {
		at := uuidTextOffsets[i]
		text[at] = digits[c>>4]
		text[at+1] = digits[c&15]
	}
	return b
}

// uuidTextOffsets is the position of each byte of an id in its text form.
var uuidTextOffsets = [16]uint8{0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34}

// ParseUUID parses the text form with hyphens, in upper or lower case.
func ParseUUID(s []byte) (id [16]byte, ok bool) {
	if len(s) != 36 { // uuid.ParseBytes also accepts braces, a URN prefix and no hyphens
		return id, false
	}
	id, err := uuid.ParseBytes(s)
	return id, err == nil
}
