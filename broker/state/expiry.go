package state

import (
	"bytes"
	"slices"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/stages/record"
)

const (
	// maxExpirySteps limits the keys that one search steps over. A search holds no lock, so the
	// limit can be high. It is far more than a tenant can write while one expire command is
	// applied. So a search can get past a tenant's expired documents even while more are added.
	maxExpirySteps = 256 << 10
	// maxBacklogs limits how many tenants get a search of their own, because every such search
	// steps over the same keys.
	maxBacklogs = 16
)

// ExpiryCursor is how far this node has searched for expired documents (entries of the KV store).
// The zero value is the beginning.
//
// The searches read an index that is sorted by expiry, and a tenant can write documents faster than
// they are removed. With a single search, the expired documents of all other tenants would wait
// behind that backlog, and count against their quotas. So when the shared search fills a page, the
// tenant of the page's first document gets a separate search until its backlog is gone. The
// searches take turns.
type ExpiryCursor struct {
	shared   []byte // cursor of the search for all tenants without a backlog
	backlogs []expiryBacklog
	turn     int // next search: an index in backlogs, or len(backlogs) for the shared search
}

type expiryBacklog struct {
	tenant record.TenantID
	cursor []byte
}

// PrepareExpire searches for expired documents, with limited work (limitedReader). If more is set,
// the caller should call PrepareExpire again as soon as the command is applied, or at once if the
// command is empty.
func (s *State) PrepareExpire(cursor *ExpiryCursor) (expire command.Expire, more bool, err error) {
	var ttlNow record.Micros
	err = s.Read(func(r *Reader) error {
		ttlNow = r.TTLClock()
		s.entryReads.Add(1)
		return nil
	})

	if err == nil {
		expire.Documents, more, err = cursor.next(&limitedReader{from: dbOf(s), steps: maxExpirySteps}, ttlNow)
		s.entryReads.Done()
	}
	if err != nil {
		return command.Expire{}, false, s.abortUnlessFailed(err)
	}
	return expire, more, nil
}

// next runs the next search in the rotation.
func (c *ExpiryCursor) next(store kv.Reader, ttlNow record.Micros) (found []kv.DocumentID, more bool, err error) {
	turn := c.turn % (len(c.backlogs) + 1)
	c.turn = turn + 1
	if turn == len(c.backlogs) {
		return c.searchShared(store, ttlNow)
	}

	backlog := &c.backlogs[turn]
	page, err := kv.FindExpired(store, backlog.cursor, ttlNow, func(t record.TenantID) bool {
		return t == backlog.tenant
	})
	if err != nil {
		return nil, false, err
	}

	backlog.cursor = page.Cursor
	if !page.More {
		if bytes.Compare(page.Cursor, c.shared) < 0 {
			// Move the shared search back, so that it finds this page again if the command fails.
			c.shared = page.Cursor
		}
		c.backlogs = slices.Delete(c.backlogs, turn, turn+1)
	}
	return page.Documents, true, nil
}

func (c *ExpiryCursor) searchShared(store kv.Reader, ttlNow record.Micros) ([]kv.DocumentID, bool, error) {
	page, err := kv.FindExpired(store, c.shared, ttlNow, func(t record.TenantID) bool {
		return !slices.ContainsFunc(c.backlogs, func(b expiryBacklog) bool { return b.tenant == t })
	})
	if err != nil {
		return nil, false, err
	}
	c.shared = page.Cursor
	if len(page.Documents) == kv.MaxSweep && len(c.backlogs) < maxBacklogs {
		c.backlogs = append(c.backlogs, expiryBacklog{tenant: page.Documents[0].Tenant(), cursor: page.Cursor})
	}
	return page.Documents, page.More || len(c.backlogs) > 0, nil
}

// ExpireAmong returns a command that removes each named document if it has expired. The caller
// passes at most kv.MaxSweep names.
func (r *Reader) ExpireAmong(tenant record.TenantID, names []kv.Name) (expire command.Expire, err error) {
	for _, name := range names {
		_, live, err := r.Document(tenant, name.NS, name.Key)
		if err != nil {
			return expire, err
		}
		if !live {
			expire.Documents = append(expire.Documents, kv.IDOf(tenant, name))
		}
	}
	return expire, nil
}

// expireEffect removes the documents that the command names, unless they were written again. It
// also removes idle groups and old dead letters (cleanup.go).
type expireEffect struct{ command.Expire }

// apply returns an ExpireResult.
func (e expireEffect) apply(tx *transaction) (any, error) {
	docs := tx.documents()
	for _, id := range e.Documents {
		if err := kv.RemoveExpired(docs, id, tx.s.meta.ttlNow); err != nil {
			return nil, err
		}
	}
	return tx.cleanUp(e.Expire)
}
