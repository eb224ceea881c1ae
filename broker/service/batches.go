package service

import (
	"slices"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/producer"
	"queen/stages/record"
)

// Batch is consecutive records of a Kafka producer for one partition, at least one.
type Batch struct {
	Queue, Partition string
	// Data has the transaction id and then the payload of each record, without gaps. A payload must
	// be an envelope of the Kafka listener. PushBatches does not check that.
	Data    []byte
	Records []RecordSize
	// Producer is set if the producer is idempotent. The transaction ids must then be those of
	// dedup.AppendProducerID, and otherwise be empty. All batches of a push for one partition must
	// have the same Producer, which lists them.
	Producer *producer.Append
}

// RecordSize gives the sizes of one record in Batch.Data, in bytes. TxID is 0 if there is no id.
type RecordSize struct{ TxID, Payload uint32 }

// BatchResult is the outcome of one Batch.
type BatchResult struct {
	Offset int64 // of the first record
	// Refusal is set if the batch was not stored. All batches for one partition have the same Refusal.
	Refusal *state.Refusal
}

// PushBatches builds a Push from batches, and stores it with Call.Push. It returns one result for
// each batch. A call may push several times.
func (c *Call) PushBatches(batches []Batch) ([]BatchResult, error) {
	s := c.service
	size, records := 0, 0
	for _, b := range batches {
		size += len(b.Data)
		records += len(b.Records)
	}
	switch {
	case size > command.MaxEntry:
		return nil, pushTooLarge(size)
	case records > MaxPushRecords:
		return nil, TooManyRecordsError()
	}

	defer c.ReleaseStorage()
	if err := c.RequireIn(AccessWriteOnly); err != nil {
		return nil, err
	}
	if err := c.ReserveStorage(size); err != nil {
		return nil, err
	}

	p, ok := s.pushes.Get().(*Push)
	if !ok {
		p = new(Push)
	}
	defer s.releasePush(p)
	p.Items = slices.Grow(p.Items, records)
	p.Body = s.buffers.get(size)
	defer s.buffers.put(p.Body)
	for _, b := range batches {
		if err := p.addBatch(b); err != nil {
			return nil, err
		}
	}

	outcomes, err := c.Push(p)
	if err != nil {
		return nil, err
	}

	results := make([]BatchResult, len(batches))
	item := 0
	for i, b := range batches {
		first := &p.Items[item]
		a := &outcomes.result.Appends[p.Groups[first.Group].position]
		results[i] = BatchResult{Offset: a.Base + int64(first.position), Refusal: a.Refusal}
		item += len(b.Records)
	}
	return results, nil
}

// JudgeBatch calls Recent.Judge. The recent batches store a concealed hash for each batch that was stored
// encrypted, and the queue's option may have changed since then. So JudgeBatch tries both hashes.
func (c *Call) JudgeBatch(h producer.Recent, b producer.Batch) (_ producer.Verdict, offset int64) {
	if verdict, offset := h.Judge(b); verdict != producer.Reused {
		return verdict, offset
	}
	b.Hash = c.service.opts.Key.ConcealHash(b.Hash)
	return h.Judge(b)
}

// minComparedBytes is what FindBatch counts for a lookup, so that a call makes at most 1,024 lookups.
const minComparedBytes = maxFetchRead / 1024

// FindBatch reports whether the log has the records of an idempotent producer's batch under their
// transaction ids, and at which offset. same compares two payloads. A batch is not found once its ids have
// expired, or retention has removed it.
//
// FindBatch needs no read access, although it confirms a guess of a record. A client can guess only under a
// producer id, which is random. FindBatch fails with overloaded once the call has read as much as a fetch may.
func (c *Call) FindBatch(b Batch, same func(a, b []byte) bool) (offset int64, found bool, err error) {
	if c.compared >= maxFetchRead {
		return 0, false, NewError(protocol.CodeOverloaded,
			"the request repeats too many old batches: send this one again")
	}
	if c.compared == 0 {
		if err := c.CatchUp(); err != nil {
			c.compared = maxFetchRead // otherwise each further batch would wait too
			return 0, false, err
		}
	}

	c.compared += minComparedBytes
	cur, offset, err := c.seekBatch(b)
	if err != nil || len(cur.appends) == 0 || cur.appends[0].Flags&record.FlagKafka == 0 {
		return 0, false, err
	}

	c.compared += int64(cur.appends[0].Weight)
	defer c.ShrinkResponse(0)
	if !c.TryReserveResponse(appendsMemory(cur.appends, 0)) { // the waits of many batches would add up
		return 0, false, c.service.responses.exhausted("responses")
	}

	list := segment.NewListing(cur.queue, cur.appends)
	list.MinOffset = offset
	err = c.service.opts.Broker.Log(c.client.Tenant).Bodies(c.ctx, &list, list.Appends,
		func(_ int, body record.Body) (err error) {
			found, err = b.begins(body, same)
			return err
		})
	return offset, found, err
}

// seekBatch lists the append that has the first transaction id of a batch, if there is one.
func (c *Call) seekBatch(b Batch) (cur fetchCursor, offset int64, err error) {
	err = c.InTurnIf(true, func() error {
		err := c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
			q, ok := rd.Queue(c.tenantID, b.Queue)
			if !ok {
				return nil
			}
			p, _ := rd.Partition(q.ID, b.Partition) // a missing partition has no ids
			first, ok, err := rd.FindMessage(state.Location{Queue: q, Partition: p}, b.Data[:b.Records[0].TxID])
			if ok {
				offset = first.Offset
				cur.seek(rd, c.tenantID, &FetchPartition{Queue: b.Queue, Partition: b.Partition, Offset: offset})
			}
			return err
		})

		if err == nil && cur.err == nil && cur.skippedTo == 0 {
			_, err = cur.listAppends(1, 1)
		}
		return err
	})
	return cur, offset, err
}

// begins reports whether body begins with the payloads of b. The ids of an append are consecutive.
func (b Batch) begins(body record.Body, same func(a, b []byte) bool) (bool, error) {
	for rec, err := range body.Records() {
		size := b.Records[0]
		if err != nil || rec.Encrypted || !same(rec.Payload, b.Data[size.TxID:][:size.Payload]) {
			return false, err
		}
		b.Data = b.Data[size.TxID+size.Payload:]
		if b.Records = b.Records[1:]; len(b.Records) == 0 {
			return true, nil
		}
	}
	return false, nil
}

func (s *Service) releasePush(p *Push) {
	if p.Reset() {
		s.pushes.Put(p)
	}
}

func (p *Push) addBatch(b Batch) error {
	group, err := p.GroupOf([]byte(b.Queue), []byte(b.Partition))
	if err != nil {
		return err
	}

	p.Groups[group].Flags |= record.FlagKafka
	p.Groups[group].producer = b.Producer
	at := uint32(len(p.Body))
	p.Body = append(p.Body, b.Data...)
	for _, size := range b.Records {
		p.Add(&PushItem{
			TxID:    Span{Offset: at, Size: size.TxID},
			Payload: Span{Offset: at + size.TxID, Size: size.Payload},
			Group:   group,
		}, false)
		at += size.TxID + size.Payload
	}
	return nil
}
