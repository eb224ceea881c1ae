package state

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/kv"
	"queen/broker/segment"
	"queen/internal/record"
)

// transaction collects the effects of one entry: rows for one pebble batch, and frames for the
// segments. RAM is changed in place, under the write lock. There is no rollback, because any error
// stops the state.
type transaction struct {
	s      *State
	rows   *pebble.Batch
	docs   *pebble.Batch              // document rows; indexed, so that they can be read back; nil until needed
	frames map[*queue][]segment.Frame // appended to the segments at the end of the entry
	order  []*queue                   // keys of frames, in order of first use

	touched []*queue // queues whose ids may have to be moved to rows
}

func (s *State) begin() *transaction {
	return &transaction{s: s, rows: s.db.NewBatch()}
}

// now returns the stamp of the current command.
func (tx *transaction) now() record.Micros { return tx.s.meta.now }

// set puts a row into the batch.
func (tx *transaction) set(key, value []byte) error { return tx.rows.Set(key, value, nil) }

// expect reserves room in the batch for this many more bytes. A batch that grows by itself takes
// three times the memory.
func (tx *transaction) expect(bytes int) error {
	larger := tx.s.db.NewBatchWithSize(tx.rows.Len() + bytes)
	if err := larger.Apply(tx.rows, nil); err != nil {
		return err
	}
	_ = tx.rows.Close() // cannot fail: the batch was not committed
	tx.rows = larger
	return nil
}

// addFrame adds a frame to the log of a queue. The stamps of a queue never fall from frame to
// frame.
func (tx *transaction) addFrame(q *queue, f segment.Frame) {
	if tx.frames == nil {
		tx.frames = make(map[*queue][]segment.Frame)
	}
	if _, again := tx.frames[q]; !again {
		tx.order = append(tx.order, q)
	}
	tx.frames[q] = append(tx.frames[q], f)
}

// appendFrames appends the frames that were added since its last call to the segments, and puts the
// new tails into the batch.
func (tx *transaction) appendFrames() error {
	for _, q := range tx.order {
		frames := tx.frames[q]
		refs, tail, err := tx.s.segments.Append(q.row.ID, frames)
		if err != nil {
			return fmt.Errorf("append to queue %d: %w", q.row.ID, err)
		}
		q.tail = tail
		q.last = frames[len(frames)-1].TS
		for _, r := range refs {
			tx.s.noteRecent(q, int64(r.Len))
		}
		if err := tx.set(queueKey(tableTail, q.row.ID), appendTail(q.tail, q.last)); err != nil {
			return err
		}
	}
	tx.touched = append(tx.touched, tx.order...)
	tx.frames = nil
	tx.order = nil
	return nil
}

// commit writes all rows of the entry as one batch, without a sync: raft replays what a crash
// loses.
func (tx *transaction) commit() error {
	if tx.docs != nil {
		if err := tx.rows.Apply(tx.docs, nil); err != nil {
			return err
		}
	}
	if err := tx.set([]byte{tableMeta}, tx.s.meta.append(nil)); err != nil {
		return err
	}
	return tx.rows.Commit(pebble.NoSync)
}

// close releases the batches, committed or not.
func (tx *transaction) close() {
	_ = tx.rows.Close() // a closed or committed batch cannot fail here
	if tx.docs != nil {
		_ = tx.docs.Close()
	}
}

// documentTx adapts the transaction to kv.Tx, for one command.
type documentTx struct {
	*transaction
	ordered bool             // many rows may be looked up, in key order; the user has to call leave
	gets    int              // look-ups since the last write
	reader  *pebble.Iterator // the rows as of the last write; nil until there were many look-ups
}

var _ kv.Tx = (*documentTx)(nil)

// manyGets is how many rows are looked up one by one before an iterator pays off. A batch looks up
// its keys in order, so each is only a few rows after the one before. Stepping there is cheaper
// than a search in every level.
const manyGets = 8

// documents returns the transaction for changes of documents.
func (tx *transaction) documents() *documentTx {
	if tx.docs == nil {
		tx.docs = tx.s.db.NewIndexedBatch()
	}
	return &documentTx{transaction: tx}
}

// leave closes the iterator that Get may have opened.
func (t *documentTx) leave() (err error) {
	if t.reader != nil {
		err = damage(t.reader.Close())
	}
	t.gets = 0
	t.reader = nil
	return err
}

// Get implements kv.Tx.
func (t *documentTx) Get(key []byte) (row []byte, err error) {
	if t.gets++; !t.ordered || t.gets <= manyGets {
		return get(t.docs, key)
	}
	if t.reader == nil {
		if t.reader, err = t.docs.NewIter(nil); err != nil {
			return nil, damage(err)
		}
	}
	if !t.reader.SeekGE(key) || !bytes.Equal(t.reader.Key(), key) {
		return nil, damage(t.reader.Error())
	}
	v, err := t.reader.ValueAndErr()
	if err != nil {
		return nil, damage(err)
	}
	return append([]byte{}, v...), nil
}

// Set implements kv.Tx.
func (t *documentTx) Set(key, value []byte) error {
	return errors.Join(t.leave(), t.docs.Set(key, value, nil))
}

// Delete implements kv.Tx.
func (t *documentTx) Delete(key []byte) error { return errors.Join(t.leave(), t.docs.Delete(key, nil)) }

func (t *documentTx) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	return scan(t.docs, lower, upper, fn)
}

func (t *documentTx) NextVersion() uint64 { return t.s.meta.nextVersion }

func (t *documentTx) SetNextVersion(v uint64) { t.s.meta.nextVersion = v }
