package segment

import (
	"math"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

func TestSizeFromCountsTheAppendsFromATimestampOn(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 4<<10)
	gen := newFrameGenerator(1, 3)
	for range 100 {
		mustAppend(t, s, 1, gen.batch(100))
	}

	v := s.View(1)
	headers, err := collectHeaders(v.Headers(0, maxTimestamp))
	if err != nil || v.NumSegments() < 3 {
		t.Fatalf("%d segments: %v", v.NumSegments(), err)
	}

	for _, from := range headers {
		var want int64
		for _, h := range headers {
			if h.TS >= from.TS {
				want += int64(h.Ref.Len)
			}
		}
		// Later segments count with their file headers.
		if got, _, err := v.SizeFrom(from.TS); err != nil || got < want || got > want+int64(64*v.NumSegments()) {
			t.Fatalf("from %d: got %d, %v, want %d", from.TS, got, err, want)
		}
	}

	if got, _, err := v.SizeFrom(headers[len(headers)-1].TS + 1); got != 0 || err != nil {
		t.Errorf("after the last append: %d, %v", got, err)
	}
}

func TestEstimateLastCoversAppendsThatCompressDifferently(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 256<<10)
	small := Frame{Count: 1, Weight: 250, Body: blockOf(events(1))}
	large := Frame{
		Count: 200, Weight: 50_000, Flags: record.FlagCompressed, Body: mustCompress(t, blockOf(events(200))),
	}
	for i := range 2100 {
		frame := small
		if i >= 2000 {
			frame = large
		}
		frame.Partition = 1
		frame.TS = record.Micros(i + 1)
		frame.Base = int64(i) * 200
		mustAppend(t, s, 1, []Frame{frame})
	}

	v := s.View(1)
	for from, want := range map[record.Micros]float64{1: 22_000, 1001: 21_000, 2051: 10_000, 2100: 200} {
		size, _, _ := v.SizeFrom(from)
		weight, records, err := v.EstimateLast(size)
		if err != nil || math.Abs(records/want-1) > 0.03 || math.Abs(weight/(250*want)-1) > 0.03 {
			t.Errorf("from %d: got %.0f records of %.0f bytes, %v, want %.0f records", from, records, weight, err, want)
		}
	}
}
