package kv

import (
	"bytes"
	"encoding/binary"
	"errors"

	"queen/stages/record"
)

// DocumentID names a document of any tenant. The ID is the key of the document's entry without the
// table byte.
type DocumentID []byte

// IDOf returns the ID of a tenant's document.
func IDOf(tenant record.TenantID, name Name) DocumentID {
	return documentKey(tenant, name.NS, name.Key)[1:]
}

// Tenant returns the tenant of the document.
func (id DocumentID) Tenant() record.TenantID { return record.TenantID(id) }

// Expired is a page of the documents that have expired, earliest expiry first.
type Expired struct {
	Documents []DocumentID // at most MaxSweep
	More      bool         // there may be more
	// Cursor is where the next search may begin. It points at the first of Documents instead of
	// past the last, because the command that removes them may fail. No later write can add an
	// entry below Cursor, because a new expiry time is always in the future.
	Cursor []byte
}

// FindExpired searches for documents of the selected tenants that have expired by ttlNow. cursor is
// nil or the Cursor of the previous page. With a cursor, the search need not step over the deleted
// entries below it.
func FindExpired(
	store Reader, cursor []byte, ttlNow record.Micros, selected func(tenant record.TenantID) bool,
) (Expired, error) {
	if cursor == nil {
		cursor = []byte{tableExpiry}
	}

	end := binary.BigEndian.AppendUint64([]byte{tableExpiry}, uint64(ttlNow)+1)
	page := Expired{Cursor: end}
	err := store.Scan(cursor, end, func(key, _ []byte) bool {
		if !selected(DocumentID(key[len(end):]).Tenant()) {
			return true
		}
		key = bytes.Clone(key)
		if len(page.Documents) == 0 {
			page.Cursor = key
		}
		page.Documents = append(page.Documents, key[len(end):])
		page.More = len(page.Documents) == MaxSweep
		return !page.More
	})

	var limit *ScanLimitError
	if !errors.As(err, &limit) {
		return page, err
	}
	page.More = true
	if len(page.Documents) == 0 {
		page.Cursor = limit.Last
	}
	return page, nil
}

// RemoveExpired removes a document if it exists and has expired by ttlNow.
func RemoveExpired(tx Tx, id DocumentID, ttlNow record.Micros) error {
	key := append([]byte{tableDocument}, id...)
	d, err := loadDocument(tx, key)
	if d == nil || d.isLive(ttlNow) {
		return err
	}
	return writeChange(tx, key, change{old: d})
}
