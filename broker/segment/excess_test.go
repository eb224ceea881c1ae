package segment

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// Stores with the same frames in different files must all agree with a sum over the frames.
func TestExcessBelowDependsOnlyOnTheFrames(t *testing.T) {
	stores := []*Store{
		openStore(t, vfs.NewMem(), 1), openStore(t, vfs.NewMem(), 32<<10), openStore(t, vfs.NewMem(), 1<<30),
	}
	gen := newFrameGenerator(1, 3)
	var frames []Frame
	for range 200 {
		batch := gen.batch(30)
		frames = append(frames, batch...)
		for _, s := range stores {
			mustAppend(t, s, 1, batch)
		}
	}

	stores[0].Drop(1, []uint32{1, 3, 4})
	firstKept := slices.IndexFunc(frames, func(f Frame) bool { return f.TS > stores[0].View(1).sealed[0].lastTS })
	live := frames[firstKept+50:]
	if sealed := stores[1].View(1).sealed; len(sealed) < 2 || tableRows(sealed[0].frames) < 2 {
		t.Fatal("the test needs several segments with several chunks")
	}

	rng := rand.New(rand.NewPCG(1, 1))
	size := func(f Frame) int64 { return frameLen(len(f.Body)) + 2*entryLen }
	for range 1000 {
		from := live[rng.IntN(len(live)/4)].TS
		through := live[rng.IntN(len(live))].TS + record.Micros(rng.IntN(2))
		inRange := slices.DeleteFunc(slices.Clone(frames), func(f Frame) bool { return f.TS < from || f.TS > through })

		// Choose a limit at the edge of an append, or one byte less.
		limit := int64(-rng.IntN(2))
		for _, f := range inRange[rng.IntN(len(inRange)+1):] {
			limit += size(f)
		}
		limit = max(limit, 1)

		var want record.Micros
		var total int64
		for _, f := range slices.Backward(inRange) {
			total += size(f)
			if total > limit {
				want = min(f.TS+1, inRange[len(inRange)-1].TS)
				break
			}
		}

		for i, s := range stores {
			got, err := s.View(1).ExcessBelow(limit, from, through)
			if got != want || err != nil {
				t.Fatalf("store %d, %d bytes from %d through %d: got %d, %v, want %d",
					i, limit, from, through, got, err, want)
			}
		}
	}
}
