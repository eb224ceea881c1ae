package dedup_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"queen/broker/state/dedup"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. The horizon is how long a bucket is kept after its end.

// TestWindowEndIsExclusive checks the edge of the dedup window. A record exactly as old as the
// window is not found, but a record that is a microsecond younger is. That also holds if the window
// spans several buckets.
func TestWindowEndIsExclusive(t *testing.T) {
	for _, m := range modes() {
		for _, ts := range []record.Micros{1, hour - 1, hour, 5*hour + 17} {
			for _, window := range []record.Micros{second, hour - 1, hour, 3 * hour, 1000 * hour} {
				s := newFixture(t, m, newTx(), 1)
				s.insert("first", 6, ts, window)
				s.insert("a", 7, ts, window)
				s.wantOffset("a", ts, window, 7)
				s.wantOffset("a", ts+window-1, window, 7)
				s.wantOffset("a", ts+window, window, -1)
				s.wantOffset("b", ts, window, -1)
			}
		}
	}
}

// TestNewestRecordWins stores the same ID several times. A lookup must return the newest record,
// whether the copies are in memory or in storage.
func TestNewestRecordWins(t *testing.T) {
	for i, first := range modes() {
		for _, then := range modes()[:i+1] {
			if first == inMemory {
				then = inStorage
			}
			s := newFixture(t, first, newTx(), 1)
			s.insert("a", 1, 10*second, 2*hour)
			s.mode = then
			s.insert("a", 2, 20*second, 2*hour)
			s.wantOffset("a", 21*second, hour, 2)

			s.insert("a", 3, hour+20*second, 2*hour)
			s.wantOffset("a", hour+21*second, hour, 3)
			s.wantOffset("a", hour+21*second, second, -1)
			s.wantOffset("a", hour+21*second, 2*hour, 3)
			s.insert("a", 4, hour+30*second, 2*hour)
			s.wantOffset("a", hour+31*second, hour, 4)
		}
	}
}

// TestNewestLevelWins checks that an ID in two levels of a bucket resolves to the later level.
func TestNewestLevelWins(t *testing.T) {
	s := newFixture(t, inStorage, newTx(), 1)
	s.insert("a", 1, 10, hour)
	s.mode = inMemory
	for i := range 500 {
		s.insert(fmt.Sprint(i), 9, 20, hour)
	}
	s.insert("a", 2, 30, hour)
	s.store()
	s.wantOffset("a", 40, hour, 2)
	s.wantOffset("a", 40, 15, 2)
	s.wantOffset("a", 40, 10, -1)
}

func TestIDsAreScopedToQueueAndPartition(t *testing.T) {
	for _, m := range modes() {
		s := newFixture(t, m, newTx(), 1)
		s.insert("a", 1, hour, hour)
		s.p = 3
		s.wantOffset("a", hour, hour, -1)
		other := newFixture(t, m, s.tx, 2)
		other.insert("b", 2, hour, hour)
		other.wantOffset("a", hour, hour, -1)
	}
}

// TestBucketIsDroppedAfterHorizon checks when a bucket is dropped. The queue must start a new
// bucket, and the old bucket must have ended a full horizon ago. Other queues keep their buckets.
func TestBucketIsDroppedAfterHorizon(t *testing.T) {
	for _, m := range modes() {
		horizon := 2 * hour
		s := newFixture(t, m, newTx(), 1)
		other := newFixture(t, m, s.tx, 2)
		s.insert("a", 1, hour-1, horizon)
		s.insert("b", 2, hour, horizon)
		other.insert("a", 3, hour-1, horizon)

		s.mode = inStorage
		s.insert("c", 4, 3*hour-1, horizon) // bucket 0 ended at 1 h, less than 2 h ago
		if len(s.tx.n) != 4 {
			t.Fatalf("%s: %d entries", m, len(s.tx.n))
		}

		s.insert("d", 5, 3*hour, horizon) // now bucket 0 ended 2 h ago
		if len(s.tx.n) != 4 {
			t.Fatalf("%s: %d entries", m, len(s.tx.n))
		}
		s.wantOffset("a", 3*hour, 100*hour, -1)
		s.wantOffset("b", 3*hour, 100*hour, 2)
		other.wantOffset("a", 3*hour, 100*hour, 3)

		s.insert("e", 6, 100*hour, horizon)
		if len(s.tx.n) != 2 {
			t.Errorf("%s: %d entries", m, len(s.tx.n))
		}
	}
}

// TestRecentIDsAreDroppedWithBucket drops the bucket of an ID that is only in memory. The ID must
// not be found, either before or after Store. If the bucket is not dropped, Store must write the
// ID.
func TestRecentIDsAreDroppedWithBucket(t *testing.T) {
	s := newFixture(t, inMemory, newTx(), 1)
	s.insert("first", 0, 1, hour)
	h := dedup.HashOf([]byte("a"))
	for _, tc := range []struct{ then, horizon record.Micros }{{90 * hour, hour}, {91 * hour, 2 * hour}} {
		at := tc.then - hour
		if tc.then == 90*hour {
			at = 2
		}

		if err := s.index.Insert(s.tx, s.p, h, dedup.Record{Offset: 1, TS: at, ID: [16]byte{1}}, hour); err != nil {
			t.Fatal(err)
		}
		if err := s.index.Insert(s.tx, s.p, dedup.HashOf([]byte("b")), dedup.Record{Offset: 2, TS: tc.then},
			tc.horizon); err != nil {
			t.Fatal(err)
		}

		want := int64(-1)
		if at > 2 {
			want = 1
		}
		s.wantOffset("a", tc.then, 100*hour, want)

		s.store()
		s.wantOffset("a", tc.then, 100*hour, want)
		if ids, newBucket := s.index.Pending(); ids != 0 || newBucket || s.shared.RecentCount() != 0 {
			t.Errorf("%d IDs pending, new bucket %v, %d recent in total; want none",
				ids, newBucket, s.shared.RecentCount())
		}
	}
}

// TestLoadedIndexFindsSameIDs checks that an index loaded from storage finds the same IDs as the
// original index, with all, some or none of the Bloom filters.
func TestLoadedIndexFindsSameIDs(t *testing.T) {
	s := newFixture(t, inStorage, newTx(), 2)
	for i, at := range []record.Micros{1, 2, hour, 7 * hour, 8*hour - 1} {
		s.insert(string(rune('a'+i)), int64(i), at, 100*hour)
	}
	newFixture(t, inStorage, s.tx, 1).insert("x", 1, 3*hour, hour)
	newFixture(t, inStorage, s.tx, 3).insert("x", 1, 9*hour, hour)

	for _, memory := range []int64{0, 64, 256, 300, 1 << 20} {
		for _, budget := range []int{0, 1, 2, 3, 100} {
			for _, since := range []record.Micros{-5, hour, 100 * hour} {
				loaded := *s
				loaded.tx, loaded.mode = &memTx{n: maps.Clone(s.tx.n)}, inMemory
				loaded.index = loaded.load(2, since, memory, budget)
				for i := range 5 {
					loaded.wantOffset(string(rune('a'+i)), 8*hour, 100*hour, int64(i))
				}
				loaded.wantOffset("x", 8*hour, 100*hour, -1)

				loaded.insert("f", 9, 8*hour-1, 100*hour)
				loaded.wantOffset("f", 8*hour, hour, 9)
				loaded.insert("g", 10, 9*hour, 2*hour)
				loaded.wantOffset("f", 9*hour, 2*hour, 9)
				loaded.wantOffset("a", 9*hour, 100*hour, -1)
			}
		}
	}

	if x := s.load(4, 0, 0, 0); x == nil {
		t.Error("a queue without ids has no index")
	}
}

// TestRestoreAcceptsOnlyNewestBucket checks that restored IDs are found, and that an ID outside the
// newest bucket is reported as corruption.
func TestRestoreAcceptsOnlyNewestBucket(t *testing.T) {
	s := newFixture(t, inMemory, newTx(), 1)
	s.insert("first", 0, 5*hour, hour)
	s.index = s.load(1, 0, 1<<20, 100)

	r := dedup.Record{Offset: 3, TS: 5*hour + 1, ID: [16]byte{3}}
	if err := s.index.Restore(s.p, dedup.HashOf([]byte("a")), r); err != nil {
		t.Fatal(err)
	}
	s.wantOffset("a", 5*hour+2, hour, 3)

	for _, at := range []record.Micros{4 * hour, 6 * hour} {
		r.TS = at
		if err := s.index.Restore(s.p, dedup.HashOf([]byte("a")), r); !errors.Is(err, record.ErrCorrupt) {
			t.Errorf("a frame at %d: %v", at, err)
		}
	}
	err := dedup.NewIndex(1, s.shared).Restore(s.p, dedup.HashOf([]byte("a")), r)
	if !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("without a bucket: %v", err)
	}
}

// TestLargeBucketStaysWithinBounds checks that lookups in a large bucket are exact, entries stay
// small, false positives are rare, and memory is bounded and released. The same holds for a
// reloaded index, which keeps appending to the same entries.
func TestLargeBucketStaysWithinBounds(t *testing.T) {
	rounds.Slow(t)
	const n = 30_000
	s := newFixture(t, inMemory, newTx(), 1)
	s.shared.FilterBudget = 8 << 20

	insert := func(from, end int) {
		for i := from; i < end; i++ {
			if err := s.index.Insert(s.tx, record.PartitionID(i%7), nthHash(i),
				dedup.Record{Offset: int64(i), TS: 1}, hour); err != nil {
				t.Fatal(err)
			}
			if i%997 == 0 || i == end-1 {
				s.store()
			}
		}
	}

	check := func() {
		t.Helper()
		s.tx.gets = 0
		for i := range n {
			r, found, err := s.index.Find(s.tx, record.PartitionID(i%7), nthHash(i), 1, hour)
			if !found || err != nil || r.Offset != int64(i) {
				t.Fatalf("id %d: %v %v %v", i, r, found, err)
			}
			if _, found, _ := s.index.Find(s.tx, record.PartitionID(i%7+1), nthHash(i), 1, hour); found {
				t.Fatalf("id %d was found in another partition", i)
			}
		}

		if falsePositives := s.tx.gets - n; falsePositives > n/100 {
			t.Errorf("%d of %d lookups were false positives", falsePositives, n)
		}
		if used := int64(8<<20) - s.shared.FilterBudget; used > 12*n {
			t.Errorf("%d bytes for %d ids", used, n)
		}
	}

	insert(0, n)
	check()
	longest := 0
	for _, value := range s.tx.n {
		longest = max(longest, len(value))
	}
	if longest > 57*1400 || s.tx.count('I') > 400 {
		t.Errorf("%d entries, the longest has %d bytes", s.tx.count('I'), longest)
	}

	entries, old := s.tx.count('I'), s.index
	s.index = s.load(1, 0, 8<<20, 2*n)
	check()
	if s.index.StoredCount() != n || old.StoredCount() != n {
		t.Errorf("%d stored, %d before", s.index.StoredCount(), old.StoredCount())
	}

	insert(n, n+2000)
	if got := s.tx.count('I'); got != entries {
		t.Errorf("%d entries after startup, %d before", got, entries)
	}

	if err := s.index.Insert(s.tx, 1, nthHash(0), dedup.Record{TS: 100 * hour}, hour); err != nil {
		t.Fatal(err)
	}
	s.store()
	if used := int64(8<<20) - s.shared.FilterBudget; used > 1024 {
		t.Errorf("%d bytes were not released", used)
	}
}

// TestEncodingMatchesSpec compares entries with bytes that were written by hand from
// docs/internals/formats.md section 5.
func TestEncodingMatchesSpec(t *testing.T) {
	s := newFixture(t, inStorage, newTx(), 0x0102030405060708)
	s.shared.ClusterID = [16]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	s.insert("o-1", 5, hour+1, hour)

	sum := sha256.Sum256([]byte("o-1"))
	record := "01" + "0000000000000002" + hex.EncodeToString(sum[:16]) + "0000000000000005" + "00000000d693a401" +
		"05" + strings.Repeat("00", 15)
	key := "I\x01\x02\x03\x04\x05\x06\x07\x08\x00\x00\x00\x01\x00\x00\x00\x00\x00"
	if got := hex.EncodeToString([]byte(s.tx.n[key])); got != record {
		t.Errorf("%s, want %s", got, record)
	}

	for i := range 5000 {
		s.mode = inMemory
		s.insert(fmt.Sprint(i), int64(i), hour+2, hour)
	}
	s.store()

	// With 5,001 IDs, the bucket has reached level 4. That level has 16 entries, selected by the
	// first 4 bits of the mixed hash.
	at := "I\x01\x02\x03\x04\x05\x06\x07\x08\x00\x00\x00\x01\x04\x00\x00\x00"
	for group := range 16 {
		value := s.tx.n[at+string(byte(group))]
		if len(value) < 57*200 {
			t.Errorf("entry %d has %d bytes", group, len(value))
		}
		for ; len(value) > 0; value = value[57:] {
			if got := referenceGroup(s.shared.ClusterID, value); got != group {
				t.Fatalf("entry %d holds an id of entry %d", group, got)
			}
		}
	}
}

// referenceGroup computes the first four bits of a record's mixed hash, independently of
// Shared.mixHash. The hash is part of the stored format.
func referenceGroup(clusterID [16]byte, value string) int {
	u64 := func(s string) uint64 { return binary.BigEndian.Uint64([]byte(s)) }
	a := u64(value[9:17]) ^ u64(string(clusterID[:8])) ^ 0x2d358dccaa6c78a5
	b := u64(value[17:25]) ^ u64(string(clusterID[8:])) ^ u64(value[1:9])*0x9e3779b97f4a7c15 ^ 0x8bb84b93962eacc9
	// Compute the 128-bit product from 32-bit digits.
	a0, a1, b0, b1 := a&0xffffffff, a>>32, b&0xffffffff, b>>32
	mid := a1*b0 + a0*b0>>32
	mid2 := mid&0xffffffff + a0*b1
	high := a1*b1 + mid>>32 + mid2>>32
	return int((high ^ a*b) >> 60)
}

func TestCorruptEntryIsRejected(t *testing.T) {
	const size = 57
	for _, value := range []string{
		"", "\x02" + strings.Repeat("\x00", size-1), "\x01", strings.Repeat("\x01", size+1),
	} {
		s := newFixture(t, inStorage, newTx(), 2)
		s.insert("a", 1, 1, hour)
		for k := range s.tx.n {
			s.tx.n[k] = value
		}
		if _, _, err := s.index.Find(s.tx, 2, dedup.HashOf([]byte("a")), 2, hour); err == nil {
			t.Errorf("entry %q was accepted", value)
		}
		budget := 100
		if _, err := dedup.Load(2, s.shared, s.tx.scan, 0, &budget, 1); err == nil {
			t.Errorf("entry %q was accepted at startup", value)
		}
	}
}

func TestDurationsAndHash(t *testing.T) {
	if got := dedup.Seconds(-1); got != 0 {
		t.Errorf("Seconds(-1) = %d, want 0", got)
	}
	if got := dedup.Seconds(1 << 62); got <= 0 || got+hour <= got {
		t.Errorf("%d overflows", got)
	}
	for _, tc := range []struct{ window, completed, want int64 }{{0, 0, 900}, {3600, 0, 3600}, {10, 7200, 7200}} {
		if got := dedup.Horizon(tc.window, tc.completed); got != record.Micros(tc.want)*second {
			t.Errorf("%+v: %d", tc, got)
		}
	}
	sum := sha256.Sum256([]byte("o-1"))
	if h := dedup.HashOf([]byte("o-1")); !bytes.Equal(h[:], sum[:16]) {
		t.Errorf("hash %x", h)
	}
}
