package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/segment"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// transaction collects the effects of one raft entry: a pebble batch, and frames for the segment
// files. A frame is one append: a header and the records. In-memory state is changed in place under
// the write lock. There is no rollback, because any error is fatal.
type transaction struct {
	s      *State
	batch  *pebble.Batch
	docs   *pebble.Batch              // readable batch for KV entries, consumers and timers; nil until needed
	frames map[*queue][]segment.Frame // appended to the segments at the end of the raft entry
	order  []*queue                   // the keys of the frames map, in order of first use

	counterReadBytes int // see maxCounterReadBytes

	touched []*queue // queues that have gained or lost records
	gaveUp  []*queue // queues that have given up appends; also in touched

	removedPartitions []*partition // see commit

	lastFrame copiedFrame // the last frame that was read for a dead letter
	readBytes int         // bytes read and copied for dead letters

	valueSizes map[string]uint32 // sizes of the payloads that were read, by key (compact.go)
}

func begin(s *State) *transaction {
	return &transaction{s: s, batch: dbOf(s).NewBatch()}
}

// now returns the timestamp of the current command.
func (tx *transaction) now() record.Micros { return tx.s.meta.now }

// set puts an entry into the batch.
func (tx *transaction) set(key, value []byte) error { return tx.batch.Set(key, value, nil) }

// reserve preallocates space in the batch for the given number of additional bytes. A batch that
// grows by itself takes three times the memory.
func (tx *transaction) reserve(bytes int) error {
	larger := dbOf(tx.s).NewBatchWithSize(tx.batch.Len() + bytes)
	if err := larger.Apply(tx.batch, nil); err != nil {
		return err
	}
	_ = tx.batch.Close() // cannot fail: the batch was not committed
	tx.batch = larger
	return nil
}

// addFrame queues a frame for a queue's log. Frame timestamps never decrease within a queue.
func (tx *transaction) addFrame(q *queue, f segment.Frame) {
	if tx.frames == nil {
		tx.frames = make(map[*queue][]segment.Frame)
	}
	if _, again := tx.frames[q]; !again {
		tx.order = append(tx.order, q)
	}
	tx.frames[q] = append(tx.frames[q], f)
}

// appendFrames writes the collected frames to the segments. It also records in the batch where each
// queue's segments now end.
func (tx *transaction) appendFrames() error {
	for _, q := range tx.order {
		frames := tx.frames[q]
		refs, tail, err := tx.s.segments.Append(q.config.ID, frames)
		if err != nil {
			return fmt.Errorf("append to queue %d: %w", q.config.ID, err)
		}

		q.last = frames[len(frames)-1].TS
		for _, r := range refs {
			q.liveBytes += segment.AppendSize(r)
			tx.s.addRecentBytes(q, int64(r.Len))
			tx.s.written.Add(int64(r.Len))
		}
		if err := tx.setTail(q, tail); err != nil {
			return err
		}
	}

	tx.touched = append(tx.touched, tx.order...)
	tx.frames = nil
	tx.order = nil
	return nil
}

// commit commits all writes as one batch, without a sync: raft replays whatever a crash loses.
func (tx *transaction) commit() error {
	if tx.docs != nil {
		if err := tx.batch.Apply(tx.docs, nil); err != nil {
			return err
		}
	}
	if err := tx.set([]byte{tableMeta}, tx.s.meta.append(nil)); err != nil {
		return err
	}
	tx.s.written.Add(int64(tx.batch.Len()))
	return commitEntry(&tx.s.heads, tx.batch, tx.removedPartitions)
}

// close releases the batches, committed or not.
func (tx *transaction) close() {
	_ = tx.batch.Close() // a closed or committed batch cannot fail here
	if tx.docs != nil {
		_ = tx.docs.Close()
	}
}

// documentTx adapts the transaction to kv.Tx, for one command.
type documentTx struct {
	*transaction
	ordered bool             // expect many lookups in key order; the caller must call closeIter
	gets    int              // lookups since the last write
	iter    *pebble.Iterator // sees the entries as of the last write; nil until there were many lookups
}

var _ kv.Tx = (*documentTx)(nil)

// maxPointGets is how many entries are looked up separately before an iterator pays off. A batch
// looks up its keys in order, so each key is only a few entries after the previous key. Stepping an
// iterator there is cheaper than a search in every level.
const maxPointGets = 8

// documents returns a kv.Tx that can read its own writes. KV entries (documents), consumers and
// timers use it.
func (tx *transaction) documents() *documentTx {
	if tx.docs == nil {
		tx.docs = dbOf(tx.s).NewIndexedBatch()
	}
	return &documentTx{transaction: tx}
}

// closeIter closes the iterator that Get may have opened.
func (t *documentTx) closeIter() (err error) {
	if t.iter != nil {
		err = wrapCorruption(t.iter.Close())
	}
	t.gets = 0
	t.iter = nil
	return err
}

// Get implements kv.Tx.
func (t *documentTx) Get(key []byte) (value []byte, err error) {
	t.gets++
	if !t.ordered || t.gets <= maxPointGets {
		value, err = get(t.docs, key)
		t.noteValue(key, value)
		return value, err
	}

	if t.iter == nil {
		if t.iter, err = t.docs.NewIter(nil); err != nil {
			return nil, wrapCorruption(err)
		}
	}

	// SeekPrefixGE looks only for this key, because the whole key counts as the prefix. SeekGE
	// would go on over the deleted keys that follow.
	if !t.iter.SeekPrefixGE(key) {
		return nil, wrapCorruption(t.iter.Error())
	}
	v, err := t.iter.ValueAndErr()
	if err != nil {
		return nil, wrapCorruption(err)
	}
	t.noteValue(key, v)
	return append([]byte{}, v...), nil
}

// Set implements kv.Tx.
func (t *documentTx) Set(key, value []byte) error {
	return errors.Join(t.closeIter(), t.countWrite(key, value), t.docs.Set(key, value, nil))
}

// Delete implements kv.Tx.
func (t *documentTx) Delete(key []byte) error {
	return errors.Join(t.closeIter(), t.countWrite(key, nil), t.deleteEntry(t.docs, key))
}

func (t *documentTx) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	return scan(t.docs, lower, upper, fn)
}

func (t *documentTx) NextVersion() uint64 { return t.s.meta.nextVersion }

func (t *documentTx) SetNextVersion(v uint64) { t.s.meta.nextVersion = v }
