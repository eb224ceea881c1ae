package kafka

import (
	"bytes"
	"encoding/base64"
	"errors"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kbin"

	"queen/broker/kafka/eventtime"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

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
// and "value" is a copy for queries. A value with a schema id may get a decoded value there
// (decode.go). "value" is always the last field.
const envelopePrefix = eventtime.Prefix

// message is a Kafka record without its offset. A nil key or value is null.
type message struct {
	timestamp  int64 // milliseconds since the epoch, as the producer has set it
	key, value []byte
	// headers has headerCount headers as they are encoded in a record. A slice of structs would
	// take 24 times the memory of crafted headers.
	headers     []byte
	headerCount int
}

// maxEnvelopeSize returns an upper bound for the size of the envelope, in bytes.
func (m *message) maxEnvelopeSize() int {
	const fixed, perHeader, maxEscape = 128, 48, 6
	size := fixed + perHeader*m.headerCount + maxEscape*len(m.headers)

	const small = 4 << 10 // measuring is slower, but does not reserve six times as much
	for _, b := range [][]byte{m.key, m.value} {
		switch {
		case len(b) <= small:
			size += maxEscape * len(b) // JSON has only escapes of two bytes, so its copy fits too
		case isText(b):
			size += jsontext.LossyLen(b)
		default:
			size += base64.StdEncoding.EncodedLen(len(b))
		}
	}

	if len(m.value) > small {
		v, isJSON := scanJSON(m.value)
		if isJSON && needsText(v) {
			size += len(v.Text)
		}
	}
	return size
}

// appendEnvelope appends the payload that stores m.
func (m *message) appendEnvelope(dst []byte) []byte {
	dst = strconv.AppendInt(append(dst, envelopePrefix...), m.timestamp, 10)
	dst = appendBytes(dst, `,"key`, m.key)
	if m.headerCount > 0 {
		dst = append(dst, `,"headers":[`...)
		in := kbin.Reader{Src: m.headers}
		for range m.headerCount {
			dst = appendBytes(dst, `{"name`, in.VarintBytes())
			dst = append(appendBytes(dst, `,"value`, in.VarintBytes()), "},"...)
		}
		dst[len(dst)-1] = ']'
	}
	return append(appendValue(dst, m.value), '}')
}

// appendValue appends the fields that store the value of a record.
func appendValue(dst, value []byte) []byte {
	v, isJSON := scanJSON(value)
	switch {
	case !isJSON && isText(value):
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
	if isText(b) {
		return jsontext.AppendQuoted(append(dst, `":`...), b)
	}
	return append(base64.StdEncoding.AppendEncode(append(dst, `Base64":"`...), b), '"')
}

// isText reports whether b is UTF-8 without control bytes. Valid UTF-8 alone would not do: an Avro
// record is valid UTF-8 as long as its numbers are below 64. Tabs and line breaks are text, and so
// is the escape byte, with which logs are colored.
func isText(b []byte) bool {
	const escape = 0x1b
	for _, c := range b {
		if c < ' ' && c != '\t' && c != '\n' && c != '\r' && c != escape {
			return false
		}
	}
	return utf8.Valid(b)
}

// scanJSON returns the JSON in value, if value is JSON that fits into an envelope.
func scanJSON(value []byte) (v jsontext.Value, ok bool) {
	if len(value) == 0 {
		return v, false
	}
	v, err := jsontext.Scan(value)
	if err == nil && len(value) >= 2*jsontext.MaxDepth { // the envelope adds a level
		c := jsontext.NewCursor(slices.Concat([]byte("["), value, []byte("]")))
		_, err = c.Value()
	}
	return v, err == nil
}

// needsText reports whether the fields "value" and "suffix" would lose some of the white space
// that the producer has sent with v.
func needsText(v jsontext.Value) bool { return v.Offset > 0 || v.HasLineBreaks }

// withoutTimestamp returns the part of an envelope that has the key, the headers and the value.
func withoutTimestamp(envelope []byte) []byte {
	rest := envelope[len(envelopePrefix):]
	for rest[0] != ',' && rest[0] != '}' {
		rest = rest[1:]
	}
	return rest
}

// isSameRecord reports whether two envelopes differ only in the timestamp and in the decoded value,
// which one may lack, or another build may have written. It parses only the shorter envelope,
// because a tiny retry may be compared with a huge record.
func isSameRecord(a, b []byte) bool {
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
		if name.Is("valueBase64") { // only a decoded value can follow
			a = a[:c.Offset()]
		}
		return err
	})
	return bytes.HasPrefix(withoutTimestamp(b), withoutTimestamp(a))
}

// errNoEnvelope says that a payload only starts like an envelope.
var errNoEnvelope = errors.New("not an envelope")

// readPayload returns the record that a consumer gets for a payload. A payload that is no envelope
// was pushed over HTTP. It becomes the value of a record. The record was stored at ts. The result
// may refer to payload. isOwn says that appendEnvelope has written the payload.
func readPayload(payload []byte, ts record.Micros, isOwn bool) message {
	if isOwn {
		if m, ok := sliceEnvelope(payload); ok {
			return m
		}
	}
	if bytes.HasPrefix(payload, []byte(envelopePrefix)) {
		m := message{timestamp: eventtime.Of(payload, ts)}
		if m.readEnvelope(payload, isOwn) == nil {
			return m
		}
	}
	return message{timestamp: eventtime.Of(payload, ts), value: payload}
}

// sliceEnvelope reads the usual result of appendEnvelope without a parser: only a JSON value, no
// headers, and no key that needs an escape. ok is false for any other envelope.
func sliceEnvelope(payload []byte) (m message, ok bool) {
	rest, _ := bytes.CutPrefix(payload, []byte(envelopePrefix))
	for ; len(rest) > 0 && '0' <= rest[0] && rest[0] <= '9'; rest = rest[1:] {
		m.timestamp = 10*m.timestamp + int64(rest[0]-'0')
	}
	if key, hasKey := bytes.CutPrefix(rest, []byte(`,"key":"`)); hasKey {
		m.key, rest, _ = bytes.Cut(key, []byte(`"`))
	}
	value, ok := bytes.CutPrefix(rest, []byte(valueField))
	m.value = bytes.TrimSuffix(value, []byte("}"))
	return m, ok && bytes.IndexByte(m.key, '\\') < 0
}

// errValueSliced ends the parsing of an envelope at its value.
var errValueSliced = errors.New("the rest of the envelope is its value")

// readEnvelope parses an envelope, but does not set the timestamp. If appendEnvelope has written it,
// the value is its last field, and is not parsed.
func (m *message) readEnvelope(payload []byte, isOwn bool) error {
	var c jsontext.Cursor
	c.Reset(payload)

	var value, suffix []byte
	err := c.Object(func(name jsontext.Name) error {
		switch {
		case string(name.Raw) == "headers":
			return c.Array(func(int) error { return m.readHeader(&c) })
		case string(name.Raw) == "value" && isOwn:
			value = bytes.TrimSuffix(payload[c.Offset():], []byte("}"))
			return errValueSliced
		}

		v, err := c.Value()
		if err != nil {
			return err
		}
		switch string(name.Raw) {
		case "kafka":
		case "timestamp":
			_, err = strconv.ParseInt(string(v.Text), 10, 64)
		case "key", "keyBase64":
			m.key, err = readBytes(name, v)
		case "value":
			value = v.Text
		case "suffix":
			suffix, err = readBytes(name, v)
		case "text", "valueBase64":
			m.value, err = readBytes(name, v)
		case record.EnvelopeTyped:
			if m.value == nil || string(v.Text) != "true" {
				err = errNoEnvelope
			}
		default:
			err = errNoEnvelope
		}
		return err
	})
	if err != nil && !errors.Is(err, errValueSliced) {
		return err
	}

	if suffix != nil {
		if value == nil || len(bytes.Trim(suffix, " \t\r\n")) > 0 {
			return errNoEnvelope
		}
		value = slices.Concat(value, suffix)
	}
	if m.value == nil { // beside "text" or "valueBase64", "value" is only for queries
		m.value = value
	}
	return nil
}

func (m *message) readHeader(c *jsontext.Cursor) error {
	var key, value []byte
	err := c.Object(func(name jsontext.Name) error {
		v, err := c.Value()
		if err != nil {
			return err
		}

		switch string(name.Raw) {
		case "name", "nameBase64":
			key, err = readBytes(name, v)
		case "value", "valueBase64":
			value, err = readBytes(name, v)
		default:
			err = errNoEnvelope
		}
		return err
	})
	if err == nil && key == nil {
		err = errNoEnvelope
	}

	m.headers = kbin.AppendVarintBytes(kbin.AppendVarintBytes(m.headers, key), value)
	m.headerCount++
	return err
}

// readBytes reverses appendBytes. An empty string gives an empty slice, never nil.
func readBytes(name jsontext.Name, v jsontext.Value) ([]byte, error) {
	b, err := v.Unquote()
	if err == nil && bytes.HasSuffix(name.Raw, []byte("Base64")) {
		b, err = base64.StdEncoding.AppendDecode(nil, b)
	}
	if len(b) == 0 {
		b = []byte{}
	}
	return b, err
}
