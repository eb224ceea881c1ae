//go:build linux

package segment

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records.

// newDiskStore returns an on-disk store after the given number of Append calls, and the appended
// frames.
func newDiskStore(t *testing.T, seal int64, calls, payload int) (*Store, []Frame) {
	t.Helper()
	s, err := Open(Options{FS: vfs.Default, Dir: t.TempDir(), SealBytes: seal, Generation: 9})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		if n := len(s.mmaps.open); n != 0 {
			t.Errorf("%d segments are still mapped after Close", n)
		}
	})

	gen := newFrameGenerator(2, 20)
	var all []Frame
	for range calls {
		fs := gen.batch(payload)
		all = append(all, fs...)
		mustAppend(t, s, 1, fs)
	}
	return s, all
}

// listAsWindow lists all appends of queue 1. It marks the listing as a sink's window (K > 0), so
// that Bodies maps the segments.
func listAsWindow(t *testing.T, s *Store) record.Listing {
	t.Helper()
	list, err := s.View(1).List(t.Context(), record.Beginning, maxMicros)
	if err != nil {
		t.Fatal(err)
	}
	list.K = 1
	return list
}

// dumpBodies reads appends and renders their headers and records as text.
func dumpBodies(s *Store, list *record.Listing, appends []record.Append) (string, error) {
	var b strings.Builder
	err := s.Bodies(context.Background(), list, appends, func(i int, body record.Body) error {
		fmt.Fprintf(&b, "%d %+v\n", i, body.Header())
		for r, err := range body.Records() {
			if err != nil {
				return err
			}
			fmt.Fprintf(&b, "%d %s %s\n", r.Offset, r.TxID, r.Payload)
		}
		return nil
	})
	return b.String(), err
}

func mappingCount(s *Store) int {
	s.mmaps.mu.Lock()
	defer s.mmaps.mu.Unlock()
	return len(s.mmaps.open)
}

// Mapped reads, plain file reads and reads from an in-memory file system give the same results,
// even if the appends are not read in file order.
func TestMappedAndPlainReadsAgree(t *testing.T) {
	s, all := newDiskStore(t, 30_000, 900, 60)
	requireFrames(t, s, 1, all)

	byPart := func(a, b record.Append) int { return int(a.Partition) - int(b.Partition) }
	window := listAsWindow(t, s)
	slices.SortStableFunc(window.Appends, byPart)
	unmapped := window
	unmapped.K = 0
	want, err := dumpBodies(s, &unmapped, window.Appends)
	if err != nil || mappingCount(s) != 0 {
		t.Fatalf("unmapped read: %v, %d segments mapped", err, mappingCount(s))
	}

	got, err := dumpBodies(s, &window, window.Appends)
	if err != nil || got != want {
		t.Fatalf("mapped differs from read: %v, %d bytes, %d", err, len(got), len(want))
	}
	if n, all := mappingCount(s), int(s.View(1).Tail().Seg); n != all || n < 5 {
		t.Errorf("%d segments mapped of %d", n, all)
	}

	for n := range 70 { // also compare slices of every length up to 69 appends
		part := window.Appends[n : 2*n]
		want, err := dumpBodies(s, &unmapped, part)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := dumpBodies(s, &window, part); err != nil || got != want {
			t.Fatalf("%d appends: %v", n, err)
		}
	}

	memory := openStore(t, vfs.NewMem(), 30_000)
	gen := newFrameGenerator(2, 20)
	for range 900 {
		mustAppend(t, memory, 1, gen.batch(60))
	}
	window = listAsWindow(t, memory)
	slices.SortStableFunc(window.Appends, byPart)
	if got, err := dumpBodies(memory, &window, window.Appends); err != nil || got != want ||
		mappingCount(memory) != 0 ||
		!memory.mmaps.unsupported {
		t.Errorf("in memory: %v, %d bytes of %d, %d segments mapped", err, len(got), len(want), mappingCount(memory))
	}
}

// A frame that is too large for the buffer pool is read without copying it to the heap, even
// outside a window.
func TestLargeFrameIsMapped(t *testing.T) {
	s, _ := newDiskStore(t, 0, 0, 0)
	const size = maxPooledBuffer + 1<<20
	mustAppend(t, s, 1, []Frame{
		{
			Partition: 1, Count: 1, Weight: 1,
			Body: AppendMessage(nil, Message{Payload: bytes.Repeat([]byte{'x'}, size)}),
		},
	})

	list := listAsWindow(t, s)
	list.K = 0
	hostile.Bounded(t, 0, 1, func() {
		err := s.Bodies(t.Context(), &list, list.Appends, func(_ int, b record.Body) error {
			for r, err := range b.Records() {
				if err != nil || len(r.Payload) != size {
					return errors.Join(err, errors.New("a short payload"))
				}
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// The segment that still receives appends is mapped at its current size. When a reader needs newer
// bytes, the segment is mapped again, while an earlier reader still uses the shorter mapping.
func TestGrowingSegmentIsRemapped(t *testing.T) {
	s, all := newDiskStore(t, 0, 50, 60)
	gen := newFrameGenerator(3, 5)
	gen.now = all[len(all)-1].TS + 1

	first := listAsWindow(t, s)
	rounds := 0
	err := s.Bodies(t.Context(), &first, first.Appends, func(int, record.Body) error {
		rounds++
		if rounds > 10 {
			return nil
		}

		for range 100 {
			fs := gen.batch(60)
			all = append(all, fs...)
			mustAppend(t, s, 1, fs)
		}

		window := listAsWindow(t, s)
		n := 0
		err := s.Bodies(t.Context(), &window, window.Appends, func(i int, b record.Body) error {
			n++
			return errors.Join(compareHeader(b.Header(), all[i]), compareBody(b, all[i]))
		})
		if err != nil || n != len(all) || mappingCount(s) != 1 {
			return fmt.Errorf("%d appends of %d, %d mapped: %w", n, len(all), mappingCount(s), err)
		}
		return nil
	})
	if err != nil || rounds != len(first.Appends) {
		t.Errorf("%d appends of %d: %v", rounds, len(first.Appends), err)
	}
}

// A flipped bit in a mapped file gives an error that names the file. The corrupt data is never
// returned.
func TestMappedCorruptionIsDetected(t *testing.T) {
	s, _ := newDiskStore(t, 30_000, 100, 60)
	window := listAsWindow(t, s)
	if _, err := dumpBodies(s, &window, window.Appends); err != nil {
		t.Fatal(err)
	}

	name := filepath.Join(s.queueDir(1), segmentName(1))
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for off := int64(segmentHeaderLen); off < 30_000; off += 97 {
		b := make([]byte, 1)
		if _, err := f.ReadAt(b, off); err != nil {
			t.Fatal(err)
		}
		b[0] ^= 4
		if _, err := f.WriteAt(b, off); err != nil {
			t.Fatal(err)
		}
		if _, err := dumpBodies(s, &window, window.Appends); !errors.Is(err, record.ErrCorrupt) ||
			!strings.Contains(err.Error(), name) {
			t.Fatalf("byte %d: %v", off, err)
		}

		b[0] ^= 4
		if _, err := f.WriteAt(b, off); err != nil {
			t.Fatal(err)
		}
	}
}

// newLargeFrameStore returns a store with one full segment of three 400 KB frames. It also returns
// the listing of these frames, and the segment's path.
func newLargeFrameStore(t *testing.T) (s *Store, window record.Listing, file string) {
	t.Helper()
	s, _ = newDiskStore(t, 1_000_000, 0, 0)
	for i := range int64(3) {
		body := AppendMessage(nil, Message{Payload: bytes.Repeat([]byte{'x'}, 400_000)})
		mustAppend(t, s, 1, []Frame{{Partition: 1, TS: record.Micros(i), Base: i, Count: 1, Weight: 1, Body: body}})
	}
	return s, listAsWindow(t, s), filepath.Join(s.queueDir(1), segmentName(1))
}

// An unreadable page gives an error with the file and offset, instead of crashing the process. The
// test causes the fault before a frame is verified, and also while the callback copies a record.
func TestPageFaultBecomesError(t *testing.T) {
	for name, at := range map[string]int64{"all": 0, "the second frame": 600_000, "the last page": 1_196_000} {
		t.Run(name, func(t *testing.T) {
			s, window, file := newLargeFrameStore(t)
			n := 0
			err := s.Bodies(t.Context(), &window, window.Appends, func(i int, b record.Body) error {
				n++
				if n > 1 {
					return nil
				}
				return os.Truncate(file, at)
			})
			if !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), file+" at byte ") {
				t.Errorf("%v", err)
			}

			// Empty the cache, as in a new store. The file is now too short, so it must not be
			// mapped again.
			s.mmaps.close()
			s.mmaps.closed, s.mmaps.open = false, make(map[mapKey]*mapping)
			if _, err := dumpBodies(s, &window, window.Appends); !errors.Is(err, record.ErrCorrupt) ||
				!strings.Contains(err.Error(), "early") || mappingCount(s) != 0 {
				t.Errorf("read: %v", err)
			}
		})
	}

	s, window, file := newLargeFrameStore(t)
	err := s.Bodies(t.Context(), &window, window.Appends, func(i int, b record.Body) error {
		for r, err := range b.Records() {
			if err != nil {
				return err
			}
			if err := os.Truncate(file, 4096); err != nil {
				return err
			}
			t.Error("copied ", len(bytes.Clone(r.Payload)))
		}
		return nil
	})
	if !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), file+" at byte ") {
		t.Errorf("in the callback: %v", err)
	}
}

// A panic in the callback propagates with its original stack. So does a memory fault outside the
// mapping.
func TestCallbackPanicPropagates(t *testing.T) {
	s, window, _ := newLargeFrameStore(t)
	var none *record.Header
	for name, visit := range map[string]func(int, record.Body) error{
		"explicit": func(int, record.Body) error { panic("in the callback") },
		"nil":      func(int, record.Body) error { none.Count = 1; return nil },
	} {
		func() {
			defer func() {
				if p := recover(); p == nil || !strings.Contains(string(debug.Stack()), ".visitFrame(") {
					t.Errorf("%s: recovered %v at\n%s", name, p, debug.Stack())
				}
			}()
			_ = s.Bodies(t.Context(), &window, window.Appends, visit)
		}()

		for _, m := range s.mmaps.open {
			if m.refs != 0 {
				t.Errorf("%s: %d references to a mapping leaked", name, m.refs)
			}
		}
	}
}

// Close does not unmap a segment that a reader is using. The segment is unmapped when the reader
// has finished.
func TestCloseKeepsMappingForActiveReader(t *testing.T) {
	s, window, _ := newLargeFrameStore(t)
	var x *mapping
	n := 0
	err := s.Bodies(t.Context(), &window, window.Appends, func(_ int, b record.Body) error {
		if n == 0 {
			for _, x = range s.mmaps.open {
			}
			if err := s.Close(); err != nil {
				return err
			}
		}

		for r, err := range b.Records() {
			if err != nil || len(bytes.Clone(r.Payload)) != 400_000 {
				return errors.Join(err, errors.New("a short payload"))
			}
		}
		n++
		return nil
	})
	if err != nil || n != 3 {
		t.Errorf("%d appends, %v", n, err)
	}

	if x == nil || x.data != nil || x.refs != 0 {
		t.Errorf("still mapped: %+v", x)
	}
	if _, err := dumpBodies(s, &window, window.Appends); err == nil {
		t.Error("read from a closed store")
	}
}

// The number of mapped segments is limited, however many segments are read. A call that needs too
// many segments uses plain file reads instead.
func TestMappingsAreBounded(t *testing.T) {
	s, all := newDiskStore(t, 200, 600, 30)
	window := listAsWindow(t, s)
	segments := len(s.View(1).sealed)
	if segments < maxMappings+50 {
		t.Fatalf("only %d segments", segments)
	}

	want, err := dumpBodies(s, &window, window.Appends)
	if err != nil || mappingCount(s) != 0 || len(all) != len(window.Appends) {
		t.Errorf("all in one call: %v, %d mapped", err, mappingCount(s))
	}

	var got strings.Builder
	for i := range window.Appends {
		one, err := dumpBodies(s, &window, window.Appends[i:i+1])
		if err != nil {
			t.Fatal(err)
		}
		got.WriteString(one)
	}
	if n := mappingCount(s); n != maxMappings || len(got.String()) == 0 || len(got.String()) > len(want) {
		t.Errorf("%d mapped", n)
	}
}

// Concurrent readers may map, use and evict the same segments while the writer runs.
func TestMappedReadsDuringAppendsAndEvictions(t *testing.T) {
	s, all := newDiskStore(t, 2_000, 100, 60)
	read := func() error {
		list, err := s.View(1).List(context.Background(), record.Beginning, maxMicros)
		if err != nil {
			return err
		}
		list.K = 1
		_, err = dumpBodies(s, &list, list.Appends)
		return err
	}
	evict := func() error {
		s.mmaps.mu.Lock()
		defer s.mmaps.mu.Unlock()
		for _, x := range s.mmaps.open {
			s.mmaps.evictLocked(x)
			break
		}
		return nil
	}

	stop := runUntilStopped(t, read, read, read, evict)
	gen := newFrameGenerator(3, 5)
	gen.now = all[len(all)-1].TS + 1
	for range 300 {
		mustAppend(t, s, 1, gen.batch(50))
	}
	stop()
}

// failingCloseFS opens files whose Close reports an error.
type failingCloseFS struct{ vfs.FS }

func (fsys failingCloseFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fsys.FS.Open(name, opts...)
	return failingCloseFile{f}, err
}

type failingCloseFile struct{ vfs.File }

func (f failingCloseFile) Close() error {
	return errors.Join(f.File.Close(), errors.New("close failed"))
}

// A mapping must enter the cache even if closing its file fails. Otherwise the mapping would never
// be unmapped.
func TestMappingIsCachedIfCloseFails(t *testing.T) {
	s, window, _ := newLargeFrameStore(t)
	s.mmaps.evict(mapKey{queue: window.Queue, seg: window.Appends[0].Seg})
	s.mmaps.fs = failingCloseFS{s.mmaps.fs}
	err := s.Bodies(t.Context(), &window, window.Appends[:1], func(int, record.Body) error { return nil })
	if err != nil || len(s.mmaps.open) != 1 {
		t.Errorf("%d mappings are cached: %v", len(s.mmaps.open), err)
	}
}
