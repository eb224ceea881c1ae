package service

import (
	"errors"
	"slices"

	"queen/broker/protocol"
	"queen/stages/record"
)

const (
	// fetchCopies is how many times the caller of Fetch may hold the bytes of each record: in a
	// buffer with spare capacity, and in the encoded response.
	fetchCopies = 3
	// fetchRecordBytes is what the caller of Fetch may add to the payload of each record.
	fetchRecordBytes = 24
)

// Fetch waits for records, and passes them to visit in the order of the partitions. i is an index
// into f.Partitions, and h describes the record's append. Fetch reserves the memory for a response
// that holds all the records, and returns fewer records if memory is short. It lowers f.MaxBytes to
// MaxFetchBytes, and the wait to MaxFetchWait. The caller needs read-only access.
//
// A consumer that gets ErrOutOfRange may jump to the end of the partition and skip records. So the
// error is only returned after a command has passed through the log. Without that command, this
// node could be behind, or be a leader that has been replaced.
func (c *Call) Fetch(f Fetch, visit func(i int, rec record.Record, h *record.Header)) ([]FetchResult, error) {
	if err := c.authorizeFetch(&f); err != nil {
		return nil, err
	}

	f.Wait.Timeout = min(max(f.Wait.Timeout, 0), MaxFetchWait)
	f.MaxBytes = min(max(f.MaxBytes, 1), MaxFetchBytes)
	f.MinBytes = min(f.MinBytes, f.MaxBytes)
	f.Partitions = slices.Clone(f.Partitions)
	for i, p := range f.Partitions {
		f.Partitions[i].MaxBytes = min(max(p.MaxBytes, 1), MaxFetchBytes)
	}

	cursors, err := c.waitForRecords(&f)
	if err == nil && anyOutOfRange(cursors) {
		if err = c.Barrier(); err == nil {
			f.Wait.Timeout = 0
			cursors, err = c.waitForRecords(&f)
		}
	}
	if err != nil {
		return nil, err
	}

	results := make([]FetchResult, len(cursors))
	budget := &fetchBudget{left: f.MaxBytes, perRecord: fetchRecordBytes, keepsRecords: true}
	for i, cur := range cursors {
		e := &f.Partitions[i]
		results[i] = cur.result()
		bytes := f.MaxBytes - budget.left + min(budget.left, int64(e.MaxBytes))
		if len(cur.appends) > 0 { // the first record may exceed every limit
			bytes = max(bytes, int64(cur.appends[0].Weight)/int64(cur.appends[0].Count))
		}
		if cur.history != nil {
			bytes = max(bytes, int64(cur.history.Largest))
		}
		held := len(cursors)*entryMemory + fetchCopies*int(bytes)

		err := c.readEntry(e, cur, held, budget, func(rec record.Record, h *record.Header) error {
			if rec.Encrypted {
				return errCannotDecrypt(e.Queue)
			}
			visit(i, rec, h)
			return nil
		})
		if err == nil {
			continue
		}

		results[i].Err = err
		if AsError(err).Code == protocol.CodeOverloaded {
			budget.left = 0 // otherwise each partition would wait for memory again
		}
	}
	return results, nil
}

func errCannotDecrypt(queue string) error {
	return Errorf(protocol.CodeEncryption, "queue %q has a record that this node cannot decrypt: "+
		"set QUEEN_ENCRYPTION_KEY to the queue's key", queue)
}

func anyOutOfRange(cursors []fetchCursor) bool {
	for i := range cursors {
		if errors.Is(cursors[i].err, ErrOutOfRange) {
			return true
		}
	}
	return false
}
