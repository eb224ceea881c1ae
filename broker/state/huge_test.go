package state_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/testutil/hostile"
)

// TestHugePushHasBoundedMemory checks the memory for a push of the smallest records, of which more
// than a million fit one push. Each record takes some 230 bytes (300 with the race detector), once:
// no list is copied while it grows.
func TestHugePushHasBoundedMemory(t *testing.T) {
	segments, err := segment.Open(segment.Options{FS: vfs.Default, Dir: t.TempDir(), Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := state.Open(state.Options{Dir: t.TempDir(), Segments: segments, Fatal: func(err error) {
		t.Error("fatal:", err)
	}})
	if err != nil {
		t.Fatal(err)
	}
	const records = 1 << 17
	n := uint32(0)
	push := entry(record.Micros(1_760_000_000_000_000), pushCmd(&n, 0, item{
		queue: "q", partition: "p", messages: strings.Split(strings.Repeat("=1 ", records-1)+"=1", " "),
	}))
	hostile.Bounded(t, records, 350, func() {
		if _, err := s.Apply(s.Applied()+1, push); err != nil {
			t.Fatal(err)
		}
	})
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if err := segments.Close(); err != nil {
		t.Error(err)
	}
}
