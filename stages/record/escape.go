package record

// EscapeName escapes a name for use in object keys and the sink's KV keys. Every byte other than
// A-Z a-z 0-9 . _ - becomes % and two upper-case hex digits (docs/reference/formats.md section 7).
// Distinct names stay distinct.
func EscapeName(name string) string {
	plain := 0
	for i := 0; i < len(name); i++ {
		if isUnreserved(name[i]) {
			plain++
		}
	}
	if plain == len(name) {
		return name
	}

	const digits = "0123456789ABCDEF"
	out := make([]byte, 0, plain+3*(len(name)-plain))
	for i := 0; i < len(name); i++ {
		if c := name[i]; isUnreserved(c) {
			out = append(out, c)
		} else {
			out = append(out, '%', digits[c>>4], digits[c&15])
		}
	}
	return string(out)
}

func isUnreserved(c byte) bool {
	isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
	return isLetter || ('0' <= c && c <= '9') || c == '.' || c == '_' || c == '-'
}
