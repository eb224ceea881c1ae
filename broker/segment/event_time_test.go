package segment

import (
	"cmp"
	"errors"
	"math"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

func TestFirstReachingAgreesWithAScan(t *testing.T) {
	for _, c := range []struct {
		partitions int
		sealBytes  int64
	}{
		{partitions: 5, sealBytes: 64 << 10},
		{partitions: 5}, // the open segment has a sorted block
		{partitions: 2 * maxTimedPartitions, sealBytes: 400 << 10},
	} {
		disk := vfs.NewMem()
		s := openStore(t, disk, c.sealBytes)
		gen := newFrameGenerator(1, c.partitions)

		var frames []Frame
		var tail Tail
		for i := range int64(sortedBlockLen + 1000) {
			f := gen.frame(0)
			f.MaxTime = i + gen.rng.Int64N(200)
			if gen.rng.IntN(100) == 0 {
				f.MaxTime = []int64{-1, math.MinInt64, 0, 2 * i, math.MaxInt64}[gen.rng.IntN(5)]
			}
			gen.now++
			frames = append(frames, f)
			tail = mustAppend(t, s, 1, []Frame{f})
		}

		mustSync(t, s)
		restarted := openStore(t, disk, c.sealBytes)
		if err := restarted.recoverQueue(1, tail); err != nil {
			t.Fatal(err)
		}

		for i := range 2000 {
			start := frames[gen.rng.IntN(len(frames))]
			millis := []int64{0, gen.rng.Int64N(6000), start.MaxTime, math.MaxInt64}[i%4]
			var want record.Micros
			for _, f := range frames {
				if f.Partition == start.Partition && f.Base >= start.Base && f.MaxTime >= millis {
					want = f.TS
					break
				}
			}

			for _, s := range []*Store{s, restarted} {
				h, found, err := s.View(1).FirstReaching(start.Partition, 0, start.Base, millis, new(100))
				if err != nil || found != (want != 0) || h.TS != want {
					t.Fatalf("%+v: time %d from offset %d: found %+v (%v), want the append at %d",
						c, millis, start.Base, h, err, want)
				}
			}
		}
	}
}

// Neither the times of other partitions nor a removed record from the far future make a search longer.
func TestFirstReachingReadsOnlyTheRunsOfItsResult(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 32<<10)
	const appends = 5000
	body := AppendMessage(nil, Message{})
	for i := range int64(appends) {
		frame := func(p record.PartitionID, millis int64) Frame {
			return Frame{Partition: p, TS: record.Micros(i), Base: i, Count: 1, MaxTime: millis, Body: body}
		}
		// The first record of partition 2 is from the far future. The searches start after it.
		mustAppend(t, s, 1, []Frame{frame(1, math.MaxInt64), frame(2, cmp.Or(i, math.MaxInt64)), frame(3, -1)})
	}

	view := s.View(1)
	// The call counts once. The other reads are the run of the removed record, the run that partition 2
	// shares with partition 1, and the run of the result.
	for millis := int64(1); millis < appends; millis += 37 {
		if h, _, err := view.FirstReaching(2, 0, 1, millis, new(4)); err != nil || h.Base != millis {
			t.Fatalf("time %d: found %+v, %v", millis, h, err)
		}
	}

	if h, found, err := view.FirstReaching(3, 0, 0, 0, new(1)); err != nil || found {
		t.Errorf("without timestamps: found %+v, %v", h, err)
	}
	if _, _, err := view.FirstReaching(2, 0, 1, 1000, new(1)); !errors.Is(err, ErrReadLimit) {
		t.Errorf("without reads: %v", err)
	}
}
