package state

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
	"queen/stages/record"
)

// This file measures what a tenant stores, for its quota. The sizes of segments and transaction IDs
// are in memory anyway. The sizes of pebble's other entries are in counters (entry_counter.go). A
// counter gets its first value from a scan of a pebble snapshot, when it is first needed. So the
// counters are not stored and do not slow startup, and a restored or older data directory needs no
// migration.

// Removed records do not count, although their segment may stay until its other records are removed.
// Otherwise a tenant at its quota could be stuck: with retentionBytes, only new pushes remove those
// other records.

// maxCountedTenants limits the tenants that have counters. A tenant whose counters are evicted is
// scanned again when they are next needed.
const maxCountedTenants = 1 << 15

// Storage is what a tenant stores on this node, in bytes.
type Storage struct {
	Records     int64 // live appends with their index entries and addresses, also of deleted queues that are kept
	Dedup       int64 // transaction IDs and Kafka producers that have not expired
	DeadLetters int64
	Timers      int64
	KV          int64
	LostRanges  int64
	Columns     int64 // the lists of typed columns, as JSON

	// Documents describes the KV entries as clients see them, without the overhead that the KV
	// field includes.
	Documents kv.Usage
	// Parts is the cost of this measurement: the number of queues and hours of transaction IDs that
	// were added up.
	Parts int
}

// Total returns the sum of all bytes.
func (s Storage) Total() int64 {
	return s.Records + s.Dedup + s.DeadLetters + s.Timers + s.KV + s.LostRanges + s.Columns
}

// storageIndex has the counters that belong to no queue. Apply uses all counters under the state's
// write lock. Everyone else must take the state's read lock, and then mu.
type storageIndex struct {
	mu      sync.Mutex
	tenants map[record.TenantID]*tenantCounters
	rescan  chan struct{} // lets only one repeated scan run at a time; a tenant's first scan does not wait
}

type tenantCounters struct {
	documents, lost entryCounter

	scanned  bool          // the first scan has ended, so no counter of the tenant or its queues is too low
	scanDone chan struct{} // closed when the running scan ends; nil if none is running
}

// Storage returns what a tenant stores. It takes about 100 ns per part (see Storage.Parts).
//
// The first call for a tenant waits for a scan of the tenant's entries. The scan does not block
// Apply, and continues if ctx ends. After a very large delete, the result is too high until another
// scan has ended. Storage starts that scan, and waits for the scan only if the total is above
// exactAbove. The wait ends with ctx.
func (s *State) Storage(ctx context.Context, tenant record.TenantID, exactAbove int64) (Storage, error) {
	storage, t, err := s.measure(tenant)
	if err != nil || t.scanDone == nil || (t.scanned && storage.Total() <= exactAbove) {
		return storage, err
	}
	select {
	case <-t.scanDone:
	case <-ctx.Done():
	}
	storage, t, err = s.measure(tenant)
	if err == nil && !t.scanned {
		err = fmt.Errorf("count the tenant's entries: %w", context.DeadlineExceeded)
	}
	return storage, err
}

// measureLive sets q.liveBytes. Removed appends after an open window count too, unless this node has
// dropped their segment. That cannot change what is sealed: the open segment then counts as a whole.
func (s *State) measureLive(q *queue) (err error) {
	oldest := q.removed.Below
	if len(q.removed.Kept) > 0 {
		oldest = q.removed.Kept[0].From
	}
	q.liveBytes, err = s.segments.View(q.config.ID).AppendsSize(oldest)
	return err
}

// withCounters calls fn with the locks that counters need. It fails once the state is closed.
func (s *State) withCounters(fn func()) error {
	return s.Read(func(*Reader) error {
		s.storage.mu.Lock()
		defer s.storage.mu.Unlock()
		fn()
		return nil
	})
}

// measure adds up what is in memory, and starts a scan if some counter is not exact.
func (s *State) measure(tenant record.TenantID) (storage Storage, status tenantCounters, err error) {
	err = s.withCounters(func() {
		t := s.storage.countersOf(tenant)
		storage = Storage{
			KV:         t.documents.bytes,
			LostRanges: t.lost.bytes,
			Documents:  kv.UsageOf(t.documents.entries, t.documents.bytes),
		}
		exact := t.documents.exact && t.lost.exact

		s.forEachQueue(tenant, func(q *queue) {
			ids := q.ids.Size(s.meta.now, q.config.dedupHorizon())
			c := &q.counters
			storage.Records += q.liveBytes + q.consumers.AddressBytes()
			storage.Dedup += ids.Bytes + q.producers.at(s.producerHour()).total()*producerBytes
			storage.DeadLetters += c.letters.bytes + c.letterRecords.bytes
			storage.Timers += c.timers.bytes
			storage.Columns += int64(len(q.config.Option(command.OptColumns).Str))
			storage.Columns += int64(len(q.config.Option(command.OptDroppedColumns).Str))
			storage.Parts += 1 + ids.Buckets
			exact = exact && c.letters.exact && c.letterRecords.exact && c.timers.exact
		})

		if !exact && t.scanDone == nil {
			s.startScan(tenant, t)
		}
		status = *t
	})
	return storage, status, err
}

// QueueDiskBytes returns about how many bytes a queue takes on this node's disk: its log with the
// indexes, and its transaction IDs, dead letters and timers. A queue that does not exist has 0.
//
// Dead letters and timers are estimated from the indexes of pebble's tables, in the tenant's turn
// (InTurn), and count once pebble has flushed them. The counters of Storage would be exact, but
// need a scan, and then add a lookup to each of the tenant's writes.
func (s *State) QueueDiskBytes(
	ctx context.Context, tenant record.TenantID, id record.QueueID,
) (bytes int64, err error) {
	var tables []byte // in which the queue has entries
	err = s.Read(func(*Reader) error {
		q := s.queues[id]
		if q == nil {
			return nil
		}

		view := s.segments.View(id)
		bytes = view.Size() + view.IndexSize() + q.ids.Size(s.meta.now, q.config.dedupHorizon()).Bytes
		if q.consumers.NumDeadLetters() > 0 {
			tables = append(tables, consume.LetterTable, consume.LetterRecordTable)
		}
		if q.firstTimer.Due != 0 {
			tables = append(tables, timer.Table)
		}
		return nil
	})
	if err != nil || len(tables) == 0 {
		return bytes, err
	}

	err = s.ReadEntries(ctx, tenant, func(kv.Reader) error {
		for _, table := range tables {
			size, err := dbOf(s).EstimateDiskUsage(queueKey(table, id), queueKey(table, id+1))
			if err != nil {
				return fmt.Errorf("estimate the size of queue %d: %w", id, err)
			}
			bytes += int64(size)
		}
		return nil
	})
	return bytes, err
}

// forEachQueue calls fn for the queues of a tenant, including deleted ones that are still kept.
func (s *State) forEachQueue(tenant record.TenantID, fn func(*queue)) {
	t := s.tenants[tenant]
	if t == nil {
		return
	}
	for _, q := range t.queues {
		fn(q)
	}
	for _, q := range t.hidden {
		fn(q)
	}
}

// countersOf returns the counters of a tenant, and creates them if it has none.
func (x *storageIndex) countersOf(tenant record.TenantID) *tenantCounters {
	t := x.tenants[tenant]
	if t != nil {
		return t
	}

	if x.tenants == nil {
		x.tenants = make(map[record.TenantID]*tenantCounters)
		x.rescan = make(chan struct{}, 1)
	}
	for id, other := range x.tenants {
		if len(x.tenants) < maxCountedTenants {
			break
		}
		if other.scanDone == nil {
			delete(x.tenants, id)
		}
	}

	t = &tenantCounters{}
	x.tenants[tenant] = t
	return t
}

// startScan makes the counters of a tenant exact, in the background.
func (s *State) startScan(tenant record.TenantID, t *tenantCounters) {
	done := make(chan struct{})
	t.scanDone = done
	first := !t.scanned
	s.rebuilds.Go(func() {
		defer close(done)
		if !first {
			s.storage.rescan <- struct{}{}
			defer func() { <-s.storage.rescan }()
		}
		if err := s.scanCounters(tenant, t); err != nil && !errors.Is(err, ErrFailed) {
			// The error is reported through Options.Fatal.
			_ = s.abort(fmt.Errorf("count the entries of tenant %x: %w", tenant[:], err))
		}
	})
}

// counterScan is the scan for one counter.
type counterScan struct {
	counter *entryCounter
	prefix  []byte    // key prefix of the counted entries
	before  entrySize // the counter at the time of the snapshot
	found   entrySize // what the scan found in the snapshot
}

// scanCounters makes a tenant's inexact counters exact, by scanning their entries in a pebble
// snapshot. Apply keeps changing the counters during the scan, so a counter cannot simply be set to
// the result. Instead, scanCounters adds the counter's error at the time of the snapshot: found
// minus before.
func (s *State) scanCounters(tenant record.TenantID, t *tenantCounters) (err error) {
	var scans []counterScan
	include := func(c *entryCounter, prefix []byte) {
		if !c.exact {
			c.exact = true
			scans = append(scans, counterScan{counter: c, prefix: prefix, before: c.entrySize})
		}
	}

	var snapshot *pebble.Snapshot
	err = s.withCounters(func() {
		snapshot = dbOf(s).NewSnapshot()
		include(&t.documents, append([]byte{kv.Table}, tenant[:]...))
		include(&t.lost, append([]byte{tableLost}, tenant[:]...))
		s.forEachQueue(tenant, func(q *queue) {
			include(&q.counters.letters, queueKey(consume.LetterTable, q.config.ID))
			include(&q.counters.letterRecords, queueKey(consume.LetterRecordTable, q.config.ID))
			include(&q.counters.timers, queueKey(timer.Table, q.config.ID))
		})
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()

	for i := range scans {
		c := &scans[i]
		err := scan(snapshot, c.prefix, kv.PrefixEnd(c.prefix), func(key, value []byte) bool {
			c.found.add(1, int64(len(key)+len(value)))
			return !s.isClosing()
		})
		if err != nil {
			return err
		}
		if s.isClosing() {
			return ErrFailed
		}
	}

	return s.withCounters(func() {
		for _, c := range scans {
			c.counter.add(c.found.entries-c.before.entries, c.found.bytes-c.before.bytes)
		}
		t.scanned = true
		t.scanDone = nil
	})
}

func (s *State) isClosing() bool {
	select {
	case <-s.closing:
		return true
	default:
		return false
	}
}
