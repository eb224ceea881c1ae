package kv

import (
	"bytes"
	"fmt"

	"queen/stages/record"
)

// MaxSweep is the maximum number of expired documents that one sweep removes. Until it is
// removed, an expired document counts as absent.
const MaxSweep = 512

// loadDocument returns the stored document with this document key, live or expired, or nil.
func loadDocument(tx Reader, key []byte) (*document, error) {
	value, err := tx.Get(key)
	if err != nil || value == nil {
		return nil, err
	}
	d, err := decodeDocument(value)
	if err != nil {
		return nil, fmt.Errorf("entry %q: %w", key, err)
	}
	return &d, nil
}

// writeChange writes a change of a document and updates the index of expiry times.
func writeChange(tx Tx, key []byte, c change) error {
	old := c.old
	next := c.next
	if old != nil && old.expires != Never {
		if err := tx.Delete(expiryKey(old.expires, key)); err != nil {
			return err
		}
	}

	if next == nil {
		if old == nil {
			return nil
		}
		return tx.Delete(key)
	}

	if next.expires != Never {
		if err := tx.Set(expiryKey(next.expires, key), []byte{formatVersion}); err != nil {
			return err
		}
	}
	return tx.Set(key, next.append(nil))
}

// PrefixEnd returns the first key above all keys with this prefix. Such a key always exists,
// because a prefix begins with a table byte.
func PrefixEnd(prefix []byte) []byte {
	end := bytes.Clone(prefix)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	return end
}

// Find returns a document, unless it is missing or has expired by ttlNow. now is the time on the
// log clock.
func Find(tx Reader, tenant record.TenantID, now, ttlNow record.Micros, ns, key string) (Entry, bool, error) {
	d, err := loadDocument(tx, documentKey(tenant, ns, key))
	if err != nil || d == nil || !d.isLive(ttlNow) {
		return Entry{}, false, err
	}
	return d.toEntry(key, now, ttlNow), true, nil
}

// NextKey returns the first key in a namespace that is at least from. The document may have
// expired.
func NextKey(tx Reader, tenant record.TenantID, ns, from string) (next string, ok bool, err error) {
	base := documentKey(tenant, ns, "")
	err = tx.Scan(documentKey(tenant, ns, from), PrefixEnd(base), func(key, _ []byte) bool {
		next = string(key[len(base):])
		ok = true
		return false
	})
	return next, ok, err
}

// NextTenant returns the first tenant above the given one that has a document, live or expired.
func NextTenant(tx Reader, after record.TenantID) (next record.TenantID, ok bool, err error) {
	from := PrefixEnd(append([]byte{tableDocument}, after[:]...))
	err = tx.Scan(from, []byte{tableDocument + 1}, func(key, _ []byte) bool {
		next = record.TenantID(key[1:])
		ok = true
		return false
	})
	return next, ok, err
}

// List returns up to limit live documents whose keys have this prefix, in byte order of the keys.
// more reports whether the result was truncated.
func List(
	tx Reader, tenant record.TenantID, now, ttlNow record.Micros, ns, prefix string, limit int,
) (entries []Entry, more bool, err error) {
	r, err := Page(tx, tenant, now, ttlNow, Op{NS: ns, Key: prefix, Limit: limit})
	return r.Entries, r.Truncated, err
}

// Page runs a getPrefix outside of a batch.
func Page(tx Reader, tenant record.TenantID, now, ttlNow record.Micros, op Op) (Result, error) {
	r := Result{Kind: GetPrefix}
	b := batch{tenant: tenant, now: now, ttlNow: ttlNow, readBudget: MaxRead}
	err := b.getPrefix(tx, &op, &r)
	return r, err
}

// Name identifies a document of a tenant.
type Name struct{ NS, Key string }

// Names returns the names of up to limit documents of a tenant, from all namespaces. Expired
// documents are included until they are removed. The search begins at the name from.
func Names(tx Reader, tenant record.TenantID, from Name, limit int) (names []Name, err error) {
	prefix := append([]byte{tableDocument}, tenant[:]...)
	err = tx.Scan(documentKey(tenant, from.NS, from.Key), PrefixEnd(prefix), func(key, _ []byte) bool {
		nsLen := key[len(prefix)]
		rest := string(key[len(prefix)+1:])
		names = append(names, Name{NS: rest[:nsLen], Key: rest[nsLen:]})
		return len(names) < limit
	})
	return names, err
}

// Usage is the number of documents, and the size of their namespaces, keys and values in bytes.
type Usage struct{ Documents, Bytes int64 }

// Table is the first byte of the keys of documents. The tenant's ID comes next.
const Table = tableDocument

// UsageOf returns the Usage for a number of entries of Table, given the total length of their keys
// and values.
func UsageOf(entries, bytes int64) Usage {
	const overhead = 1 + 16 + 1 + documentHeaderSize // table byte, tenant, namespace length and header
	return Usage{Documents: entries, Bytes: bytes - entries*overhead}
}
