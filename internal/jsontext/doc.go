// Package jsontext validates and slices JSON text in one pass, without decoding or copying it.
//
// All payloads of producers enter the broker through it. What it accepts is one RFC 8259 value of
// valid UTF-8, at most MaxDepth deep, and the slice that it returns is the producer's own text
// (contract S9, R6). It differs from encoding/json.Valid on purpose:
//
//   - bytes that are not UTF-8 (overlong forms, surrogate halves as three bytes, 0xf5 and above)
//     are rejected; encoding/json takes them and later replaces them;
//   - every error has a byte offset and a short reason;
//   - the depth limit applies to the extracted value, not to the enclosing document.
//
// It agrees with encoding/json on everything else: no byte order mark, no raw control characters in
// strings, lone surrogate escapes such as "\ud800" accepted (and kept), duplicate keys accepted,
// numbers of any size.
//
// It is not a decoder: Unquote is the only function that turns text into something else. Read
// scan.go for the grammar, cursor.go for walking objects and arrays.
package jsontext
