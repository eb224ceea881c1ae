package dedup_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"queen/broker/state/dedup"
	"queen/stages/record"
)

func (m *memTx) largestValue() (size int) {
	for _, v := range m.n {
		size = max(size, len(v))
	}
	return size
}

func (s *fixture) insertHash(h dedup.Hash, offset int, now record.Micros) {
	s.t.Helper()
	if err := s.index.Insert(s.tx, s.p, h, dedup.Record{Offset: int64(offset), TS: now}, 2*hour); err != nil {
		s.t.Fatal(err)
	}
}

func TestSearchReadsEachEntryOnce(t *testing.T) {
	const ids = 20_000
	f := newFixture(t, inMemory, newTx(), 1)
	want := make(map[int]int64)
	for offset := range ids + ids/2 { // a third of the inserts repeat an ID that was inserted much earlier
		f.insertHash(nthHash(offset%ids), offset, hour-ids+record.Micros(offset)-1000)
		want[offset%ids] = int64(offset)
		if _, newBucket := f.index.Pending(); newBucket || offset%700 == 0 {
			f.store()
		}
	}

	search := f.index.NewSearch(hour+second, hour)
	for i := range 2 * ids {
		search.Add(f.p, nthHash(i))
		search.Add(f.p, nthHash(i))
	}
	entries := dedup.MaxEntries
	if err := search.Run(f.tx, &entries); err != nil {
		t.Fatal(err)
	}

	for i := range 2 * ids {
		r, found := search.Find(f.p, nthHash(i))
		if found != (i < ids) || r.Offset != want[i] {
			t.Fatalf("id %d: found %v at offset %d, want %d", i, found, r.Offset, want[i])
		}
	}
	if f.tx.gets > len(f.tx.n) {
		t.Errorf("%d reads of %d entries", f.tx.gets, len(f.tx.n))
	}
}

// A push stores nothing if its search reaches the limit. So all nodes must reach the limit at the
// same point, whichever Bloom filters they have.
func TestSearchStopsAtTheSamePointWithAnyFilters(t *testing.T) {
	const ids, limit = 60_000, 40
	f := newFixture(t, inMemory, newTx(), 1)
	for offset := range ids {
		f.insertHash(nthHash(offset), offset, hour)
		if offset%1000 == 999 {
			f.store()
		}
	}

	foundIDs := func(filterBytes int64) (found []int) {
		search := f.load(1, 0, filterBytes, ids).NewSearch(hour, hour)
		for i := 0; i < 2*ids; i += 500 { // half of these IDs were never inserted
			search.Add(f.p, nthHash(i))
		}
		entries := limit
		if err := search.Run(f.tx, &entries); !errors.Is(err, dedup.ErrLimit) {
			t.Fatalf("with %d bytes for filters: %v", filterBytes, err)
		}

		for i := 0; i < 2*ids; i += 500 {
			_, ok := search.Find(f.p, nthHash(i))
			if ok {
				found = append(found, i)
			}
		}
		return found
	}

	with := foundIDs(1 << 20)
	if f.tx.gets > limit+5 || len(with) < limit {
		t.Errorf("%d reads found %d IDs, with a limit of %d", f.tx.gets, len(with), limit)
	}
	without := foundIDs(0)
	if !slices.Equal(with, without) {
		t.Errorf("found %v with filters, and %v without", with, without)
	}
}

func TestCopiesOfAnIDAreStoredOnce(t *testing.T) {
	const copies = 200_000
	f := newFixture(t, inMemory, newTx(), 1)
	h := nthHash(1)
	for offset := range copies {
		f.insertHash(h, offset, hour)
	}
	f.store()
	r, found, err := f.index.Find(f.tx, f.p, h, hour, hour)
	if err != nil || !found || r.Offset != copies-1 || f.index.StoredCount() != copies {
		t.Errorf("found %v %+v, %v; %d count as stored", found, r, err, f.index.StoredCount())
	}
	if size := f.tx.largestValue(); size != 57 {
		t.Errorf("the largest entry has %d bytes", size)
	}
}

func TestOversizedEntryIsReadOnlyOnce(t *testing.T) {
	f := newFixture(t, inStorage, newTx(), 1)
	f.insert("a", 1, hour, hour)
	f.insert("b", 2, hour, hour)
	f.insert("a", 3, hour, hour)
	var key string
	for key = range f.tx.n {
		f.tx.n[key] = strings.Repeat(f.tx.n[key], 20_000) // as if each copy of the ID was stored by itself
	}
	before := string(dedup.Canonical([]byte(key), []byte(f.tx.n[key])))
	f.wantOffset("a", hour, hour, 3)
	if f.tx.n[key] != before || len(before) != 2*57 {
		t.Errorf("the entry has %d bytes, and %d in its canonical form", len(f.tx.n[key]), len(before))
	}
	f.wantOffset("a", hour, hour, 3)
	f.wantOffset("b", hour, hour, 2)
}
