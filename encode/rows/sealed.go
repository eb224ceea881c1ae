package rows

import (
	"queen/internal/jsontext"
	"queen/internal/record"
)

// A payload that nobody could open is a JSON string of the stored bytes in every format, with
// U+FFFD for what is not UTF-8 (contract S9).

// PayloadLen returns how many bytes of text a record's payload takes in an object, before any
// changes that a format has to make; 0 = there is none.
func PayloadLen(rec *record.Record) int {
	if rec.Encrypted {
		return jsontext.LossyLen(rec.Payload)
	}
	return len(rec.Payload)
}

// AppendSealed appends the text of a payload that nobody could open.
func AppendSealed(dst []byte, rec *record.Record) []byte {
	return jsontext.AppendLossy(dst, rec.Payload)
}
