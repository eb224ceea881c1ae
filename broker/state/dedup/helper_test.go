package dedup_test

import (
	"maps"
	"slices"
	"testing"

	"queen/broker/state/dedup"
	"queen/stages/record"
)

// nthHash returns the hash of the i-th ID.
func nthHash(i int) dedup.Hash { return dedup.HashOf([]byte{byte(i), byte(i >> 8), byte(i >> 16)}) }

// memTx is a Tx in a map. It counts lookups.
type memTx struct {
	n    map[string]string
	gets int
	buf  []byte // reused by Get
}

var _ dedup.Tx = (*memTx)(nil)

func newTx() *memTx { return &memTx{n: make(map[string]string)} }

func (m *memTx) Get(key []byte, read func(value []byte) error) error {
	m.gets++
	if v, ok := m.n[string(key)]; ok {
		m.buf = append(m.buf[:0], v...)
		return read(m.buf)
	}
	return nil
}

func (m *memTx) Append(key, value []byte) error {
	m.n[string(key)] += string(value)
	return nil
}

func (m *memTx) Rewrite(key, value []byte) error {
	m.n[string(key)] = string(value)
	return nil
}

func (m *memTx) DeleteRange(lower, upper []byte) error {
	maps.DeleteFunc(m.n, func(k, _ string) bool { return k >= string(lower) && k < string(upper) })
	return nil
}

func (m *memTx) scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	for _, k := range slices.Sorted(maps.Keys(m.n)) {
		if k >= string(lower) && k < string(upper) && !fn([]byte(k), []byte(m.n[k])) {
			break
		}
	}
	return nil
}

const (
	second = record.Micros(1_000_000)
	hour   = 3600 * second
)

// mode selects where a fixture keeps its IDs.
type mode string

const (
	inMemory  mode = "ids in memory" // as in broker/state, the first ID of each hour is stored at once
	inStorage mode = "ids in storage"
)

func modes() []mode { return []mode{inMemory, inStorage} }

// fixture holds the IDs of one queue.
type fixture struct {
	t      *testing.T
	mode   mode
	tx     *memTx
	queue  record.QueueID
	shared *dedup.Shared
	index  *dedup.Index
	p      record.PartitionID
}

func newFixture(t *testing.T, m mode, tx *memTx, queue record.QueueID) *fixture {
	shared := &dedup.Shared{FilterBudget: 1 << 20, ClusterID: [16]byte{7, 15: 9}}
	return &fixture{t: t, mode: m, tx: tx, queue: queue, shared: shared, index: dedup.NewIndex(queue, shared), p: 2}
}

func (s *fixture) insert(tx string, offset int64, now, horizon record.Micros) {
	s.t.Helper()
	r := dedup.Record{Offset: offset, TS: now, ID: [16]byte{byte(offset)}}
	if err := s.index.Insert(s.tx, s.p, dedup.HashOf([]byte(tx)), r, horizon); err != nil {
		s.t.Fatal(err)
	}
	if _, newBucket := s.index.Pending(); newBucket || s.mode == inStorage {
		s.store()
	}
}

func (s *fixture) store() {
	s.t.Helper()
	if err := s.index.Store(s.tx); err != nil {
		s.t.Fatal(err)
	}
}

func (s *fixture) wantOffset(tx string, now, window record.Micros, offset int64) {
	s.t.Helper()
	r, found, err := s.index.Find(s.tx, s.p, dedup.HashOf([]byte(tx)), now, window)
	if err != nil {
		s.t.Fatal(err)
	}
	if found != (offset >= 0) || (found && (r.Offset != offset || r.ID != [16]byte{byte(offset)})) {
		s.t.Errorf("%s: id %s at %d, window %d: found %v %+v, want offset %d",
			s.mode, tx, now, window, found, r, offset)
	}
}

// load returns the index that startup builds from storage.
func (s *fixture) load(queue record.QueueID, since record.Micros, memory int64, budget int) *dedup.Index {
	s.t.Helper()
	s.shared = &dedup.Shared{FilterBudget: memory, ClusterID: s.shared.ClusterID}
	x, err := dedup.Load(queue, s.shared, s.tx.scan, since, &budget, s.index.StoredCount())
	if err != nil {
		s.t.Fatal(err)
	}
	return x
}

func (m *memTx) count(table byte) (n int) {
	for k := range m.n {
		if k[0] == table {
			n++
		}
	}
	return n
}
