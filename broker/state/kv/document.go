package kv

import (
	"encoding/binary"
	"fmt"

	"queen/stages/record"
)

// Table bytes of the state entries that this package owns (docs/internals/formats.md section 5).
const (
	tableDocument = 'K'
	tableExpiry   = 'X'

	formatVersion      = 1
	documentHeaderSize = 1 + 8 + 8 + 8
)

// document is a stored document. Its value aliases the buffer it was decoded from.
type document struct {
	version uint64
	expires record.Micros // on the TTL clock
	updated record.Micros // on the log clock
	value   []byte
}

// documentKey returns the key of a document entry.
func documentKey(tenant record.TenantID, ns, key string) []byte {
	b := make([]byte, 0, 1+16+1+len(ns)+len(key))
	b = append(b, tableDocument)
	b = append(b, tenant[:]...)
	b = append(b, byte(len(ns)))
	b = append(b, ns...)
	return append(b, key...)
}

// expiryKey returns a document's key in the index of expiry times.
func expiryKey(expires record.Micros, docKey []byte) []byte {
	b := make([]byte, 0, 8+len(docKey))
	b = append(b, tableExpiry)
	b = binary.BigEndian.AppendUint64(b, uint64(expires))
	return append(b, docKey[1:]...)
}

func (d document) append(dst []byte) []byte {
	dst = append(dst, formatVersion)
	dst = binary.BigEndian.AppendUint64(dst, d.version)
	dst = binary.BigEndian.AppendUint64(dst, uint64(d.expires))
	dst = binary.BigEndian.AppendUint64(dst, uint64(d.updated))
	return append(dst, d.value...)
}

func decodeDocument(value []byte) (document, error) {
	if len(value) <= documentHeaderSize {
		return document{}, fmt.Errorf("document entry too short: %d bytes", len(value))
	}
	if value[0] != formatVersion {
		return document{}, fmt.Errorf("document entry version %d is unknown", value[0])
	}
	return document{
		version: binary.BigEndian.Uint64(value[1:]),
		expires: record.Micros(binary.BigEndian.Uint64(value[9:])),
		updated: record.Micros(binary.BigEndian.Uint64(value[17:])),
		value:   value[documentHeaderSize:],
	}, nil
}

// isLive reports whether the document exists at this time of the TTL clock. A document is already
// gone at the exact time of its expiry.
func (d document) isLive(ttlNow record.Micros) bool { return d.expires > ttlNow }

// toEntry returns the document as readers see it. The expiry is converted from the TTL clock to the
// log clock, by adding the remaining time to now.
func (d document) toEntry(key string, now, ttlNow record.Micros) Entry {
	entry := Entry{Key: key, Value: d.value, Version: d.version, Expires: Never, Updated: d.updated}
	if d.expires != Never {
		entry.Expires = saturatingAdd(now, d.expires-ttlNow)
	}
	return entry
}

// saturatingAdd adds a positive span to a time. The result stays below Never.
func saturatingAdd(at, span record.Micros) record.Micros {
	if span >= Never-at {
		return Never - 1
	}
	return at + span
}
