package segment

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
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
