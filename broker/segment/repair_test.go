package segment

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

// One node may replace a lost header with a filler while another node still has the original.
func TestFillerIsNeitherAGoodCopyNorAnotherAppend(t *testing.T) {
	disk := vfs.NewMem()
	s := openStore(t, disk, 0)
	gen := newFrameGenerator(1, 1)
	mustAppend(t, s, 1, []Frame{gen.frame(100), gen.frame(1 << 20), gen.frame(100)})
	f, _ := s.View(1).File(1)
	original := readIfPossible(disk, f.Path)
	lost := int64(entryOff(entryAt(f.entries, 1)))
	f.Path = "data/copy"

	// repair returns the outcome for a file with this content, and the content afterwards.
	repair := func(content []byte, kept bool, peers ...[]byte) (RepairResult, []byte) {
		t.Helper()
		// Under the race detector, pebble's in-memory file system scrambles the slice that it is given.
		if err := durable.WriteFile(disk, "data", "copy", bytes.Clone(content)); err != nil {
			t.Fatal(err)
		}

		var copies []Copy
		for _, peer := range peers {
			read := func(_ context.Context, off int64, _ int) ([]byte, error) { return peer[off:], nil }
			copies = append(copies, read)
		}
		result, err := f.Repair(t.Context(), func(record.Header) bool { return kept }, copies)
		if err != nil {
			t.Fatal(err)
		}
		return result, readIfPossible(disk, f.Path)
	}

	flipped := func(at int64) []byte {
		content := bytes.Clone(original)
		content[at] ^= 1
		return content
	}

	_, filled := repair(flipped(lost+20), false)
	if entries, err := scanSegment(disk, f.Path, f.Length, 1, 1); err != nil || !bytes.Equal(entries, f.entries) {
		t.Fatalf("the filler gives another index (%v)", err)
	}
	if end, _, err := f.Digest(t.Context()); end != lost || err != nil {
		t.Errorf("the digest ends at %d (%v), want %d", end, err, lost)
	}

	// A node that is behind still needs the append.
	for _, at := range []int64{lost + 20, lost + 200} {
		if result, _ := repair(flipped(at), true, filled); len(result.Damaged) != 1 || !result.Bad[0] {
			t.Errorf("with damage at byte %d, a filler gives %+v", at, result)
		}
	}

	// The other node's file ends within the frame at the first request, and has the filler at the next.
	cut := original[:lost+200]
	changing := []Copy{func(_ context.Context, off int64, _ int) (part []byte, _ error) {
		part, cut = cut[off:], filled
		return part, nil
	}}
	if err := durable.WriteFile(disk, "data", "copy", bytes.Clone(original[:lost])); err != nil {
		t.Fatal(err)
	}
	_, err := f.Repair(t.Context(), func(record.Header) bool { return false }, changing)
	if err != nil || !bytes.Equal(readIfPossible(disk, f.Path), filled) {
		t.Errorf("the two nodes have different files (%v)", err)
	}

	if _, repaired := repair(filled, true, original); !bytes.Equal(repaired, original) {
		t.Error("the original has not replaced the filler")
	}
}

func TestSegmentThatWasDeletedWithItsIndexIsReported(t *testing.T) {
	disk := vfs.NewMem()
	s := openStore(t, disk, 1)
	var reported ID
	s.opts.Damaged = func(id ID) { reported = id }
	gen := newFrameGenerator(1, 1)
	mustAppend(t, s, 1, []Frame{gen.frame(100)})
	mustAppend(t, s, 1, []Frame{gen.frame(100)})
	id := ID{Queue: 1, Seg: 1}
	path, index := s.Paths(id)
	if err := errors.Join(s.Sync(), disk.Remove(path), disk.Remove(index)); err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.View(1).Find(1, 0); !errors.Is(err, record.ErrCorrupt) || reported != id {
		t.Errorf("the read has ended with %v, and reported %+v", err, reported)
	}
}
