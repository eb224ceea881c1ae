// Package envelope converts between a Kafka record and the payload that stores it.
//
// A Kafka record has a key, a value and headers, which may be any bytes. A payload is JSON. So a
// record is stored in an envelope, from which SQL can read the value, and from which a consumer
// gets the same bytes back (docs/reference/formats.md):
//
//	{"kafka":1,"timestamp":1798249336793,"key":"c1","headers":[{"name":"h","value":"1"}],"value":{"total":42}}
//
// A value that is JSON goes to the field "value". Other text is a string in the field "text", and
// binary data goes to a field whose name ends in Base64. A null key or value has no field.
//
// "value" cannot keep all white space: a parser skips the space around a value, and a JSONL lake
// has no line breaks. So white space after the JSON, such as a final newline, is in the field
// "suffix". If the JSON follows white space or has several lines, "text" has the producer's bytes,
// and "value" is a copy for queries. A value that has a schema id, or is nearly JSON (Repair), may
// get a decoded value there (AppendDecoded). "value" is always the last field.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package envelope

import (
	"bytes"
	"encoding/base64"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kbin"

	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// Message is a Kafka record without its offset. A nil key or value is null.
type Message struct {
	Timestamp  int64 // milliseconds since the epoch, as the producer has set it
	Key, Value []byte
	// Headers has HeaderCount headers as they are encoded in a record. A slice of structs would
	// take 24 times the memory of crafted headers.
	Headers     []byte
	HeaderCount int
}

// maxEscape is the size of the longest escape of a byte in a JSON string, such as \u001b.
const maxEscape = 6

// MaxEnvelopeSize returns an upper bound for the size of the envelope, in bytes. v and isJSON are
// the results of ScanJSON(m.Value), which takes most of the time of a conversion.
func (m *Message) MaxEnvelopeSize(v jsontext.Value, isJSON bool) int {
	const fixed, perHeader = 128, 48
	size := fixed + perHeader*m.HeaderCount + maxEscape*len(m.Headers) + maxStringSize(m.Key)

	switch {
	case !isJSON:
		return size + maxStringSize(m.Value)
	case needsText(v):
		return size + maxStringSize(m.Value) + len(v.Text)
	}
	return size + maxStringSize(m.Value[len(v.Text):]) + len(v.Text)
}

// maxStringSize returns an upper bound for the size of b between the quotes that appendBytes writes.
func maxStringSize(b []byte) int {
	const small = 4 << 10 // measuring is slower, but does not reserve six times as much
	switch {
	case len(b) <= small:
		return maxEscape * len(b)
	case !IsText(b):
		return base64.StdEncoding.EncodedLen(len(b))
	}

	size := len(b) + (maxEscape-1)*bytes.Count(b, []byte("\x1b"))
	for _, escaped := range []byte("\"\\\t\n\r") {
		size += bytes.Count(b, []byte{escaped})
	}
	return size
}

// AppendEnvelope appends the payload that stores m. v and isJSON are as for MaxEnvelopeSize.
func (m *Message) AppendEnvelope(dst []byte, v jsontext.Value, isJSON bool) []byte {
	dst = strconv.AppendInt(append(dst, record.EnvelopePrefix...), m.Timestamp, 10)
	dst = appendBytes(dst, `,"key`, m.Key)
	if m.HeaderCount > 0 {
		dst = append(dst, `,"headers":[`...)
		in := kbin.Reader{Src: m.Headers}
		for range m.HeaderCount {
			dst = appendBytes(dst, `{"name`, in.VarintBytes())
			dst = append(appendBytes(dst, `,"value`, in.VarintBytes()), "},"...)
		}
		dst[len(dst)-1] = ']'
	}
	return append(appendValue(dst, m.Value, v, isJSON), '}')
}

// appendValue appends the fields that store the value of a record.
func appendValue(dst, value []byte, v jsontext.Value, isJSON bool) []byte {
	switch {
	case !isJSON && IsText(value):
		return appendBytes(dst, `,"text`, value)
	case !isJSON:
		return appendBytes(dst, `,"value`, value)
	case needsText(v):
		dst = appendBytes(dst, `,"text`, value)
	case len(v.Text) < len(value):
		dst = appendBytes(dst, `,"suffix`, value[len(v.Text):])
	}
	return appendJSONValue(dst, v.Text)
}

const (
	typedField = `,"` + record.EnvelopeTyped + `":true`
	valueField = `,"value":`
)

// DecodedOverhead is how many bytes AppendDecoded adds at most, apart from the decoded value.
const DecodedOverhead = len(typedField) + len(valueField)

// AppendDecoded adds a decoded value to the envelope at the end of dst, which has no field "value" yet.
// text is a result of ScanJSON. isTyped says that its integers are those of a schema.
func AppendDecoded(dst, text []byte, isTyped bool) []byte {
	dst = dst[:len(dst)-1]
	if isTyped {
		dst = append(dst, typedField...)
	}
	return append(appendJSONValue(dst, text), '}')
}

// appendJSONValue appends the field "value" with valid JSON, on one line.
func appendJSONValue(dst, text []byte) []byte {
	dst = append(append(dst, valueField...), text...)
	for _, lineBreak := range []byte("\n\r") {
		for rest := dst[len(dst)-len(text):]; ; {
			i := bytes.IndexByte(rest, lineBreak)
			if i < 0 {
				break
			}
			rest[i] = ' '
			rest = rest[i:]
		}
	}
	return dst
}

// appendBytes appends a field whose value is b as a string, unless b is nil. start is the text up
// to the closing quote of the name.
func appendBytes(dst []byte, start string, b []byte) []byte {
	if b == nil {
		return dst
	}
	dst = append(dst, start...)
	if IsText(b) {
		return jsontext.AppendQuoted(append(dst, `":`...), b)
	}
	return append(base64.StdEncoding.AppendEncode(append(dst, `Base64":"`...), b), '"')
}

// IsText reports whether b is UTF-8 without control bytes. Valid UTF-8 alone would not do: an Avro
// record is valid UTF-8 as long as its numbers are below 64. Tabs and line breaks are text, and so
// is the escape byte, with which logs are colored.
func IsText(b []byte) bool {
	const escape = 0x1b
	for _, c := range b {
		if c < ' ' && c != '\t' && c != '\n' && c != '\r' && c != escape {
			return false
		}
	}
	return utf8.Valid(b)
}

// ScanJSON returns the JSON in value, if value is JSON that fits into an envelope.
func ScanJSON(value []byte) (v jsontext.Value, ok bool) {
	if len(value) == 0 {
		return v, false
	}
	v, err := jsontext.Scan(value)
	mayBeDeepest := err == nil && len(value) >= 2*jsontext.MaxDepth &&
		bytes.Count(value, []byte("["))+bytes.Count(value, []byte("{")) >= jsontext.MaxDepth
	if mayBeDeepest { // the envelope adds a level
		c := jsontext.NewCursor(slices.Concat([]byte("["), value, []byte("]")))
		_, err = c.Value()
	}
	return v, err == nil
}

// needsText reports whether the fields "value" and "suffix" would lose some of the white space
// that the producer has sent with v.
func needsText(v jsontext.Value) bool { return v.Offset > 0 || v.HasLineBreaks }

// WithoutTimestamp returns the part of an envelope that has the key, the headers and the value.
func WithoutTimestamp(envelope []byte) []byte {
	rest := envelope[len(record.EnvelopePrefix):]
	for rest[0] != ',' && rest[0] != '}' {
		rest = rest[1:]
	}
	return rest
}

// IsSameRecord reports whether two envelopes differ only in the timestamp and in the decoded value,
// which one may lack, or another build may have written. It parses only the shorter envelope,
// because a tiny retry may be compared with a huge record.
func IsSameRecord(a, b []byte) bool {
	if len(a) > len(b) {
		a, b = b, a
	}

	var c jsontext.Cursor
	c.Reset(a)
	_ = c.Object(func(name jsontext.Name) error {
		if name.Is(record.EnvelopeValue) {
			return errValueSliced
		}
		_, err := c.Value()
		if name.Is("text") || name.Is("valueBase64") { // only a value for queries can follow
			a = a[:c.Offset()]
		}
		return err
	})
	return bytes.HasPrefix(WithoutTimestamp(b), WithoutTimestamp(a))
}
