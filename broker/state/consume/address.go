package consume

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"queen/broker/state/kv"
	"queen/broker/wire"
	"queen/stages/record"
)

// A replayed dead letter is a new record in the log, and the groups that completed the original
// must not process the message again. So a replay may address its record to one group. The other
// groups pass over an addressed record, by two rules:
//   - A cursor never rests on a record that is addressed to another group. So such a record does
//     not make a partition ready, and does not hold back retention.
//   - A claim ends before such a record. So a lease remains a range of offsets, and acks need to
//     know nothing about addresses.
//
// A bulk replay may append 50,000 addressed records in a row, and a cursor must pass them in one
// step. So consecutive addressed records are stored as a run, whatever their groups. A cursor that
// reaches a run takes two searches: one for the end of the run, and one for its group's first
// record in the run.
//
// Only the newest run of each partition is kept in memory. A cursor beyond that run, or in a
// partition without runs, reads nothing from the store.

// tableAddress has four kinds of entries. The kind follows the table byte, and is followed by the
// ID of the queue.
const (
	tableAddress = 'r'

	kindSummary = 1 // by partition: its addressSummary
	kindRun     = 2 // by partition and end: the runs before the newest run
	kindOffset  = 3 // by partition, group and offset: one entry for each addressed record
	kindTime    = 4 // by timestamp: the same records, in the order in which retention removes them
)

// maxClaimRuns limits the runs that one claim examines. The claim ends early at the limit.
const maxClaimRuns = 16

// run is a range of addressed records, with no addressed record directly before or after it.
// Retention may have removed the first records of a run.
type run struct{ from, end int64 } // offsets; end is exclusive

// addressSummary describes the addressed records of a partition that has at least one.
type addressSummary struct {
	newest run
	bytes  int64 // sum of address.size
}

// address names an addressed record and its group.
type address struct {
	partition record.PartitionID
	offset    int64
	group     string
}

// size estimates the bytes of the record's entries, including a run.
func (a address) size() int64 { return 100 + 2*int64(len(a.group)) }

// AddressBytes returns about how many bytes the addresses of the queue's records take in the store.
func (q *Queue) AddressBytes() int64 { return q.addressBytes }

func addressKey(kind byte, q record.QueueID, numbers ...int64) []byte {
	key := binary.BigEndian.AppendUint64(append(make([]byte, 0, 64), tableAddress, kind), uint64(q))
	for _, n := range numbers {
		key = binary.BigEndian.AppendUint64(key, uint64(n))
	}
	return key
}

func (q *Queue) runKey(id record.PartitionID, end int64) []byte {
	return addressKey(kindRun, q.id, int64(id), end)
}

func (q *Queue) timeKey(ts record.Micros) []byte { return addressKey(kindTime, q.id, int64(ts)) }

func (q *Queue) offsetKey(a address) []byte {
	key := wire.AppendString(addressKey(kindOffset, q.id, int64(a.partition)), a.group)
	return binary.BigEndian.AppendUint64(key, uint64(a.offset))
}

// lastNumber returns the number at the end of a key.
func lastNumber(key []byte) int64 { return int64(binary.BigEndian.Uint64(key[len(key)-8:])) }

func decodeAddress(value []byte) (address, error) {
	r := newReader(value)
	a := address{partition: record.PartitionID(r.Uvarint()), offset: int64(r.Uvarint()), group: r.String()}
	return a, r.End()
}

// Addressee returns the only group that gets an append, or "" if the append is for all groups. The
// append's address must not have been removed yet (RemoveAddresses).
func (q *Queue) Addressee(store kv.Reader, h record.Header) (string, error) {
	if h.Count > 1 || h.Base >= q.addressed[h.Partition].newest.end {
		return "", nil
	}
	value, err := store.Get(q.timeKey(h.TS))
	if value == nil {
		return "", err
	}
	a, err := decodeAddress(value)
	return a.group, err
}

// Addressed is a record that only one group gets.
type Addressed struct {
	TS        record.Micros
	Partition record.PartitionID
	Offset    int64
	Group     string
}

// ListAddressed returns up to limit addressed records of a queue, oldest first, from a timestamp on.
func ListAddressed(store kv.Reader, q record.QueueID, from record.Micros, limit int) (list []Addressed, _ error) {
	var decodeErr error
	err := store.Scan(addressKey(kindTime, q, int64(from)), addressKey(kindTime, q+1), func(key, value []byte) bool {
		var a address
		a, decodeErr = decodeAddress(value)
		ts := record.Micros(lastNumber(key))
		list = append(list, Addressed{TS: ts, Partition: a.partition, Offset: a.offset, Group: a.group})
		return decodeErr == nil && len(list) < limit
	})
	return list, errors.Join(err, decodeErr)
}

// addAddress stores the address of the record that the current command has appended. A command may
// append only one addressed record.
func (q *Queue) addAddress(tx Tx, a address) error {
	s := q.addressed[a.partition]
	if s.newest.end != a.offset {
		if s.bytes > 0 {
			err := tx.Set(q.runKey(a.partition, s.newest.end), appendNumbers([]byte{formatVersion}, s.newest.from))
			if err != nil {
				return err
			}
		}
		s.newest.from = a.offset
	}

	s.newest.end = a.offset + 1
	s.bytes += a.size()
	value := wire.AppendString(appendNumbers([]byte{formatVersion}, int64(a.partition), a.offset), a.group)
	return errors.Join(
		tx.Set(q.timeKey(tx.Now()), value),
		tx.Set(q.offsetKey(a), []byte{formatVersion}),
		q.saveSummary(tx, a.partition, s))
}

// RemoveAddresses removes the addresses of the records with from <= timestamp < before. Retention
// must have removed these records, and all older records.
func (q *Queue) RemoveAddresses(tx Tx, from, before record.Micros) error {
	if len(q.addressed) == 0 || from >= before {
		return nil
	}
	var entries [][2][]byte // key and value
	err := tx.Scan(q.timeKey(max(from, 0)), q.timeKey(max(before, 0)), func(key, value []byte) bool {
		entries = append(entries, [2][]byte{bytes.Clone(key), bytes.Clone(value)})
		return true
	})
	for i := 0; i < len(entries) && err == nil; i++ {
		err = q.removeAddress(tx, entries[i][0], entries[i][1])
	}
	return err
}

// removeAddress removes the oldest address of a partition, given its entry of kindTime.
func (q *Queue) removeAddress(tx Tx, key, value []byte) error {
	a, err := decodeAddress(value)
	if err != nil {
		return fmt.Errorf("entry %q: %w", key, err)
	}
	s := q.addressed[a.partition]
	s.bytes -= a.size()
	if a.offset < s.newest.from {
		// An older run goes with its last record. For any other record, this key does not exist.
		err = tx.Delete(q.runKey(a.partition, a.offset+1))
	}
	return errors.Join(err, tx.Delete(key), tx.Delete(q.offsetKey(a)), q.saveSummary(tx, a.partition, s))
}

// dropAddresses removes all addresses of a queue that is being deleted.
func (q *Queue) dropAddresses(tx Tx) error {
	if len(q.addressed) == 0 {
		return nil
	}
	q.addressed = nil
	q.addressBytes = 0
	for kind := byte(kindSummary); kind <= kindTime; kind++ {
		if err := tx.DeleteRange(addressKey(kind, q.id), addressKey(kind, q.id+1)); err != nil {
			return err
		}
	}
	return nil
}

// saveSummary replaces the summary of a partition, in memory and in the store.
func (q *Queue) saveSummary(tx Tx, id record.PartitionID, s addressSummary) error {
	q.setSummary(id, s)
	key := addressKey(kindSummary, q.id, int64(id))
	if s.bytes == 0 {
		return tx.Delete(key)
	}
	return tx.Set(key, appendNumbers([]byte{formatVersion}, s.newest.from, s.newest.end, s.bytes))
}

func (q *Queue) setSummary(id record.PartitionID, s addressSummary) {
	q.addressBytes += s.bytes - q.addressed[id].bytes
	if s.bytes == 0 {
		delete(q.addressed, id)
		return
	}
	if q.addressed == nil {
		q.addressed = make(map[record.PartitionID]addressSummary)
	}
	q.addressed[id] = s
}

// loadSummaries reads the summaries of all queues.
func loadSummaries(store kv.Reader, find func(record.QueueID) *Queue) error {
	var loadErr error
	err := store.Scan(addressKey(kindSummary, 0), addressKey(kindSummary+1, 0), func(key, value []byte) bool {
		q := find(record.QueueID(wire.NewReader(key[2:]).U64()))
		r := newReader(value)
		s := addressSummary{newest: run{from: int64(r.Uvarint()), end: int64(r.Uvarint())}, bytes: int64(r.Uvarint())}
		if q == nil {
			r.Failf("no such queue")
		}
		if err := r.End(); err != nil {
			loadErr = fmt.Errorf("entry %q: %w", key, err)
			return false
		}
		q.setSummary(record.PartitionID(lastNumber(key)), s)
		return true
	})
	return errors.Join(err, loadErr)
}

// findRun returns the first run of a partition that ends after an offset. If there is no such run,
// the result begins after all offsets.
func (q *Queue) findRun(tx Tx, id record.PartitionID, offset int64) (run, error) {
	found := q.addressed[id].newest
	if offset >= found.end {
		return run{from: math.MaxInt64, end: math.MaxInt64}, nil
	}
	if offset >= found.from {
		return found, nil
	}

	var decodeErr error
	err := tx.Scan(q.runKey(id, offset+1), q.runKey(id, found.end), func(key, value []byte) bool {
		r := newReader(value)
		found = run{from: int64(r.Uvarint()), end: lastNumber(key)}
		decodeErr = r.End()
		return false
	})
	return found, errors.Join(err, decodeErr)
}

// scanAddressed calls fn for the offsets in [from, end) that are addressed to the group, in order,
// until fn returns false.
func (g *Group) scanAddressed(tx Tx, id record.PartitionID, from, end int64, fn func(offset int64) bool) error {
	lower := g.queue.offsetKey(address{partition: id, offset: from, group: g.Name})
	upper := g.queue.offsetKey(address{partition: id, offset: end, group: g.Name})
	return tx.Scan(lower, upper, func(key, _ []byte) bool { return fn(lastNumber(key)) })
}

// skipOthers returns the first offset at or after from that is not addressed to another group. The
// result may be the end of the partition.
func (g *Group) skipOthers(tx Tx, id record.PartitionID, from int64) (int64, error) {
	r, err := g.queue.findRun(tx, id, from)
	if err != nil || from < r.from {
		return from, err
	}
	first := r.end
	err = g.scanAddressed(tx, id, from, r.end, func(offset int64) bool {
		first = offset
		return false
	})
	return first, err
}

// locate is like Queue.locate, but passes over the records that are addressed to other groups.
func (g *Group) locate(tx Tx, s *cursorState, p Partition, from record.Micros, low int64) error {
	if err := g.queue.locate(tx, s, p, from, low); err != nil || s.head == 0 {
		return err
	}
	next, err := g.skipOthers(tx, p.ID, s.next)
	if err != nil || next == s.next {
		return err
	}
	return g.queue.locate(tx, s, p, s.head, next)
}

// excludeOthers changes a claim so that it has no record that is addressed to another group. first
// is the offset of the cursor, so the record at first is for this group.
func (g *Group) excludeOthers(tx Tx, claim *Claim, first int64) (err error) {
	if g.Conflation {
		claim.From, err = g.newestBelow(tx, claim.Partition.ID, first, claim.End)
		claim.End = claim.From + 1
	} else {
		claim.End, err = g.endBeforeOthers(tx, claim.Partition.ID, first, claim.End)
	}
	return err
}

// endBeforeOthers lowers end, so that no offset in [from, end) is addressed to another group.
func (g *Group) endBeforeOthers(tx Tx, id record.PartitionID, from, end int64) (int64, error) {
	next := from // the records before next are for this group
	for range maxClaimRuns {
		r, err := g.queue.findRun(tx, id, next)
		if err != nil || r.from >= end {
			return end, err
		}

		next = max(next, r.from)
		err = g.scanAddressed(tx, id, next, min(r.end, end), func(offset int64) bool {
			if offset > next {
				return false
			}
			next++
			return true
		})
		if err != nil || next < r.end || next == end {
			return next, err
		}
	}
	return next, nil
}

// newestBelow returns the last offset in [first, end) that is not addressed to another group. The
// record at first must be for this group.
func (g *Group) newestBelow(tx Tx, id record.PartitionID, first, end int64) (int64, error) {
	r, err := g.queue.findRun(tx, id, end-1)
	if err != nil || r.from >= end {
		return end - 1, err
	}

	// The store is searched only forward, so this is a binary search. Most groups have no record in
	// the run, and the first probe finds that out.
	newest := max(r.from-1, first)
	for probe := newest + 1; newest+1 < end; probe = (newest + end) / 2 {
		found, err := g.skipOthers(tx, id, probe)
		if err != nil {
			return 0, err
		}
		if found < end {
			newest = found
		} else {
			end = probe
		}
	}
	return newest, nil
}
