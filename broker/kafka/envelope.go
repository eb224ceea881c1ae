package kafka

import (
	"bytes"
	"encoding/base64"
	"errors"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kbin"

	"queen/internal/jsontext"
)

// A Kafka record has a key, a value and headers, which may be any bytes. A payload is JSON. So a
// record is stored in an envelope, from which SQL can read the value, and from which a consumer
// gets the same bytes back (docs/reference/formats.md):
//
//	{"kafka":1,"timestamp":1798249336793,"key":"c1","headers":[{"name":"h","value":"1"}],"value":{"total":42}}
//
// The member "value" holds the producer's bytes if they are JSON that the lake keeps unchanged.
// Any other value is a string in the member "text". Bytes that are not UTF-8 go to a member whose
// name ends in Base64. A null key or value has no member.
const envelopePrefix = `{"kafka":1,"timestamp":`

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
	for _, b := range [][]byte{m.key, m.value} {
		if len(b) <= 4<<10 {
			size += maxEscape * len(b)
		} else { // measuring is slower, but does not reserve six times as much
			size += max(jsontext.LossyLen(b), base64.StdEncoding.EncodedLen(len(b)))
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
	switch {
	case isEmbeddable(m.value):
		dst = append(append(dst, `,"value":`...), m.value...)
	case utf8.Valid(m.value):
		dst = appendBytes(dst, `,"text`, m.value)
	default:
		dst = appendBytes(dst, `,"value`, m.value)
	}
	return append(dst, '}')
}

// appendBytes appends a member whose value is b as a string, unless b is nil. start is the text up
// to the closing quote of the name.
func appendBytes(dst []byte, start string, b []byte) []byte {
	if b == nil {
		return dst
	}
	dst = append(dst, start...)
	if utf8.Valid(b) {
		return jsontext.AppendQuoted(append(dst, `":`...), b)
	}
	return append(base64.StdEncoding.AppendEncode(append(dst, `Base64":"`...), b), '"')
}

// isEmbeddable reports whether a value is JSON that comes back unchanged from inside an envelope.
// White space around the value would be lost, and so would line breaks in a JSONL lake.
func isEmbeddable(value []byte) bool {
	if len(value) == 0 {
		return false
	}
	v, err := jsontext.Scan(value)
	if err != nil || len(v.Text) != len(value) || v.HasLineBreaks {
		return false
	}
	if len(value) >= 2*jsontext.MaxDepth { // the envelope adds a level
		c := jsontext.NewCursor(slices.Concat([]byte("["), value, []byte("]")))
		_, err = c.Value()
	}
	return err == nil
}

// withoutTimestamp returns the part of an envelope that has the key, the headers and the value.
func withoutTimestamp(envelope []byte) []byte {
	rest := envelope[len(envelopePrefix):]
	for rest[0] != ',' && rest[0] != '}' {
		rest = rest[1:]
	}
	return rest
}

// errNoEnvelope says that a payload only starts like an envelope.
var errNoEnvelope = errors.New("not an envelope")

// readPayload returns the record that a consumer gets for a payload. A payload that is no envelope
// was pushed over HTTP. It becomes the value of a record whose timestamp is storedMillis. The
// result may refer to payload. isOwn says that appendEnvelope has written the payload.
func readPayload(payload []byte, storedMillis int64, isOwn bool) message {
	if isOwn {
		if m, ok := sliceEnvelope(payload); ok {
			return m
		}
	}
	if bytes.HasPrefix(payload, []byte(envelopePrefix)) {
		var m message
		if m.readEnvelope(payload, isOwn) == nil {
			return m
		}
	}
	return message{timestamp: storedMillis, value: payload}
}

// sliceEnvelope reads the usual result of appendEnvelope without a parser: a JSON value, no headers,
// and no key that needs an escape. ok is false for any other envelope.
func sliceEnvelope(payload []byte) (m message, ok bool) {
	rest, _ := bytes.CutPrefix(payload, []byte(envelopePrefix))
	for ; len(rest) > 0 && '0' <= rest[0] && rest[0] <= '9'; rest = rest[1:] {
		m.timestamp = 10*m.timestamp + int64(rest[0]-'0')
	}
	if key, hasKey := bytes.CutPrefix(rest, []byte(`,"key":"`)); hasKey {
		m.key, rest, _ = bytes.Cut(key, []byte(`"`))
	}
	value, ok := bytes.CutPrefix(rest, []byte(`,"value":`))
	m.value = bytes.TrimSuffix(value, []byte("}"))
	return m, ok && bytes.IndexByte(m.key, '\\') < 0
}

// errValueSliced ends the parsing of an envelope at its value.
var errValueSliced = errors.New("the rest of the envelope is its value")

// readEnvelope parses an envelope. If appendEnvelope has written it, the value is its last member,
// and is not parsed.
func (m *message) readEnvelope(payload []byte, isOwn bool) error {
	var c jsontext.Cursor
	c.Reset(payload)
	err := c.Object(func(name jsontext.Name) error {
		switch {
		case string(name.Raw) == "headers":
			return c.Array(func(int) error { return m.readHeader(&c) })
		case string(name.Raw) == "value" && isOwn:
			m.value = bytes.TrimSuffix(payload[c.Offset():], []byte("}"))
			return errValueSliced
		}
		v, err := c.Value()
		if err != nil {
			return err
		}
		switch string(name.Raw) {
		case "kafka":
		case "timestamp":
			m.timestamp, err = strconv.ParseInt(string(v.Text), 10, 64)
		case "key", "keyBase64":
			m.key, err = readBytes(name, v)
		case "value":
			m.value = v.Text
		case "text", "valueBase64":
			m.value, err = readBytes(name, v)
		default:
			err = errNoEnvelope
		}
		return err
	})
	if errors.Is(err, errValueSliced) {
		return nil
	}
	return err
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
