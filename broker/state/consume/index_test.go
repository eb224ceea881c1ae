package consume

import (
	"math/rand/v2"
	"testing"
)

func TestCloseGapsRenumbersTheOtherMembers(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var got, want bitset
		var removed []int
		size := rng.IntN(400)
		lastMember := rng.IntN(400)
		removeOneIn := 1 + rng.IntN(100)

		for i := range size {
			member := i <= lastMember && rng.IntN(2) == 0
			got.set(i, member)
			if rng.IntN(removeOneIn) == 0 {
				removed = append(removed, i)
			} else {
				want.set(i-len(removed), member)
			}
		}

		got.closeGaps(removed)
		for i := range size + 64 {
			if got.has(i) != want.has(i) || got.count != want.count {
				t.Fatalf("after removing %v: got %x, want %x", removed, got, want)
			}
		}
	}
}
