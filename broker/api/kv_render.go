package api

import (
	"strconv"

	"queen/broker/kv"
	"queen/internal/jsontext"
)

// appendResult appends the response to one operation. Values are copied unchanged.
func appendResult(b []byte, index int, r *kv.Result) []byte {
	b = appendInt(append(b, `{"index":`...), int64(index))
	b = appendMember(append(b, ','), "op", r.Kind.String())
	switch r.Kind {
	case kv.Get:
		b = appendGet(b, r)
	case kv.GetMany, kv.GetPrefix:
		b = appendKVEntries(b, r)
	default:
		b = appendBool(append(b, `,"applied":`...), r.Applied)
		if !r.Applied {
			b = appendMember(append(b, ','), "reason", r.Reason)
		}
		b = appendMember(append(b, ','), "key", r.Key)
		b = appendValue(append(b, `,"value":`...), r.Value)
		b = strconv.AppendUint(append(b, `,"version":`...), r.Version, 10)
	}
	return append(b, '}')
}

func appendGet(b []byte, r *kv.Result) []byte {
	b = appendBool(append(b, `,"found":`...), r.Found)
	b = append(b, ',')
	if !r.Found {
		return appendMember(b, "key", r.Key)
	}
	return appendKVEntry(b, &r.Entry)
}

func appendKVEntries(b []byte, r *kv.Result) []byte {
	b = append(b, `,"rows":[`...)
	for i := range r.Entries {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(appendKVEntry(append(b, '{'), &r.Entries[i]), '}')
	}
	b = append(b, ']')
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
	return b
}

// appendKVEntry appends the members of a KV entry, without braces. The value is omitted if it was
// not read.
func appendKVEntry(b []byte, entry *kv.Entry) []byte {
	b = appendMember(b, "key", entry.Key)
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
	b = appendMember(append(b, ','), "kvReason", conflict.Reason)
	b = strconv.AppendUint(append(b, `,"version":`...), conflict.Version, 10)
	return append(appendValue(append(b, `,"value":`...), conflict.Value), '}')
}

func appendValue(b, value []byte) []byte {
	if value == nil {
		return append(b, "null"...)
	}
	return append(b, value...)
}
