// Package jsontext validates and slices JSON text in one pass, without decoding or copying it.
//
// Every payload enters the broker through this package. It accepts one RFC 8259 value in valid
// UTF-8, nested at most MaxDepth levels deep. It returns a slice of the producer's own text,
// because payloads must be stored byte for byte. It differs from
// encoding/json.Valid on purpose:
//   - bytes that are not UTF-8 (overlong forms, surrogate halves as three bytes, 0xf5 and above)
//     are rejected; encoding/json accepts them and later replaces them;
//   - every error has a byte offset and a short reason;
//   - the depth limit applies to the extracted value, not to the enclosing document.
//
// It agrees with encoding/json on everything else. A byte order mark and raw control characters in
// strings are rejected. Lone surrogate escapes such as "\ud800", duplicate keys and numbers of any
// size are accepted and kept.
//
// The package is not a general decoder: it decodes only strings (Unquote) and field names. Read
// scan.go for the grammar, and cursor.go for walking objects and arrays.
package jsontext
