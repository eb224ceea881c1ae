package dedup_test

import (
	"fmt"
	"testing"

	"queen/broker/state/dedup"
)

func producerID(sequence int) []byte { return dedup.AppendProducerID(nil, 7, 1, int32(sequence)) }

func messageID(number int) []byte { return fmt.Appendf(nil, "01a0fc0e-7100-7000-8000-%012x", number) }

func (s *fixture) insertRun(first []byte, count int, offset int64) {
	s.t.Helper()
	id, ok := dedup.ParseNumberedID(first)
	if !ok {
		s.t.Fatalf("%s is not numbered", first)
	}
	hash, r := id.Run(count, offset, second)
	if err := s.index.Insert(s.tx, s.p, hash, r, hour); err != nil {
		s.t.Fatal(err)
	}
	if _, newBucket := s.index.Pending(); newBucket || s.mode == inStorage {
		s.store()
	}
}

// wantLocated expects the offset -1 for an ID that must not be found.
func (s *fixture) wantLocated(txID []byte, offset int) {
	s.t.Helper()
	r, found, err := s.index.Locate(s.tx, s.p, txID, 2*second, hour)
	if err != nil || found != (offset >= 0) || (found && (r.Offset != int64(offset) || r.TS != second)) {
		s.t.Fatalf("%s: %s: found %v %+v, %v, want offset %d", s.mode, txID, found, r, err, offset)
	}
}

func TestExactlyTheIDsOfARunAreFound(t *testing.T) {
	for _, m := range modes() {
		for _, text := range []func(int) []byte{producerID, messageID} {
			for first := range 18 {
				for count := 1; count < 18; count++ {
					s := newFixture(t, m, newTx(), 1)
					s.insertRun(text(first), count, int64(100+first))
					for n := range first + count + 2 {
						want := -1
						if first <= n && n < first+count {
							want = 100 + n
						}
						s.wantLocated(text(n), want)
					}
				}
			}
		}
	}
}

func TestLongestRunsAreFoundAtBothEnds(t *testing.T) {
	for _, first := range []int{0, 1, 12345, 1<<29 - 1, 1<<29 - dedup.MaxRun - 1} {
		s := newFixture(t, inStorage, newTx(), 1)
		s.insertRun(producerID(first), dedup.MaxRun, 0)
		s.insertRun(producerID(first+dedup.MaxRun), dedup.MaxRun, 1_000_000)
		s.wantLocated(producerID(first), 0)
		s.wantLocated(producerID(first+dedup.MaxRun-1), dedup.MaxRun-1)
		s.wantLocated(producerID(first+dedup.MaxRun), 1_000_000)
		s.wantLocated(producerID(first+2*dedup.MaxRun-1), 1_000_000+dedup.MaxRun-1)
		s.wantLocated(producerID(first+2*dedup.MaxRun), -1)
	}
}

func TestRunMatchesNoOtherID(t *testing.T) {
	s := newFixture(t, inMemory, newTx(), 1)
	s.insertRun(producerID(0), 20, 0)
	s.insertRun(messageID(0), 20, 20)
	for _, other := range []string{
		"", "k", "k7.1", "k7.1.", "k7.1.05", "k7.1.+5", "k7.1.5.", "k7.0.5", "k8.1.5", "k7.65537.5", "k0.0.5",
		"01A0FC0E-7100-7000-8000-000000000005", "01a0fc0e-7100-4000-8000-000000000005",
		"01a0fc0e710070008000000000000005", "01a0fc0e-70ff-7fff-8000-000000000005",
		"01a0fc0e-7200-7000-8000-000000000005",
	} {
		s.wantLocated([]byte(other), -1)
	}
	s.wantOffset("k7.1.0", second, hour, -1) // so a push with this ID is not a duplicate

	s.insert("k7.1.5", 40, second, hour)
	s.wantLocated(producerID(5), 40)
}
