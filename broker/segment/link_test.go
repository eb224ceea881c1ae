package segment

import (
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestLinksRestoreLogUpToTail notes where a log ends (its tail), and links the log's files while
// the log keeps growing. Restoring the links must give exactly the log up to that tail.
func TestLinksRestoreLogUpToTail(t *testing.T) {
	disk := vfs.NewMem()
	s, err := Open(Options{FS: disk, Dir: "/live", SealBytes: 2000, Generation: 1})
	if err != nil {
		t.Fatal(err)
	}

	gen := newFrameGenerator(1, 300)
	payloadLen := 0
	grow := func(n int) {
		for range n {
			payloadLen++
			if _, _, err := s.Append(7, []Frame{gen.frame(payloadLen)}); err != nil {
				t.Fatal(err)
			}
		}
	}

	for grow(60); !s.queues[7].tail.IsOpen(); {
		grow(1)
	}
	tail := s.View(7).Tail()
	want, err := collectHeaders(s.View(7).Headers(0, maxMicros))
	if err != nil || tail.Seg < 3 || !s.queues[7].tail.IsOpen() {
		t.Fatal(tail, err)
	}

	grow(1 + 25) // fill the last segment, so that it gets an index after the tail
	if err := disk.MkdirAll("/links", 0o755); err != nil {
		t.Fatal(err)
	}
	links, err := s.Link(7, tail, nil, "/links")
	if err != nil {
		t.Fatal(err)
	}

	var names []string
	for _, l := range links {
		names = append(names, l.Name)
		info, err := disk.Stat("/links/" + l.Name)
		last := strings.HasSuffix(l.Name, segmentName(tail.Seg))
		if err != nil || info.Size() < l.Length || (!last && info.Size() != l.Length) ||
			(last && l.Length != tail.Len) {
			t.Errorf("%+v: %v, %v", l, info, err)
		}
	}
	if len(links) != 2*int(tail.Seg)-1 || !slices.Contains(names, "0000000000000007-00000001.idx") {
		t.Errorf("links %v for %+v", names, tail)
	}

	grow(25)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	if err := disk.MkdirAll("/again", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := RestoreLinks(disk, "/links", names, "/again"); err != nil {
		t.Fatal(err)
	}

	again, err := Open(Options{FS: disk, Dir: "/again", SealBytes: 2000, Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	if err := again.recoverQueue(7, tail); err != nil {
		t.Fatal(err)
	}
	got, err := collectHeaders(again.View(7).Headers(0, maxMicros))
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %d headers, want %d", err, len(got), len(want))
	}
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}

	if err := RestoreLinks(disk, "/links", []string{"../FORMAT"}, "/again"); err == nil {
		t.Error("a name that escapes the directory was accepted")
	}
}
