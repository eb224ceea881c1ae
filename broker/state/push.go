package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state/dedup"
	"queen/broker/state/producer"
	"queen/broker/state/watch"
	"queen/stages/record"
)

// PushResult is the result of a push.
type PushResult struct {
	TS record.Micros // timestamp of all records that were stored
	// Stale means that nothing was stored and the push must be prepared again: one of its queues
	// has since enabled encryption, uses a different key, or is missing despite Push.NoCreate.
	Stale bool
	// Unfinished means that nothing was stored, because the push repeats too many transaction IDs
	// to look them all up in one command (dedup.MaxEntries). Appends has the duplicates found so
	// far. The caller proposes the push again without these duplicates.
	Unfinished bool
	Appends    []AppendResult // one per append of the push; nil when Stale
}

// AppendResult is the result of one append of a push. Records that are not duplicates get the
// offsets Base, Base+1, ... in input order.
type AppendResult struct {
	Base       int64 // offset of the first stored record, or -1 if none was stored
	Duplicates []Duplicate
	Refusal    *Refusal // nil unless the append of an idempotent Kafka producer was not stored
}

// Refusal says why the append of an idempotent Kafka producer was not stored.
type Refusal struct {
	TooManyProducers bool            // the producer is new, and the tenant has MaxProducers
	Recent           producer.Recent // otherwise the recent batches, which do not accept the append
}

// Duplicate is a record that was not stored because its transaction ID is known already.
type Duplicate struct {
	Index  int      // position of the record in its append
	Offset int64    // offset of the message that was stored under this transaction ID
	ID     [16]byte // ID of that message
}

// pushEffect is a decoded push.
type pushEffect struct {
	command.Push
	appends    []preparedAppend
	searched   bool // searchIDs has run
	unfinished bool // searchIDs has stopped at its limit
}

// preparedAppend holds everything about an append that can be computed before the lock is taken.
type preparedAppend struct {
	*command.PushAppend
	firstID dedup.NumberedID // only with record.FlagNumbered
	records []preparedRecord // only without record.FlagNumbered
	search  *dedup.Search    // set by searchIDs if the queue exists and deduplicates

	addressee string // see command.Transaction.Addressee
}

type preparedRecord struct {
	id      [16]byte
	hash    dedup.Hash // hash of the transaction ID; the message ID's text replaces a missing ID
	weight  uint32
	hasTxID bool // the producer sent a transaction ID
}

// decodePush decodes a push, and the records of each append whose transaction IDs are not numbered.
func decodePush(body []byte) (*pushEffect, error) {
	decoded, err := command.DecodePush(body)
	if err != nil {
		return nil, err
	}
	p := &pushEffect{Push: decoded, appends: make([]preparedAppend, len(decoded.Appends))}
	var blocks segment.BlockReader
	for i := range p.Appends {
		if p.appends[i], err = prepareAppend(&p.Appends[i], &blocks); err != nil {
			return nil, fmt.Errorf("append %d: %w", i, err)
		}
	}
	return p, nil
}

// checkBlocks returns an error if decodePush would, or if a block could not be read later. It also
// checks what the command says about each block, because apply trusts that.
func checkBlocks(p *command.Push) error {
	var blocks segment.BlockReader
	room := command.MaxEntry // a push is not larger after decompression than an uncompressed push
	for i := range p.Appends {
		if err := checkBlock(&p.Appends[i], &blocks, &room); err != nil {
			return fmt.Errorf("append %d: %w", i, err)
		}
	}
	return nil
}

func checkBlock(a *command.PushAppend, blocks *segment.BlockReader, room *int) error {
	isNumbered := a.Flags&record.FlagNumbered != 0
	if isNumbered {
		if _, err := parseFirstID(a); err != nil {
			return err
		}
	}

	var scratch [36]byte
	var weight int64
	err := forEachRecord(a, blocks, func(i int, m *segment.Message) error {
		*room -= len(m.ID) + len(m.TxID) + len(m.Producer) + len(m.Payload)
		weight += int64(weightOf(a, m))
		switch {
		case *room < 0:
			return fmt.Errorf("the push has more than %d bytes after decompression", command.MaxEntry)
		case i == 0 && isNumbered && !bytes.Equal(segment.TxText(*m, scratch[:]), a.FirstID):
			return fmt.Errorf("the transaction ID is not %q", a.FirstID)
		case a.Flags&record.FlagEncrypted == 0 && !a.Times.Covers(m.Payload):
			return errors.New("the summary of event times leaves the record out")
		}
		return nil
	})

	if err == nil && (isNumbered || a.Flags&record.FlagCompressed != 0) && weight != int64(a.Weight) {
		return fmt.Errorf("the records weigh %d bytes, not %d", weight, a.Weight)
	}
	return err
}

// forEachRecord calls visit for each record of an append, until visit returns an error.
func forEachRecord(a *command.PushAppend, blocks *segment.BlockReader, visit func(int, *segment.Message) error) error {
	if err := blocks.Reset(a.Block, a.Flags, a.Count, 0); err != nil {
		return err
	}

	var m segment.Message
	for i := 0; ; i++ {
		err := blocks.Next(&m)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = visit(i, &m)
		}
		if err != nil {
			return fmt.Errorf("record %d: %w", i, err)
		}
	}
}

func parseFirstID(a *command.PushAppend) (dedup.NumberedID, error) {
	id, ok := dedup.ParseNumberedID(a.FirstID)
	if !ok || a.Count > dedup.MaxRun {
		return id, fmt.Errorf("%d transaction IDs from %.40q cannot be numbered", a.Count, a.FirstID)
	}
	return id, nil
}

func prepareAppend(a *command.PushAppend, blocks *segment.BlockReader) (prepared preparedAppend, err error) {
	prepared.PushAppend = a
	if a.Flags&record.FlagNumbered != 0 {
		prepared.firstID, err = parseFirstID(a)
		return prepared, err
	}

	prepared.records = make([]preparedRecord, 0, min(a.Count, len(a.Block)))
	var scratch [36]byte
	err = forEachRecord(a, blocks, func(_ int, m *segment.Message) error {
		prepared.records = append(prepared.records, preparedRecord{
			id:      m.ID,
			hash:    dedup.HashOf(segment.TxText(*m, scratch[:0])),
			hasTxID: len(m.TxID) > 0,
			weight:  uint32(weightOf(a, m)),
		})
		return nil
	})
	return prepared, err
}

func weightOf(a *command.PushAppend, m *segment.Message) int {
	return segment.Weight(len(m.TxID), len(a.Partition), payloadLen(a, m.Payload))
}

// payloadLen returns the length of a payload as its producer sent it, before any encryption.
// record.Weight counts this length.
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
func (p *pushEffect) apply(tx *transaction) (any, error) { return p.run(tx) }

func (p *pushEffect) run(tx *transaction) (*PushResult, error) {
	tx.s.pushes.Add(1)
	result := &PushResult{TS: tx.now()}
	stale, err := p.isStale(tx)
	if stale || err != nil {
		result.Stale = stale
		return result, err
	}

	if err := p.searchIDs(tx); err != nil {
		return nil, err
	}

	result.Appends = make([]AppendResult, len(p.appends))
	if p.unfinished {
		result.Unfinished = true
		for i := range p.appends {
			result.Appends[i] = AppendResult{Base: -1, Duplicates: p.foundDuplicates(tx.s, &p.appends[i])}
		}
		return result, nil
	}

	queues := make([]*queue, len(p.Queues))
	for i := range p.appends {
		a := &p.appends[i]
		if queues[a.Queue] == nil {
			q, err := tx.ensureQueue(p.Tenant, p.Queues[a.Queue].Name)
			if err != nil {
				return nil, err
			}
			queues[a.Queue] = q
		}
		if a.Flags&record.FlagEncrypted != 0 {
			if err := tx.recordKeyFingerprint(queues[a.Queue], encryption.Fingerprint(p.Key)); err != nil {
				return nil, err
			}
		}

		var err error
		if result.Appends[i], err = tx.storeAppend(queues[a.Queue], a); err != nil {
			return nil, fmt.Errorf("append %d: %w", i, err)
		}
		// Free the records early. There may be 100,000 of them, and storing their IDs needs memory
		// too.
		a.records = nil
	}
	return result, nil
}

// searchIDs looks up the transaction IDs of all appends together, with one search per queue.
func (p *pushEffect) searchIDs(tx *transaction) error {
	if p.searched {
		return nil
	}
	p.searched = true

	type queueSearch struct {
		queue *queue // nil if there is nothing to search for
		dedup.Search
	}
	searches := make([]queueSearch, len(p.Queues))
	for i, named := range p.Queues {
		q := tx.s.findQueue(p.Tenant, named.Name)
		if q != nil && q.dedupTimes().window > 0 {
			searches[i] = queueSearch{queue: q, Search: q.ids.NewSearch(tx.now(), q.dedupTimes().window)}
		}
	}

	for i := range p.appends {
		a := &p.appends[i]
		s := &searches[a.Queue]
		if s.queue == nil || !slices.ContainsFunc(a.records, func(r preparedRecord) bool { return r.hasTxID }) {
			continue
		}

		a.search = &s.Search
		partition := s.queue.byName[a.Partition]
		for j := 0; j < len(a.records) && partition != nil; j++ {
			if a.records[j].hasTxID {
				s.Add(partition.ID, a.records[j].hash)
			}
		}
	}

	entries := dedup.MaxEntries
	for i := range searches {
		if searches[i].queue == nil {
			continue
		}
		err := searches[i].Run(dedupTx{transaction: tx}, &entries)
		if errors.Is(err, dedup.ErrLimit) {
			p.unfinished = true
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// foundDuplicates returns the records of an append that searchIDs has found in the index.
func (p *pushEffect) foundDuplicates(s *State, a *preparedAppend) (dups []Duplicate) {
	if a.search == nil {
		return nil
	}

	partition := s.findQueue(p.Tenant, p.Queues[a.Queue].Name).byName[a.Partition]
	for i, r := range a.records {
		if !r.hasTxID || partition == nil {
			continue
		}
		first, found := a.search.Find(partition.ID, r.hash)
		if found {
			dups = append(dups, Duplicate{Index: i, Offset: first.Offset, ID: first.ID})
		}
	}
	return dups
}

// findID returns the stored record whose transaction ID has the hash h, within the deduplication
// window of q.
func (a *preparedAppend) findID(tx *transaction, q *queue, p *partition, h dedup.Hash) (dedup.Record, bool, error) {
	if a.search == nil { // searchIDs did not run for a timer, or found no queue yet
		return q.ids.Find(dedupTx{transaction: tx}, p.ID, h, tx.now(), q.dedupTimes().window)
	}
	first, found := a.search.Find(p.ID, h)
	return first, found, nil
}

// isStale reports whether the push was prepared for different encryption settings, or for a queue
// that is gone. Other configuration changes are irrelevant. A push is stale in five cases:
//   - It has NoCreate, and one of its queues does not exist.
//   - It has plaintext for a queue that has since enabled encryption.
//   - It has plaintext for an encrypted queue that already has a key. In the logs of earlier builds,
//     a node without a key may have stored plaintext until then.
//   - It has plaintext for a queue that it would create with encryption (protections.go).
//   - Its payloads are encrypted with a key other than the queue's.
func (p *pushEffect) isStale(tx *transaction) (bool, error) {
	var created map[string]bool // the queues that the push would create with plaintext
	for i := range p.appends {
		named := p.Queues[p.appends[i].Queue]
		q := tx.s.findQueue(p.Tenant, named.Name)
		switch {
		case q == nil && p.NoCreate:
			return true, nil
		case p.appends[i].Flags&record.FlagEncrypted != 0:
			if q != nil && q.config.Key != 0 && q.config.Key != encryption.Fingerprint(p.Key) {
				return true, nil
			}
		case q != nil:
			if (q.config.Version != named.Config || q.config.Key != 0) && q.config.EncryptionEnabled() {
				return true, nil
			}
		case !created[named.Name]:
			kept, err := tx.sinkReader(p.Tenant).protectionsOf(named.Name)
			if kept&command.ProtectEncrypted != 0 || err != nil {
				return err == nil, err
			}
			if created == nil {
				created = map[string]bool{}
			}
			created[named.Name] = true
		}
	}
	return false, nil
}

// recordKeyFingerprint records the key's fingerprint when the first encrypted payload of a queue is
// stored.
func (tx *transaction) recordKeyFingerprint(q *queue, key encryption.Fingerprint) error {
	if q.config.Key != 0 {
		return nil
	}
	config := *q.config
	config.Key = key
	q.config = &config
	return tx.set(queueKey(tableQueue, config.ID), config.append(nil))
}

// storeAppend stores the new records of one append.
func (tx *transaction) storeAppend(q *queue, a *preparedAppend) (AppendResult, error) {
	p, err := tx.ensurePartition(q, a.Partition)
	if err != nil {
		return AppendResult{}, err
	}
	if a.Producer != nil {
		if refusal, err := tx.admitBatches(q, p, a.Producer); refusal != nil || err != nil {
			return AppendResult{Base: -1, Refusal: refusal}, err
		}
	}

	dups, weight, err := tx.deduplicate(q, p, a)
	if err != nil {
		return AppendResult{}, err
	}
	kept := int64(a.Count - len(dups))
	if kept == 0 {
		return AppendResult{Base: -1, Duplicates: dups}, nil
	}

	base := p.Next
	frame := segment.Frame{
		Partition: p.ID, TS: tx.now(), Base: base, Count: int32(kept),
		Weight: int32(min(weight, math.MaxInt32)), Flags: a.Flags, MaxTime: a.Times.Max(tx.now()), Body: a.Block,
	}
	if len(dups) > 0 {
		frame.Flags &^= record.FlagCompressed
		if frame.Body, err = removeDuplicates(a.PushAppend, dups); err != nil {
			return AppendResult{}, err
		}
	}

	tx.addFrame(q, frame)
	tx.s.heads.advance(q, p, base+kept, tx.now())
	tx.s.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Queue: q.config.Name, Partition: p.Name})
	if len(q.consumers.Groups()) > 0 {
		err = q.consumers.Appended(tx.consumers(), p.ID, base, a.addressee)
	}
	return AppendResult{Base: base, Duplicates: dups}, err
}

// deduplicate finds the records of an append that are duplicates. It adds the other records to the
// index, with the offsets that they will get, and sums their sizes (record.Weight).
func (tx *transaction) deduplicate(
	q *queue, p *partition, a *preparedAppend,
) (dups []Duplicate, weight int64, err error) {
	ids := dedupTx{transaction: tx}
	now := tx.now()
	times := q.dedupTimes()
	if a.Flags&record.FlagNumbered != 0 {
		hash, run := a.firstID.Run(a.Count, p.Next, now)
		return nil, int64(a.Weight), q.ids.Insert(ids, p.ID, hash, run, times.horizon)
	}

	next := p.Next
	for i, r := range a.records {
		if r.hasTxID && times.window > 0 {
			first, found, err := a.findID(tx, q, p, r.hash)
			if err != nil {
				return nil, 0, err
			}
			if found {
				dups = append(dups, Duplicate{Index: i, Offset: first.Offset, ID: first.ID})
				continue
			}
		}

		// This is the first new record. The rest are most likely new too, so reserve room for them.
		if next == p.Next {
			q.ids.Reserve(len(a.records) - i)
		}
		record := dedup.Record{Offset: next, TS: now, ID: r.id}
		if err := q.ids.Insert(ids, p.ID, r.hash, record, times.horizon); err != nil {
			return nil, 0, err
		}
		next++
		weight += int64(r.weight)
	}
	return dups, weight, nil
}

// removeDuplicates returns an uncompressed record block without the duplicates. dups is in ascending
// order.
func removeDuplicates(a *command.PushAppend, dups []Duplicate) ([]byte, error) {
	kept := make([]byte, 0, max(len(a.Block), int(a.Weight)))
	err := forEachRecord(a, new(segment.BlockReader), func(i int, m *segment.Message) error {
		if len(dups) > 0 && dups[0].Index == i {
			dups = dups[1:]
		} else {
			kept = segment.AppendMessage(kept, *m)
		}
		return nil
	})
	return kept, err
}

// ensureQueue returns a queue by name, and creates it with the defaults of a push if it does not
// exist. Apply has no undo, so a command with NoCreate must look for its queues before it writes.
func (tx *transaction) ensureQueue(tenant record.TenantID, name string) (*queue, error) {
	if q := tx.s.findQueue(tenant, name); q != nil {
		return q, nil
	}
	c := command.Configure{Tenant: tenant, Queue: name, Options: PushDefaults()}
	config, err := configureEffect{Configure: c}.nextConfig(tx.sinkReader(tenant), nil)
	if err != nil {
		return nil, err
	}
	return tx.createQueue(config)
}

// nameParts returns the namespace and the task in a queue's name: the first two dot-separated
// parts, such as "shop" and "orders" in "shop.orders.eu".
func nameParts(name string) (namespace, task string) {
	namespace, rest, _ := strings.Cut(name, ".")
	task, _, _ = strings.Cut(rest, ".")
	return namespace, task
}
