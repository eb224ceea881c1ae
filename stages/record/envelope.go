package record

import "bytes"

// An envelope is a payload that holds a Kafka record (docs/reference/formats.md 11.1).
const (
	// EnvelopePrefix begins every envelope.
	EnvelopePrefix = `{"kafka":1,"timestamp":`
	// EnvelopeValue is the field that stores the record's value as JSON.
	EnvelopeValue = "value"
	// EnvelopeTyped is the field that precedes a value from Avro or Protobuf. In such a value, only the
	// schema's integers are written without a fraction or an exponent.
	EnvelopeTyped = "typed"
)

// IsEnvelope reports whether a payload holds a Kafka record.
func IsEnvelope(payload []byte) bool { return bytes.HasPrefix(payload, []byte(EnvelopePrefix)) }

// IsEnvelopeField reports whether an envelope may store a part of the Kafka record under this name.
// The answer decides what existing columns read, so it must never change.
func IsEnvelopeField(name string) bool {
	switch name {
	case "timestamp", "key", "keyBase64", "text", "valueBase64", EnvelopeValue:
		return true
	}
	return false
}
