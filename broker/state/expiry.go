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
