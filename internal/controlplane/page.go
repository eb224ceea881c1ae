package controlplane

import (
	"strconv"

	"queen/broker/protocol"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// maxPageRows limits the rows of one response to GET tenants or GET clusters.
const maxPageRows = 1000

// page calls fn for one page of rows, in the order of their IDs. The query parameters "after" and
// "limit" select the page. The result is the value of "after" for the next page, or "" on the last
// page.
func (t table[T]) page(s *Store, r *request, fn func(*transaction, *T) error) (next string, err error) {
	query := r.URL.Query()
	after := query.Get("after")
	if after != "" && !isID(after) {
		return "", protocol.ProxyInvalid.Errorf("after is %.64q: use the field next of an earlier response", after)
	}

	limit := maxPageRows
	if query.Has("limit") {
		limit, err = strconv.Atoi(query.Get("limit"))
		if err != nil || limit < 1 || limit > maxPageRows {
			return "", protocol.ProxyInvalid.Errorf("limit is %.64q: it must be 1 to %d", query.Get("limit"), maxPageRows)
		}
	}

	err = s.view(func(tx *transaction) error {
		page, err := tx.reader.DocumentPage(record.ProxyTenant, kv.Op{
			NS: t.namespace, Key: byID, After: new(byID + after), Limit: limit,
		})
		if err != nil {
			return err
		}

		for _, entry := range page.Entries {
			found, err := decodeEntry[T](entry)
			if err != nil {
				return err
			}
			if err := fn(tx, found); err != nil {
				return err
			}
		}

		last, more := page.NextAfter()
		if more {
			next = last[len(byID):]
		}
		return nil
	})
	return next, err
}
