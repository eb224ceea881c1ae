package segment

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// The larger segments have more entries than one read of an index file returns.
func TestBackwardLookupsMatchLinearSearch(t *testing.T) {
	rounds.Slow(t)
	for _, seal := range []int64{30_000, 500_000, 1 << 30} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			s := openStore(t, vfs.NewMem(), seal)
			gen := newFrameGenerator(2, 9)
			for range 4000 {
				mustAppend(t, s, 1, gen.batch(10))
			}

			v := s.View(1)
			if seal == 500_000 && tableRows(v.sealed[0].frames) <= chunksPerRead {
				t.Fatalf("setup: a segment has only %d chunks", tableRows(v.sealed[0].frames))
			}
			all, err := collectHeaders(v.After(Tail{}))
			if err != nil {
				t.Fatal(err)
			}
			slices.Reverse(all)

			for range 100 {
				from := 990 + record.Micros(gen.rng.IntN(int(gen.now)-980))
				before := from + record.Micros(gen.rng.IntN(int(gen.now)))
				want := slices.DeleteFunc(slices.Clone(all), func(h record.Header) bool {
					return h.TS < from || h.TS >= before
				})
				got, err := collectHeaders(v.HeadersBackward(from, before))
				if err != nil || !slices.Equal(got, want) {
					t.Fatalf("HeadersBackward(%d, %d): %d, want %d, %v", from, before, len(got), len(want), err)
				}

				p := all[gen.rng.IntN(len(all))].Partition
				end := 1 + gen.rng.Int64N(gen.next[p])
				low := gen.rng.Int64N(end)
				want = slices.DeleteFunc(slices.Clone(all), func(h record.Header) bool {
					return h.Partition != p || h.Base >= end || h.Base+int64(h.Count) <= low
				})
				got, err = collectHeaders(v.AppendsBackward(p, low, end))
				if err != nil || !slices.Equal(got, want) {
					t.Fatalf("AppendsBackward(%d, %d, %d): %d, want %d, %v", p, low, end, len(got), len(want), err)
				}
			}
		})
	}
}
