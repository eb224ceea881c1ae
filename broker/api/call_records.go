package api

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/stages/record"
)

// MaxPushRecords is the most records that one push may have.
const MaxPushRecords = maxPushRecords

// Batch is consecutive records for one partition, at least one.
type Batch struct {
	Queue, Partition string
	// Data has the transaction id and then the payload of each record, without gaps. A payload must
	// be valid JSON without line breaks. Push does not check that.
	Data    []byte
	Records []RecordSize
}

// RecordSize gives the sizes of one record in Batch.Data, in bytes. TxID is 0 if there is no id.
type RecordSize struct{ TxID, Payload uint32 }

// BatchResult is the outcome of one Batch.
type BatchResult struct {
	// Offset is the offset of the first record. A duplicate has the offset of the record that was
	// stored first.
	Offset     int64
	Duplicates int // records that were not stored, because their transaction ids were known
}

// Push stores batches as one push: all or nothing. It returns one result for each batch.
func (c *Call) Push(batches []Batch) ([]BatchResult, error) {
	s := c.server
	size, records := 0, 0
	for _, b := range batches {
		size += len(b.Data)
		records += len(b.Records)
	}
	switch {
	case size > command.MaxEntry:
		return nil, pushTooLarge(size)
	case records > maxPushRecords:
		return nil, errTooManyRecords()
	}
	defer quotaOf(c.ctx).endReservation()
	if err := cmp.Or(c.Require(AccessWriteOnly), c.ReserveStorage(size)); err != nil {
		return nil, err
	}
	p := s.newPush(c.ctx)
	defer s.releasePush(p)
	p.body = s.buffers.get(size)
	defer s.buffers.put(p.body)
	for _, b := range batches {
		if err := p.addBatch(b); err != nil {
			return nil, err
		}
	}
	ids, result, err := s.storePush(c.ctx, p)
	if err != nil {
		return nil, err
	}
	outcomes := newPushOutcomes(p, ids, result)
	results := make([]BatchResult, len(batches))
	for i, b := range batches {
		for j := range b.Records {
			_, _, offset, duplicate := outcomes.next()
			if j == 0 {
				results[i].Offset = offset
			}
			if duplicate {
				results[i].Duplicates++
			}
		}
	}
	return results, nil
}

func (p *pushRequest) addBatch(b Batch) error {
	group, err := p.groupOf([]byte(b.Queue), []byte(b.Partition))
	if err != nil {
		return err
	}
	at := uint32(len(p.body))
	p.body = append(p.body, b.Data...)
	for _, size := range b.Records {
		p.addItem(&pushItem{
			tx:      span{offset: at, size: size.TxID},
			payload: span{offset: at + size.TxID, size: size.Payload},
			group:   group,
		}, false)
		at += size.TxID + size.Payload
	}
	return nil
}

// Fetch asks for the records of several partitions. Its limits are those of POST /api/v1/fetch, but
// the payloads of all partitions together have at most 8 MiB. The first record is returned however
// large it is.
type Fetch struct {
	Partitions         []FetchPartition
	MaxWait            time.Duration
	MinBytes, MaxBytes int
}

// FetchPartition asks for the records of one partition, starting at an offset.
type FetchPartition struct {
	Queue, Partition string
	Offset           int64
	MaxBytes         int
}

// Bounds has the lowest readable offset of a partition, and the offset of its next record.
type Bounds struct{ Low, High int64 }

// FetchResult describes one partition of a fetch. Records may have been visited before Err.
type FetchResult struct {
	Bounds
	// SkippedTo is 0, unless the requested offset was given up. Then it is the next offset that was not.
	SkippedTo int64
	Err       error
}

// Errors of one partition.
var (
	ErrNoQueue    = errors.New("the queue does not exist")
	ErrOutOfRange = errors.New("the offset does not exist")
)

const (
	// fetchCopies is how many times the caller of Fetch may hold the bytes of each record: in a
	// buffer with spare capacity, and in the encoded response.
	fetchCopies = 3
	// fetchRecordBytes is what the caller of Fetch may add to the payload of each record.
	fetchRecordBytes = 24
)

// Fetch waits for records, and passes them to visit in the order of the partitions. i is an index
// into f.Partitions, and ts is when the record was stored. Fetch reserves the memory for a response
// that holds all the records, and returns fewer records if memory is short.
//
// A consumer that gets ErrOutOfRange may jump to the end of the partition and skip records. So the
// error is only returned after a command has passed through the log. Without that command, this
// node could be behind, or be a leader that has been replaced.
func (c *Call) Fetch(f Fetch, visit func(i int, rec record.Record, ts record.Micros)) ([]FetchResult, error) {
	if err := c.Require(AccessReadOnly); err != nil {
		return nil, err
	}
	return c.fetch(f, visit)
}

// ReadBack is like a Fetch of one partition that does not wait. It serves to compare a push with
// what is stored, and so needs no read access. The caller must not pass the records to the client.
func (c *Call) ReadBack(from FetchPartition, visit func(record.Record)) error {
	f := Fetch{Partitions: []FetchPartition{from}, MaxBytes: from.MaxBytes}
	results, err := c.fetch(f, func(_ int, rec record.Record, _ record.Micros) { visit(rec) })
	if err != nil {
		return err
	}
	return results[0].Err
}

func (c *Call) fetch(f Fetch, visit func(i int, rec record.Record, ts record.Micros)) ([]FetchResult, error) {
	s := c.server
	req := &fetchRequest{
		waitMs:   min(max(f.MaxWait.Milliseconds(), 0), maxWaitMillis),
		maxBytes: int64(min(max(f.MaxBytes, 1), maxFetchBytes)),
	}
	req.minBytes = min(int64(f.MinBytes), req.maxBytes)
	for _, p := range f.Partitions {
		req.entries = append(req.entries, fetchEntry{
			queue:     p.Queue,
			partition: p.Partition,
			offset:    p.Offset,
			maxBytes:  min(max(p.MaxBytes, 1), maxFetchBytes),
		})
	}
	cursors, err := s.waitForRecords(s.newCallPoll(c.ctx, req.wait()), req)
	if err == nil && anyOutOfRange(cursors) {
		if err = c.Barrier(); err == nil {
			cursors, err = s.waitForRecords(s.newCallPoll(c.ctx, 0), req)
		}
	}
	if err != nil {
		return nil, err
	}
	results := make([]FetchResult, len(cursors))
	budget := &fetchBudget{left: req.maxBytes, perRecord: fetchRecordBytes, keepsRecords: true}
	for i, cur := range cursors {
		e := &req.entries[i]
		results[i] = cur.result()
		bytes := req.maxBytes - budget.left + min(budget.left, int64(e.maxBytes))
		if len(cur.appends) > 0 { // the first record may exceed every limit
			bytes = max(bytes, int64(cur.appends[0].Weight)/int64(cur.appends[0].Count))
		}
		held := len(cursors)*entryMemory + fetchCopies*int(bytes)
		err := s.readEntry(c.ctx, e, cur, held, budget, func(rec record.Record, ts record.Micros) error {
			if rec.Encrypted {
				return newError(codeEncryption, fmt.Sprintf("queue %q has a record that this node cannot decrypt: "+
					"set QUEEN_ENCRYPTION_KEY to the queue's key", e.queue))
			}
			visit(i, rec, ts)
			return nil
		})
		if err == nil {
			continue
		}
		results[i].Err = err
		if asError(err).Code == codeOverloaded {
			budget.left = 0 // otherwise each partition would wait for memory again
		}
	}
	return results, nil
}

func anyOutOfRange(cursors []fetchCursor) bool {
	for i := range cursors {
		if cursors[i].errCode == outOfRange {
			return true
		}
	}
	return false
}

func (cur *fetchCursor) result() FetchResult {
	r := FetchResult{Bounds: Bounds{Low: cur.low, High: cur.high}, SkippedTo: cur.skippedTo}
	switch cur.errCode {
	case unknownPartition:
		r.Err = ErrNoQueue
	case outOfRange:
		r.Err = ErrOutOfRange
	}
	return r
}

// OffsetSearch finds the first record of a partition that was stored at or after From.
type OffsetSearch struct {
	Queue, Partition string
	From             record.Micros

	// FindOffsets sets the following fields. TS is 0 if there is no such record.
	FetchResult
	Offset int64
	TS     record.Micros
}

// FindOffsets completes the searches.
func (c *Call) FindOffsets(searches []OffsetSearch) error {
	if err := c.Require(AccessReadOnly); err != nil {
		return err
	}
	return c.server.lookUpAll(c.ctx, len(searches), func(i int) error {
		search := &searches[i]
		e := offsetsEntry{queue: search.Queue, partition: search.Partition, from: search.From}
		var cur fetchCursor
		err := e.lookUp(c.server.opts.Broker.State(), c.Tenant(), &cur)
		search.FetchResult = cur.result()
		search.Offset = e.offset
		search.TS = e.ts
		return err
	})
}
