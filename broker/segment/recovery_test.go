package segment

import (
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. The tail is the
// position at which a queue's log ends.

func readFile(t testing.TB, fsys vfs.FS, path string) []byte {
	t.Helper()
	f, err := fsys.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(f)
	if err = errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return b
}

// putFile durably replaces a file.
func putFile(t testing.TB, fsys vfs.FS, path string, b []byte) {
	t.Helper()
	f, err := fsys.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(slices.Clone(b))
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

const queue1Dir = "data/segments/0000000000000001/"

// A torn write may end at any byte of the last frame. If the state's tail is before that frame,
// recovery truncates the file. If the tail is after the frame, recovery reports the missing data.
func TestTornTailIsTruncatedOrReported(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 0)
	gen := newFrameGenerator(1, 3)
	var want []Frame
	var tail Tail
	for range 5 {
		fs := gen.batch(10)
		want = append(want, fs...)
		tail = mustAppend(t, s, 1, fs)
	}

	next := []Frame{gen.frame(30)}
	full := mustAppend(t, s, 1, next)
	original := readFile(t, fsys, queue1Dir+"00000001.seg")
	if int64(len(original)) != full.Len {
		t.Fatalf("%d bytes, tail %v", len(original), full)
	}

	for n := tail.Len; n < full.Len; n++ {
		fsys := vfs.NewMem()
		s := openStore(t, fsys, 0)
		if err := fsys.MkdirAll(queue1Dir, 0o755); err != nil {
			t.Fatal(err)
		}
		putFile(t, fsys, queue1Dir+"00000001.seg", original[:n])

		err := s.recoverQueue(1, full)
		var short *ShortError
		if !errors.As(err, &short) || !errors.Is(err, ErrShort) || short.Wanted != full.Len || short.Found != n ||
			!strings.Contains(short.File, "00000001.seg") {
			t.Fatalf("truncated at %d: %v", n, err)
		}

		if err := s.recoverQueue(1, tail); err != nil {
			t.Fatalf("truncated at %d: %v", n, err)
		}
		if got := readFile(t, fsys, queue1Dir+"00000001.seg"); int64(len(got)) != tail.Len {
			t.Fatalf("truncated at %d: the file has %d bytes, want %d", n, len(got), tail.Len)
		}
		requireFrames(t, s, 1, want)

		if got := mustAppend(t, s, 1, next); got != full {
			t.Fatalf("tail %v, want %v", got, full)
		}
		requireFrames(t, s, 1, append(slices.Clone(want), next...))
		if got := readFile(t, fsys, queue1Dir+"00000001.seg"); !slices.Equal(got, original) {
			t.Fatalf("truncated at %d: the file differs after the append was applied again", n)
		}
	}
}

// Recovery can go back to any earlier tail: it truncates the tail's segment, and removes later
// segments. The test runs on an in-memory file system and on a real disk.
func TestAttachToEveryTail(t *testing.T) {
	for _, kind := range []string{"memory", "disk"} {
		t.Run(kind, func(t *testing.T) {
			fresh := func() (vfs.FS, string) {
				if kind == "disk" {
					return vfs.Default, filepath.Join(t.TempDir(), "segments")
				}
				return vfs.NewMem(), "/segments"
			}

			type step struct {
				frames []Frame
				tail   Tail
			}
			steps := []step{{}}
			build := func(fsys vfs.FS, dir string) {
				gen := newFrameGenerator(1, 3)
				s, err := Open(Options{FS: fsys, Dir: dir, SealBytes: 900})
				if err != nil {
					t.Fatal(err)
				}

				steps = steps[:1]
				var all []Frame
				for range 14 {
					all = append(all, gen.batch(40)...)
					last := steps[len(steps)-1]
					tail := mustAppend(t, s, 1, all[len(last.frames):])
					steps = append(steps, step{frames: slices.Clip(all), tail: tail})
				}
				mustSync(t, s)
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}

			build(fresh())
			if last := steps[len(steps)-1].tail; last.Seg < 3 {
				t.Fatalf("tail %v: too few segments", last)
			}
			for _, st := range steps {
				fsys, dir := fresh()
				build(fsys, dir)
				putFile(t, fsys, fsys.PathJoin(dir, "0000000000000001", "00000002.seg.tmp"), []byte("rest"))
				checkAttach(t, fsys, dir, st.tail, st.frames, steps[len(steps)-1].frames)
			}
		})
	}
}

func checkAttach(t *testing.T, fsys vfs.FS, dir string, tail Tail, want, all []Frame) {
	t.Helper()
	s, err := Open(Options{FS: fsys, Dir: dir, SealBytes: 900})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.recoverQueue(1, tail); err != nil {
		t.Fatalf("%v: %v", tail, err)
	}
	requireFrames(t, s, 1, want)

	names, err := fsys.List(fsys.PathJoin(dir, "0000000000000001"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		seg, ext, ok := parseName(name)
		sealedHere := seg < tail.Seg || (seg == tail.Seg && tail.Len >= 900)
		if !ok || seg > tail.Seg || (ext != segmentExt && (!sealedHere || (ext != indexExt && ext != summaryExt))) {
			t.Errorf("%v: %s was not removed", tail, name)
		}
	}

	if rest := all[len(want):]; len(rest) > 0 {
		mustAppend(t, s, 1, rest)
	}
	requireFrames(t, s, 1, all)
	mustSync(t, s)

	if err := s.recoverQueue(1, tail); err == nil {
		t.Error("second Attach succeeded")
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestAttachReportsMissingData(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 600)
	gen := newFrameGenerator(1, 3)
	var tail Tail
	for range 12 {
		tail = mustAppend(t, s, 1, gen.batch(40))
	}
	if tail.Seg < 3 {
		t.Fatal(tail)
	}

	attach := func() error { return openStore(t, fsys, 600).recoverQueue(1, tail) }
	original := readFile(t, fsys, queue1Dir+"00000001.seg")
	putFile(t, fsys, queue1Dir+"00000001.seg", original[:len(original)-1])
	var short *ShortError
	if err := attach(); !errors.As(err, &short) || short.Wanted != int64(len(original)) ||
		short.Found != short.Wanted-1 ||
		!strings.HasSuffix(short.File, "00000001.seg") {
		t.Errorf("a sealed segment is shorter than its index says: %v", err)
	}

	if err := fsys.Remove(queue1Dir + "00000001.idx"); err != nil {
		t.Fatal(err)
	}
	if err := attach(); !errors.Is(err, ErrShort) {
		t.Errorf("a sealed segment ends in a frame, no index: %v", err)
	}

	putFile(t, fsys, queue1Dir+"00000001.seg", append(slices.Clone(original), 1))
	if err := attach(); !errors.Is(err, ErrShort) && !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("a sealed segment has bytes after its last frame: %v", err)
	}

	if err := fsys.Remove(queue1Dir + "00000001.seg"); err != nil {
		t.Fatal(err)
	}
	if err := attach(); !errors.As(err, &short) || short.Found != 0 || !strings.HasSuffix(short.File, "00000001.seg") {
		t.Errorf("a sealed segment is missing: %v", err)
	}

	putFile(t, fsys, queue1Dir+"00000001.seg", original)
	if err := attach(); err != nil {
		t.Errorf("Attach failed after the segment was restored without its index: %v", err)
	}
	if err := openStore(t, fsys, 600).recoverQueue(7, Tail{Seg: 1, Len: 200}); !errors.Is(err, ErrShort) {
		t.Errorf("missing directory: %v", err)
	}

	if tail.Len < 600 {
		bad := tail
		bad.Len--
		err := openStore(t, fsys, 600).recoverQueue(1, bad)
		if !errors.Is(err, record.ErrCorrupt) {
			t.Errorf("a tail inside a frame: %v", err)
		}
		if got := readFile(t, fsys, queue1Dir+segmentName(tail.Seg)); int64(len(got)) != tail.Len {
			t.Errorf("failed Attach truncated the file to %d bytes", len(got))
		}
	}
}

// An index file may be left from an earlier segment that had the same name but different frames.
// Recovery detects such an index and rebuilds it.
func TestStaleIndexIsRebuilt(t *testing.T) {
	a, b := vfs.NewMem(), vfs.NewMem()
	sa := openStore(t, a, 600)
	ma := newFrameGenerator(1, 3)
	sb := openStore(t, b, 600)
	mb := newFrameGenerator(2, 3)

	var want []Frame
	for {
		fs := ma.batch(40)
		want = append(want, fs...)
		if mustAppend(t, sa, 1, fs).Len >= 600 {
			break
		}
	}
	for mustAppend(t, sb, 1, mb.batch(40)).Len < 600 {
	}

	putFile(t, a, queue1Dir+"00000001.idx", readFile(t, b, queue1Dir+"00000001.idx"))
	s := openStore(t, a, 600)
	if err := s.recoverQueue(1, sa.View(1).Tail()); err != nil {
		t.Fatal(err)
	}
	requireFrames(t, s, 1, want)
}

// Attach alone changes nothing, because the caller must first check that the raft log can replay
// the data after the tails. Reconcile then removes the temporary file and the unknown queue,
// rebuilds the lost index, and truncates the file at the tail.
func TestAttachChangesNothing(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 600)
	gen := newFrameGenerator(1, 3)
	var want []Frame
	var tail Tail
	for tail.Seg < 3 || tail.Len >= 600 {
		fs := gen.batch(40)
		tail = mustAppend(t, s, 1, fs)
		want = append(want, fs...)
	}

	mustAppend(t, s, 1, gen.batch(40))
	mustAppend(t, s, 7, gen.batch(40))
	if err := fsys.Remove(queue1Dir + "00000002.idx"); err != nil {
		t.Fatal(err)
	}
	putFile(t, fsys, queue1Dir+"00000001.idx.tmp", []byte("rest"))

	before := fsys.String()
	s = openStore(t, fsys, 600)
	if err := s.Attach(1, tail, nil, s.fileLengths(1, tail)); err != nil {
		t.Fatal(err)
	}
	if got := s.LastTimestamp(1); got != want[len(want)-1].TS {
		t.Errorf("unexpected last timestamp %d", got)
	}
	if after := fsys.String(); after != before {
		t.Errorf("Attach changed the disk from\n%s\nto\n%s", before, after)
	}

	if err := s.Reconcile(); err != nil {
		t.Fatal(err)
	}
	requireFrames(t, s, 1, want)

	names, err := fsys.List(queue1Dir)
	slices.Sort(names)
	var wanted []string
	for seg := uint32(1); seg < tail.Seg; seg++ {
		wanted = append(wanted, indexName(seg), segmentName(seg), summaryName(seg))
	}
	wanted = append(wanted, segmentName(tail.Seg))
	if err != nil || !slices.Equal(names, wanted) {
		t.Errorf("remaining files: %v, %v", names, err)
	}
	if ids, err := s.Queues(); err != nil || len(ids) != 1 {
		t.Errorf("queues %v %v", ids, err)
	}
}
