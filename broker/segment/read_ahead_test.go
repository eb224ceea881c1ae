//go:build linux

package segment

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

func TestBackfillLoadsTheNextSealedSegments(t *testing.T) {
	t.Chdir(t.TempDir())
	written, tail := fillSegments(t, vfs.Default, 1, 9)
	sealed := written.View(1).sealed
	for name, c := range map[string]struct {
		first, last, readAhead int // the window is inside these segments
		want                   []uint32
	}{
		"no backlog":           {first: 1, last: 1, want: []uint32{1}},
		"one more than it has": {first: 1, last: 1, readAhead: 2, want: []uint32{1, 2, 3}},
		"at most four":         {first: 1, last: 4, readAhead: 1, want: []uint32{1, 2, 3, 4, 5, 6, 7, 8}},
		"not the open segment": {first: 8, last: 8, readAhead: 4, want: []uint32{8, 9}},
	} {
		s := reopen(t, vfs.Default, tail)
		list, err := s.View(1).List(t.Context(), sealed[c.first-1].firstTS+1, sealed[c.last-1].lastTS)
		if err != nil {
			t.Fatal(err)
		}

		slices.Reverse(list.Appends) // a sorted window may have any order
		list.K = 1
		list.ReadAhead = c.readAhead
		if err := s.Bodies(t.Context(), &list, list.Appends, func(int, record.Body) error { return nil }); err != nil {
			t.Fatal(err)
		}
		s.ahead.wg.Wait()

		var loaded []uint32
		for key, m := range s.mmaps.open {
			if m.finished.Load() > 0 && m.refs == 0 {
				loaded = append(loaded, key.seg)
			}
		}
		if slices.Sort(loaded); !slices.Equal(loaded, c.want) {
			t.Errorf("%s: the segments %v are loaded, want %v", name, loaded, c.want)
		}
	}
}
