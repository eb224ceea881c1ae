package rows

import (
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// PayloadLen returns the length of a record's payload text before any format-specific changes, or 0
// if it has no payload.
func PayloadLen(rec *record.Record) int {
	if rec.Encrypted {
		return jsontext.LossyLen(rec.Payload)
	}
	return len(rec.Payload)
}

// AppendEncrypted appends a payload that could not be decrypted. Every format writes it as a JSON
// string of the stored bytes, with U+FFFD for invalid UTF-8.
func AppendEncrypted(dst []byte, rec *record.Record) []byte {
	return jsontext.AppendLossy(dst, rec.Payload)
}
