package state

import (
	"fmt"
	"math"
	"strings"

	"queen/broker/command"
	"queen/broker/dedup"
	"queen/broker/encryption"
	"queen/broker/segment"
	"queen/internal/record"
)

// PushResult is the result of a push.
type PushResult struct {
	Stamp record.Micros // of all records that were stored
	// Stale says that nothing was stored and the push has to be prepared again. Since it was
	// prepared, encryption was switched on for one of its queues, so its payloads must be sealed;
	// or one of its queues is sealed with another key.
	Stale   bool
	Appends []AppendResult // one per append of the push; nil when Stale
}

// AppendResult is the result of one append of a push. Records that are not duplicates get the
// offsets Base, Base+1, ... in input order.
type AppendResult struct {
	Base int64 // offset of the first stored record; -1: all are duplicates
	Dups []Dup
}

// Dup is a record that was not stored because its transaction id is known already.
type Dup struct {
	Index  int      // position of the record in its append
	Offset int64    // offset of the message that was stored under this transaction id
	ID     [16]byte // id of that message
}

// push is a decoded push.
type push struct {
	command.Push
	appends []preparedAppend
}

// preparedAppend holds everything about an append that can be computed before the lock is taken.
type preparedAppend struct {
	*command.PushAppend
	records []preparedRecord
}

type preparedRecord struct {
	id     [16]byte
	hash   dedup.Hash // of the transaction id, or of the message id's text if the producer sent none
	weight uint32
	sent   bool // the producer sent a transaction id
}

// decodePush decodes a push and every record in it.
func decodePush(body []byte) (*push, error) {
	decoded, err := command.DecodePush(body)
	if err != nil {
		return nil, err
	}
	p := &push{Push: decoded, appends: make([]preparedAppend, len(decoded.Appends))}
	for i := range p.Appends {
		if p.appends[i], err = prepare(&p.Appends[i]); err != nil {
			return nil, fmt.Errorf("append %d: %w", i, err)
		}
	}
	return p, nil
}

// checkPush says whether decodePush could decode a push. It does not prepare the records: that
// happens when the push is applied.
func checkPush(body []byte) error {
	p, err := command.DecodePush(body)
	if err != nil {
		return err
	}
	for i, a := range p.Appends {
		n := 0
		for _, err := range segment.Messages(a.Block) {
			if err != nil {
				return fmt.Errorf("append %d: record %d: %w", i, n, err)
			}
			n++
		}
		if n != a.Count {
			return fmt.Errorf("append %d: %d records, not %d", i, n, a.Count)
		}
	}
	return nil
}

func prepare(a *command.PushAppend) (preparedAppend, error) {
	prepared := preparedAppend{PushAppend: a, records: make([]preparedRecord, 0, a.Count)}
	var scratch [36]byte
	for m, err := range segment.Messages(a.Block) {
		if err != nil {
			return preparedAppend{}, fmt.Errorf("record %d: %w", len(prepared.records), err)
		}
		text := segment.TxText(m, scratch[:0])
		prepared.records = append(prepared.records, preparedRecord{
			id: m.ID, hash: dedup.HashOf(text), sent: len(m.TxID) > 0,
			weight: uint32(record.Weight(len(text), len(a.Partition), payloadLen(a, m.Payload))),
		})
	}
	if len(prepared.records) != a.Count {
		return preparedAppend{}, fmt.Errorf("%d records, not %d", len(prepared.records), a.Count)
	}
	return prepared, nil
}

// payloadLen returns the length of a payload as its producer sent it: that is the length that
// counts (record.Weight).
func payloadLen(a *command.PushAppend, stored []byte) int {
	if a.Flags&record.FlagEncrypted != 0 {
		if n, ok := encryption.PlainLen(stored); ok {
			return n
		}
	}
	return len(stored)
}

// apply stores a push and returns a *PushResult. It creates queues and partitions that do not exist
// yet.
func (p *push) apply(tx *transaction) (any, error) {
	tx.s.pushes.Add(1)
	result := &PushResult{Stamp: tx.now()}
	if p.stale(tx.s) {
		result.Stale = true
		return result, nil
	}
	result.Appends = make([]AppendResult, len(p.appends))
	queues := make([]*queue, len(p.Queues))
	for i := range p.appends {
		a := &p.appends[i]
		if queues[a.Queue] == nil {
			q, err := tx.pushQueue(p.Tenant, p.Queues[a.Queue].Name)
			if err != nil {
				return nil, err
			}
			queues[a.Queue] = q
		}
		if a.Flags&record.FlagEncrypted != 0 {
			if err := tx.sealed(queues[a.Queue], encryption.Fingerprint(p.Key)); err != nil {
				return nil, err
			}
		}
		var err error
		if result.Appends[i], err = tx.push(queues[a.Queue], a); err != nil {
			return nil, fmt.Errorf("append %d: %w", i, err)
		}
		a.records = nil // free memory early: there may be a million, and their ids become rows before the entry ends
	}
	return result, nil
}

// stale reports whether the push was prepared for another encryption state of its queues. This is
// so in three cases: it has plain payloads for a queue that was told to seal since then; it has
// plain payloads for a queue that seals and has a key (a node without that key must not continue in
// plain text); or its payloads are sealed with a key other than the queue's. Other changes of the
// configuration do not matter.
func (p *push) stale(s *State) bool {
	for i := range p.appends {
		named := p.Queues[p.appends[i].Queue]
		q := s.queue(p.Tenant, named.Name)
		switch {
		case q == nil:
		case p.appends[i].Flags&record.FlagEncrypted != 0:
			if q.row.Key != 0 && q.row.Key != encryption.Fingerprint(p.Key) {
				return true
			}
		case (q.row.Config != named.Config || q.row.Key != 0) && q.row.Seals():
			return true
		}
	}
	return false
}

// sealed records the key when the first sealed payload of a queue is stored.
func (tx *transaction) sealed(q *queue, key encryption.Fingerprint) error {
	if q.row.Key != 0 {
		return nil
	}
	row := *q.row
	row.Key = key
	q.row = &row
	return tx.set(queueKey(tableQueue, row.ID), row.append(nil))
}

// push stores the new records of one append.
func (tx *transaction) push(q *queue, a *preparedAppend) (AppendResult, error) {
	p, err := tx.partition(q, a.Partition)
	if err != nil {
		return AppendResult{}, err
	}
	dups, weight, err := tx.dedup(q, p, a)
	if err != nil {
		return AppendResult{}, err
	}
	kept := int64(len(a.records) - len(dups))
	if kept == 0 {
		return AppendResult{Base: -1, Dups: dups}, nil
	}
	body := a.Block
	if len(dups) > 0 {
		if body, err = without(a.Block, dups); err != nil {
			return AppendResult{}, err
		}
	}
	base := p.Next
	tx.addFrame(q, segment.Frame{
		Partition: p.ID, TS: tx.now(), Base: base, Count: int32(kept),
		Weight: int32(min(weight, math.MaxInt32)), Flags: a.Flags, Body: body,
	})
	tx.s.grow(q, p, base+kept, tx.now())
	return AppendResult{Base: base, Dups: dups}, nil
}

// dedup finds the records of an append that are duplicates. It remembers the others with the
// offsets that they will get, and adds up their weight.
func (tx *transaction) dedup(q *queue, p *partition, a *preparedAppend) (dups []Dup, weight int64, err error) {
	ids := idTx{transaction: tx}
	now := tx.now()
	times := q.idTimes()
	next := p.Next
	for i, r := range a.records {
		if r.sent && times.window > 0 {
			first, found, err := q.ids.Find(ids, p.ID, r.hash, now, times.window)
			if err != nil {
				return nil, 0, err
			}
			if found {
				dups = append(dups, Dup{Index: i, Offset: first.Offset, ID: first.ID})
				continue
			}
		}
		if next == p.Next { // the first new record: most likely the rest is new too
			q.ids.Expect(len(a.records) - i)
		}
		record := dedup.Record{Offset: next, Stamp: now, ID: r.id}
		if err := q.ids.Insert(ids, p.ID, r.hash, record, times.horizon); err != nil {
			return nil, 0, err
		}
		next++
		weight += int64(r.weight)
	}
	return dups, weight, nil
}

// without returns a record block without the duplicates. dups is in rising order.
func without(block []byte, dups []Dup) ([]byte, error) {
	kept := make([]byte, 0, len(block))
	i := 0
	for m, err := range segment.Messages(block) {
		if err != nil {
			return nil, err
		}
		if len(dups) > 0 && dups[0].Index == i {
			dups = dups[1:]
		} else {
			kept = segment.AppendMessage(kept, m)
		}
		i++
	}
	return kept, nil
}

// grow moves the head of a partition. The next flush writes its row.
func (s *State) grow(q *queue, p *partition, next int64, stamp record.Micros) {
	p.Next = next
	p.Last = stamp
	s.markPartition(q, p)
}

// markPartition marks the R row of a partition as out of date.
func (s *State) markPartition(q *queue, p *partition) {
	if p.dirty {
		return
	}
	p.dirty = true
	q.dirty = append(q.dirty, p)
	s.markQueue(q)
}

// markQueue marks the R rows or the H row of a queue as out of date.
func (s *State) markQueue(q *queue) {
	if !q.listed {
		q.listed = true
		s.dirty = append(s.dirty, q)
	}
}

// pushQueue returns a queue by name, and creates it with the defaults of a push if it does not
// exist.
func (tx *transaction) pushQueue(tenant [16]byte, name string) (*queue, error) {
	if q := tx.s.queue(tenant, name); q != nil {
		return q, nil
	}
	row := tx.s.newQueueRow(tenant, name)
	row.Options = PushDefaults()
	return tx.createQueue(row)
}

// nameParts returns the namespace and the task in a queue's name: its first two parts, separated by
// dots.
func nameParts(name string) (namespace, task string) {
	namespace, rest, _ := strings.Cut(name, ".")
	task, _, _ = strings.Cut(rest, ".")
	return namespace, task
}
