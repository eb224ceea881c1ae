package dedup

import (
	"bytes"
	"testing"

	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// FuzzEntry decodes arbitrary bytes as a storage entry with many IDs. A valid entry must encode
// back to the same bytes, and a search must find the last record of each ID. checkGroup must
// allocate nothing but its error.
func FuzzEntry(f *testing.F) {
	e := idRecord{
		idKey: idKey{partition: 3, hash: HashOf([]byte("tx"))}, record: Record{Offset: 7, TS: 9, ID: [16]byte{1}},
	}
	one := appendRecord(nil, &e)
	e.record.Offset = 8
	two := appendRecord(bytes.Clone(one), &e)
	f.Add(one)
	f.Add(two)
	f.Add(two[:len(two)-1])
	f.Add(append(bytes.Clone(one), append([]byte{2}, one[1:]...)...))

	f.Fuzz(func(t *testing.T, value []byte) {
		var bad error
		hostile.Bounded(t, len(value), 0, func() { bad = checkGroup(value) })
		if (bad == nil) != isWellFormed(value) {
			t.Fatalf("%x: %v", value, bad)
		}

		for i := 0; bad == nil && i < len(value); i += recordSize {
			p, h := recordAt(value[i:])
			r, found := findNewest(value[:i+recordSize], p, h)
			again := appendRecord(nil, &idRecord{idKey: idKey{partition: p, hash: h}, record: r})
			if !found || !bytes.Equal(again, value[i:i+recordSize]) {
				t.Fatalf("record %d of %x is read as %+v %v, and written as %x", i/recordSize, value, r, found, again)
			}
			if _, found := findNewest(value[i:i+recordSize], p+1, h); found {
				t.Fatalf("record %d of %x is found in another partition", i/recordSize, value)
			}
		}
	})
}

// findNewest searches one entry for one ID.
func findNewest(value []byte, p record.PartitionID, h Hash) (Record, bool) {
	s := NewIndex(1, &Shared{}).NewSearch(0, 0)
	key := idKey{mixed: s.index.shared.mixHash(p, h), partition: p, hash: h}
	s.searchGroup(value, []candidate{{idKey: key}})
	return s.stored.find(key)
}

// isWellFormed reports whether an entry has the format in docs/internals/formats.md: a sequence of
// fixed-size records that each begin with the version byte.
func isWellFormed(value []byte) bool {
	for i := range value {
		if i%recordSize == 0 && value[i] != formatVersion {
			return false
		}
	}
	return len(value) > 0 && len(value)%recordSize == 0
}
