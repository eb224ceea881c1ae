package api

import (
	"strconv"

	"queen/broker/state/kv"
	"queen/internal/base/jsontext"
)

// writeResult writes the response to one operation. Values are copied unchanged.
func (s *stream) writeResult(index int, r *kv.Result) {
	s.buf = appendInt(append(s.buf, `{"index":`...), int64(index))
	s.writeResultFields(r)
}

// writeResultFields writes the rest of a result after its index, up to the closing brace.
func (s *stream) writeResultFields(r *kv.Result) {
	s.buf = appendField(append(s.buf, ','), "op", r.Kind.String())
	switch r.Kind {
	case kv.Get:
		s.buf = appendGet(s.buf, r)
	case kv.GetMany, kv.GetPrefix:
		s.writeKVEntries(r)
	default:
		s.buf = appendWrite(s.buf, r)
	}
	s.buf = append(s.buf, '}')
}

func appendWrite(b []byte, r *kv.Result) []byte {
	b = appendBool(append(b, `,"applied":`...), r.Applied)
	if !r.Applied {
		b = appendField(append(b, ','), "reason", r.Reason)
	}
	b = appendField(append(b, ','), "key", r.Key)
	b = appendValue(append(b, `,"value":`...), r.Value)
	return strconv.AppendUint(append(b, `,"version":`...), r.Version, 10)
}

func appendGet(b []byte, r *kv.Result) []byte {
	b = appendBool(append(b, `,"found":`...), r.Found)
	b = append(b, ',')
	if !r.Found {
		return appendField(b, "key", r.Key)
	}
	return appendKVEntry(b, &r.Entry)
}

func (s *stream) writeKVEntries(r *kv.Result) {
	s.buf = append(s.buf, `,"rows":[`...)
	for i := range r.Entries {
		if i > 0 {
			s.buf = append(s.buf, ',')
		}
		s.buf = append(appendKVEntry(append(s.buf, '{'), &r.Entries[i]), '}')
		s.flushIfFull()
	}
	b := append(s.buf, ']')

	if r.Kind == kv.GetMany {
		b = append(b, `,"missing":[`...)
		for i, key := range r.Missing {
			if i > 0 {
				b = append(b, ',')
			}
			b = jsontext.AppendQuoted(b, key)
		}
		b = append(b, ']')
	}

	b = appendBool(append(b, `,"truncated":`...), r.Truncated)
	if r.Kind == kv.GetPrefix {
		b = append(b, `,"nextAfter":`...)
		if after, ok := r.NextAfter(); ok {
			b = jsontext.AppendQuoted(b, after)
		} else {
			b = append(b, "null"...)
		}
	}
	s.buf = b
}

// appendKVEntry appends the fields of a KV entry, without braces. The value is omitted if it was
// not read.
func appendKVEntry(b []byte, entry *kv.Entry) []byte {
	b = appendField(b, "key", entry.Key)
	if entry.Value != nil {
		b = append(append(b, `,"value":`...), entry.Value...)
	}
	b = strconv.AppendUint(append(b, `,"version":`...), entry.Version, 10)
	b = append(b, `,"expiresAt":`...)
	if entry.Expires == kv.Never {
		b = append(b, "null"...)
	} else {
		b = appendKVTimestamp(b, entry.Expires)
	}
	return appendKVTimestamp(append(b, `,"updatedAt":`...), entry.Updated)
}

// appendConflict appends the response to a batch that wrote nothing because a required operation
// failed.
func appendConflict(b []byte, conflict *kv.Conflict) []byte {
	b = appendInt(append(b, `{"ok":false,"reason":"kv_precondition","failedIndex":`...), int64(conflict.FailedIndex))
	b = appendField(append(b, ','), "kvReason", conflict.Reason)
	b = strconv.AppendUint(append(b, `,"version":`...), conflict.Version, 10)
	return append(appendValue(append(b, `,"value":`...), conflict.Value), '}')
}

func appendValue(b, value []byte) []byte {
	if value == nil {
		return append(b, "null"...)
	}
	return append(b, value...)
}
