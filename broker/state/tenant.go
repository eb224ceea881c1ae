package state

import (
	"context"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// scanPageSize is how many documents (entries of the KV store) ScanDocuments reads each time it
// takes the state's lock.
const scanPageSize = 128

// ScanDocuments calls fn for every live document whose key has this prefix, in byte order of the
// keys, until fn returns an error. Commands are applied between pages, so the calls of fn may see
// different states. Each page steps over only a limited number of deleted keys (limitedReader).
func (s *State) ScanDocuments(tenant record.TenantID, ns, prefix string, fn func(*Reader, kv.Entry) error) error {
	after := ""
	for more := true; more; {
		err := s.Read(func(r *Reader) error {
			store := &limitedReader{from: dbOf(s), steps: maxPageSteps}
			op := kv.Op{NS: ns, Key: prefix, After: &after, Limit: scanPageSize}
			page, err := kv.Page(store, tenant, s.meta.now, s.meta.ttlNow, op)
			if err != nil {
				return err
			}

			for _, entry := range page.Entries {
				if err := fn(r, entry); err != nil {
					return err
				}
			}
			after, more = page.NextAfter()
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// DocumentPage returns the result of a getPrefix operation.
func (r *Reader) DocumentPage(tenant record.TenantID, op kv.Op) (kv.Result, error) {
	return kv.Page(dbReader{s: r.s}, tenant, r.s.meta.now, r.s.meta.ttlNow, op)
}

// DocumentNames returns the names of up to limit documents of a tenant, live or expired. To purge a
// tenant, the caller repeatedly gets some names and deletes those documents. So a scan from the
// tenant's first key may step over millions of deleted keys. DocumentNames therefore holds no lock,
// and begins at the first name that the previous call returned. If nothing is left from there on,
// the search begins again at the tenant's first key.
func (s *State) DocumentNames(ctx context.Context, tenant record.TenantID, limit int) (names []kv.Name, err error) {
	err = s.ReadEntries(ctx, tenant, func(entries kv.Reader) (err error) {
		if from, resume := s.purgeCursors.LoadAndDelete(tenant); resume {
			names, err = kv.Names(entries, tenant, from.(kv.Name), limit)
		}
		if len(names) == 0 && err == nil {
			names, err = kv.Names(entries, tenant, kv.Name{}, limit)
		}
		if len(names) > 0 {
			s.purgeCursors.Store(tenant, names[0])
		}
		return err
	})
	return names, err
}

// HiddenQueueIDs returns the queues of a tenant that were deleted but are still kept.
func (r *Reader) HiddenQueueIDs(tenant record.TenantID) (ids []record.QueueID) {
	if t := r.s.tenants[tenant]; t != nil {
		for _, q := range t.hidden {
			ids = append(ids, q.config.ID)
		}
	}
	return ids
}

// PointerWithLosses finds some sink and queue of a tenant with unreported lost records, and returns
// the KV key of their commit pointer. The pointer itself need not exist. The result is "" if the
// tenant has no such losses.
func (r *Reader) PointerWithLosses(tenant record.TenantID) string {
	for sink, queues := range r.s.losses.bySink {
		if sink.tenant != tenant {
			continue
		}
		for queue := range queues {
			return sinkKeyPrefix(sink.name, queue) + "committed"
		}
	}
	return ""
}
