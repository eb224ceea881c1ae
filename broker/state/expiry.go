package state

import (
	"queen/broker/command"
	"queen/broker/kv"
)

// ExpiryCursor is how far this node has searched for expired documents. The zero value is the
// beginning.
type ExpiryCursor struct{ key []byte }

// PrepareExpire searches for expired documents, with limited work (limitedReader). If more is set,
// the caller should call it again as soon as the command is applied, or at once if that is empty.
func (s *State) PrepareExpire(cursor *ExpiryCursor) (expire command.Expire, more bool, err error) {
	if s.ClusterVersion() < command.BoundedWorkVersion {
		return expire, false, nil
	}
	var page kv.Expired
	err = s.Read(func(*Reader) (err error) {
		page, err = kv.FindExpired(&limitedReader{from: s.db, steps: maxDueSteps}, cursor.key, s.meta.ttlNow)
		return err
	})
	if err != nil {
		return expire, false, s.abortUnlessFailed(err)
	}
	cursor.key = page.Cursor
	return command.Expire{Documents: page.Documents}, page.More, nil
}

// ExpireAmong returns a command that removes the expired ones of up to kv.MaxSweep documents. It is
// empty below command.BoundedWorkVersion, where every raft entry removes expired documents.
func (r *Reader) ExpireAmong(tenant [16]byte, names []kv.Name) (expire command.Expire, err error) {
	if r.s.meta.clusterVersion < command.BoundedWorkVersion {
		return expire, nil
	}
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

// expireEffect removes the documents that it names, unless they were written again.
type expireEffect struct{ command.Expire }

func (e expireEffect) apply(tx *transaction) (any, error) {
	docs := tx.documents()
	for _, id := range e.Documents {
		if err := kv.RemoveExpired(docs, id, tx.s.meta.ttlNow); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
