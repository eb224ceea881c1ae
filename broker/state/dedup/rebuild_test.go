package dedup_test

import (
	"testing"

	"queen/broker/state/dedup"
	"queen/stages/record"
)

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. Each level has a Bloom filter.

// newUnfilteredFixture returns an index of n IDs that was loaded without filters.
func newUnfilteredFixture(t *testing.T, n int) *fixture {
	s := newFixture(t, inMemory, newTx(), 1)
	s.insertMany(0, n)
	s.index = s.load(1, 0, 8<<20, 0)
	return s
}

func (s *fixture) insertMany(from, end int) {
	s.t.Helper()
	for i := from; i < end; i++ {
		if err := s.index.Insert(s.tx, s.p, nthHash(i), dedup.Record{Offset: int64(i), TS: 1}, hour); err != nil {
			s.t.Fatal(err)
		}
		if i%997 == 0 || i == end-1 {
			s.store()
		}
	}
}

// countFalsePositives looks up n IDs that exist and n IDs that do not. It returns how many entries
// were read for the IDs that do not exist.
func (s *fixture) countFalsePositives(n int) int {
	s.t.Helper()
	for i := range n {
		r, found, err := s.index.Find(s.tx, s.p, nthHash(i), 1, hour)
		if !found || err != nil || r.Offset != int64(i) {
			s.t.Fatalf("id %d: %v %v %v", i, r, found, err)
		}
	}
	s.tx.gets = 0
	for i := range n {
		if _, found, err := s.index.Find(s.tx, s.p+1, nthHash(i), 1, hour); found || err != nil {
			s.t.Fatalf("id %d was found in another partition: %v", i, err)
		}
	}
	return s.tx.gets
}

// entriesToRead returns the entries that a rebuild must read, as they are now.
func (s *fixture) entriesToRead(r *dedup.Rebuild) (keys, values []string) {
	s.t.Helper()
	err := s.tx.scan(r.From, r.To, func(key, value []byte) bool {
		keys, values = append(keys, string(key)), append(values, string(value))
		return true
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return keys, values
}

// TestRebuildIncludesConcurrentInserts checks the filters that are built in the background after
// startup. A filter must contain the IDs that were stored before and during its rebuild, and must
// not be used until it is complete.
func TestRebuildIncludesConcurrentInserts(t *testing.T) {
	const before, step = 3000, 100
	s := newUnfilteredFixture(t, before)
	if !s.index.HasMissingFilter(0) {
		t.Fatal("no filter is missing after startup that read none")
	}
	if s.index.HasMissingFilter(1) {
		t.Error("a bucket that is too old is filtered")
	}
	if got := s.countFalsePositives(before); got < before {
		t.Fatalf("%d lookups without filters, for %d ids", got, before)
	}

	all := before
	for {
		r := s.index.StartRebuild(0)
		if r == nil {
			break
		}

		keys, values := s.entriesToRead(r)
		s.insertMany(all, all+step) // these IDs go to the last level, whose filter is rebuilt last
		all += step
		if got := s.countFalsePositives(all); got < all {
			t.Fatalf("%d lookups with half a filter, for %d ids", got, all)
		}

		for i := range keys {
			if err := r.Add([]byte(keys[i]), []byte(values[i])); err != nil || !r.Needed() {
				t.Fatalf("wanted %v, %v", r.Needed(), err)
			}
		}
		r.Finish()
	}

	if s.index.HasMissingFilter(0) || all == before {
		t.Error("a filter is still missing")
	}
	if got := s.countFalsePositives(all); got > all/100 {
		t.Errorf("%d of %d lookups were false positives", got, all)
	}
}

// TestDroppedBucketCancelsRebuild checks that dropping a bucket releases a filter that is still
// being rebuilt.
func TestDroppedBucketCancelsRebuild(t *testing.T) {
	for _, dropQueue := range []bool{false, true} {
		s := newUnfilteredFixture(t, 2000)
		left := s.shared.FilterBudget
		r := s.index.StartRebuild(0)
		_, values := s.entriesToRead(r)
		err := r.Add(nil, []byte(values[0]))
		if err != nil || !r.Needed() {
			t.Fatalf("wanted %v, %v", r.Needed(), err)
		}
		if s.shared.FilterBudget >= left {
			t.Fatal("the filter takes no memory")
		}

		if dropQueue {
			err = s.index.Drop(s.tx)
		} else {
			err = s.index.Insert(s.tx, s.p, nthHash(0), dedup.Record{TS: 100 * hour}, hour)
		}
		if err != nil {
			t.Fatal(err)
		}
		if r.Needed() {
			t.Error("rebuild is still needed after its bucket was dropped")
		}

		r.Finish()
		if s.shared.FilterBudget != left {
			t.Errorf("%d bytes were not released", left-s.shared.FilterBudget)
		}
		if s.index.StartRebuild(uint32(100*hour/record.Micros(hour))) != nil {
			t.Error("a bucket without entries is rebuilt")
		}
	}
}

// TestFiltersDegradeWithLessMemory checks that less memory raises the false positive rate, but that
// even the smallest filter avoids some lookups.
func TestFiltersDegradeWithLessMemory(t *testing.T) {
	const n = 5000
	falsePositives := map[int64]int{}
	for _, memory := range []int64{128 << 10, 46 << 10, 20 << 10, 12 << 10} {
		s := newUnfilteredFixture(t, n)
		s.index = s.load(1, 0, memory, 2*n)
		falsePositives[memory] = s.countFalsePositives(n)
	}
	if a, b, c, d := falsePositives[128<<10], falsePositives[46<<10], falsePositives[20<<10],
		falsePositives[12<<10]; a > n/100 || b < a || c < b ||
		d <= c || d > n/2 {
		t.Errorf("false positives for %d IDs, by memory: %v", n, falsePositives)
	}
}
