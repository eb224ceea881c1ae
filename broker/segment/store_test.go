package segment

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. A sealed segment is
// full and has an index file. The open segment still receives appends. The open segment's index is
// in memory. It consists of sorted blocks, followed by the newest entries, which are not sorted
// yet.

func TestRoundTripSealReopen(t *testing.T) {
	for seal, calls := range map[int64]int{1 << 30: 3000, 30_000: 1000, 1: 60} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			fsys := vfs.NewMem()
			s := openStore(t, fsys, seal)
			gen := newFrameGenerator(1, 50)

			var want []Frame
			var tail Tail
			for range calls {
				fs := gen.batch(60)
				want = append(want, fs...)
				tail = mustAppend(t, s, 3, fs)
			}
			requireFrames(t, s, 3, want)
			if got := s.View(3).Tail(); got != tail {
				t.Errorf("tail %v, Append returned %v", got, tail)
			}

			mustSync(t, s)
			again := openStore(t, fsys, seal)
			if err := again.recoverQueue(3, tail); err != nil {
				t.Fatal(err)
			}
			requireFrames(t, again, 3, want)

			fs := gen.batch(60)
			mustAppend(t, again, 3, fs)
			requireFrames(t, again, 3, append(want, fs...))
		})
	}
}

// Headers, After and Find give the same results as a plain search through all appended frames.
func TestLookupsMatchLinearSearch(t *testing.T) {
	rounds.Slow(t)
	s := openStore(t, vfs.NewMem(), 60_000)
	gen := newFrameGenerator(2, 9)
	var want []Frame
	var tails []Tail
	for range 2500 {
		fs := gen.batch(10)
		want = append(want, fs...)
		tails = append(tails, mustAppend(t, s, 1, fs))
	}

	v := s.View(1)
	if len(v.sealed) < 3 || len(v.entries) == 0 {
		t.Fatalf("setup: %d sealed segments and %d open entries, want at least 3 and 1",
			len(v.sealed), len(v.entries)/entryLen)
	}
	all, err := collectHeaders(v.After(Tail{}))
	if err != nil {
		t.Fatal(err)
	}

	for range 400 {
		from := 990 + record.Micros(gen.rng.IntN(int(gen.now)-980))
		before := from + record.Micros(gen.rng.IntN(300)) - 2
		got, err := collectHeaders(v.Headers(from, before))
		var exp []record.Header
		for _, h := range all {
			if h.TS >= from && h.TS < before {
				exp = append(exp, h)
			}
		}
		if err != nil || !slices.Equal(got, exp) {
			t.Fatalf("Headers(%d, %d): %d, want %d, %v", from, before, len(got), len(exp), err)
		}

		tail := tails[gen.rng.IntN(len(tails))]
		got, err = collectHeaders(v.After(tail))
		exp = nil
		for _, h := range all {
			if h.Ref.Seg > tail.Seg || (h.Ref.Seg == tail.Seg && int64(h.Ref.Off) >= tail.Len) {
				exp = append(exp, h)
			}
		}
		if err != nil || !slices.Equal(got, exp) {
			t.Fatalf("After(%v): %d, want %d, %v", tail, len(got), len(exp), err)
		}
	}

	if err := verifyFind(v, want); err != nil {
		t.Error(err)
	}
	for p, next := range gen.next {
		if _, ok, err := v.Find(p, next); ok || err != nil {
			t.Errorf("Find(%d, %d) past the last offset: %v %v", p, next, ok, err)
		}
		if _, ok, err := v.Find(p+1, 0); ok || err != nil {
			t.Errorf("Find(%d, 0) in an unknown partition: %v %v", p+1, ok, err)
		}
	}

	for h, err := range v.Headers(0, maxMicros) { // also check that the loop can stop early
		if err != nil || h != all[0] {
			t.Error(h, err)
		}
		break
	}
}

// First gives the same results as a linear search. The test covers sealed segments, and both the
// sorted and the unsorted entries of the open segment.
func TestFirstMatchesLinearSearch(t *testing.T) {
	for seal, calls := range map[int64]int{60_000: 2500, 1 << 30: 5000, 1: 80} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			s := openStore(t, vfs.NewMem(), seal)
			gen := newFrameGenerator(5, 40)
			for range calls {
				mustAppend(t, s, 1, gen.batch(0))
			}

			v := s.View(1)
			all, err := collectHeaders(v.After(Tail{}))
			if err != nil {
				t.Fatal(err)
			}

			for range 3000 {
				p := record.PartitionID(gen.rng.IntN(42)*257 + gen.rng.IntN(2))
				from := 990 + record.Micros(gen.rng.IntN(int(gen.now)-970))
				low := int64(0)
				if gen.rng.IntN(2) == 0 {
					low = gen.rng.Int64N(gen.next[p] + 2)
				}

				i := slices.IndexFunc(all, func(h record.Header) bool {
					return h.Partition == p && h.TS >= from && h.Base+int64(h.Count) > low
				})
				h, ok, err := v.First(p, from, low)
				if err != nil || ok != (i >= 0) || (ok && h != all[i]) {
					t.Fatalf("First(%d, %d, %d): %+v %v %v, want append %d", p, from, low, h, ok, err, i)
				}
			}
		})
	}
}

// TestFirstAppendsMatchesFirst checks that FirstAppends gives the same results as one call of First
// per partition, whether a partition appears early or late in the log.
func TestFirstAppendsMatchesFirst(t *testing.T) {
	for seal, calls := range map[int64]int{60_000: 2500, 600_000: 7000, 1 << 30: 5000} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			s := openStore(t, vfs.NewMem(), seal)
			gen := newFrameGenerator(5, 40)
			for range calls {
				mustAppend(t, s, 1, gen.batch(0))
			}

			v := s.View(1)
			for range 200 {
				from := 990 + record.Micros(gen.rng.IntN(int(gen.now)-970))
				var got, want []FirstAppend
				for _, i := range gen.rng.Perm(40)[:gen.rng.IntN(41)] {
					p := record.PartitionID(i*257 + 1)
					h, ok, err := v.First(p, from, 0)
					if err != nil {
						t.Fatal(err)
					}
					if ok {
						got = append(got, FirstAppend{Partition: p})
						want = append(want, FirstAppend{Partition: p, TS: h.TS, Base: h.Base})
					}
				}
				if err := v.FirstAppends(got, from); err != nil || !slices.Equal(got, want) {
					t.Fatalf("from %d: %+v %v, want %+v", from, got, err, want)
				}
			}

			if err := v.FirstAppends([]FirstAppend{{Partition: 2}}, 0); !errors.Is(err, record.ErrCorrupt) {
				t.Errorf("unknown partition: got %v, want ErrCorrupt", err)
			}
		})
	}
}

// Find searches both the sorted and the unsorted entries of the open segment.
func TestFindInOpenSegment(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 1<<30)
	gen := newFrameGenerator(2, 300)
	var want []Frame
	for range 5000 {
		fs := gen.batch(0)
		want = append(want, fs...)
		mustAppend(t, s, 1, fs)
	}
	if v := s.View(1); len(v.sorted) != len(want)/sortedBlockLen {
		t.Fatalf("%d sorted blocks for %d frames", len(v.sorted), len(want))
	}
	requireFrames(t, s, 1, want)
}

func TestAppendRejectsInvalidFrames(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 0)
	gen := newFrameGenerator(1, 3)
	good := gen.frame(5)
	mustAppend(t, s, 1, []Frame{good})

	for name, change := range map[string]func(f *Frame){
		"no records":      func(f *Frame) { f.Count = 0 },
		"older timestamp": func(f *Frame) { f.TS-- },
		"negative base":   func(f *Frame) { f.Base = -1 },
		"base overflow":   func(f *Frame) { f.Base = math.MaxInt64 },
		"negative weight": func(f *Frame) { f.Weight = -1 },
		"unknown flag":    func(f *Frame) { f.Flags = 1 << 5 },
		"no body":         func(f *Frame) { f.Body = nil },
	} {
		bad := good
		change(&bad)
		if _, _, err := s.Append(1, []Frame{good, bad}); err == nil {
			t.Errorf("%s: invalid frame was accepted", name)
		}
	}

	if _, tail, err := s.Append(1, nil); err != nil || tail != s.View(1).Tail() {
		t.Error("no frames:", tail, err)
	}
	requireFrames(t, s, 1, []Frame{good})
}

func TestBodiesRejectsMismatchedListing(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 500)
	gen := newFrameGenerator(1, 3)
	for range 10 {
		mustAppend(t, s, 1, gen.batch(30))
	}

	if err := fsys.MkdirAll("data/segments/0000000000000002", 0o755); err != nil {
		t.Fatal(err)
	}
	putFile(t, fsys, "data/segments/0000000000000002/00000001.seg", readFile(t, fsys, queue1Dir+"00000001.seg"))
	hs, err := collectHeaders(s.View(1).Headers(0, maxMicros))
	if err != nil {
		t.Fatal(err)
	}

	discard := func(int, record.Body) error { return nil }
	read := func(q record.QueueID, h record.Header) error {
		list := NewListing(q, []record.Header{h})
		return s.Bodies(t.Context(), &list, list.Appends, discard)
	}

	for name, change := range map[string]func(h *record.Header){
		"partition": func(h *record.Header) { h.Partition++ },
		"timestamp": func(h *record.Header) { h.TS++ },
		"base":      func(h *record.Header) { h.Base++ },
		"count":     func(h *record.Header) { h.Count++ },
		"weight":    func(h *record.Header) { h.Weight++ },
		"flags":     func(h *record.Header) { h.Flags ^= 1 },
		"position":  func(h *record.Header) { h.Ref.Off++ },
		"length":    func(h *record.Header) { h.Ref.Len-- },
		"segment":   func(h *record.Header) { h.Ref.Seg = 99 },
	} {
		h := hs[2]
		change(&h)
		if err := read(1, h); !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), ".seg at byte") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := read(2, hs[0]); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("queue: %v", err)
	}

	h := hs[2]
	h.Ref.Gen++
	if err := read(1, h); !errors.Is(err, record.ErrStaleRef) {
		t.Errorf("generation: %v", err)
	}

	list := NewListing(1, hs)
	// A frame of another partition is rejected even if the checksum of its header matches the
	// listing.
	list.Partitions[list.Appends[2].Partition].ID++
	if err := s.Bodies(t.Context(), &list, list.Appends[2:3], discard); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("another partition in the table: %v", err)
	}

	list = NewListing(1, hs)
	stop := errors.New("stop")
	if err := s.Bodies(t.Context(), &list, list.Appends, func(i int, _ record.Body) error {
		return stop
	}); err != stop {
		t.Errorf("got %v, want the callback's error", err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Bodies(ctx, &list, list.Appends, discard); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
}

// A frame with more or fewer records than its Count is rejected, although its checksums are
// correct. That holds whether the callback reads all, some or none of the records.
func TestWrongRecordCountIsDetected(t *testing.T) {
	for _, delta := range []int32{1, -1} {
		s := openStore(t, vfs.NewMem(), 0)
		gen := newFrameGenerator(1, 3)
		f := gen.frame(5)
		for f.Count != 3 {
			f = gen.frame(5)
		}
		f.Count += delta
		mustAppend(t, s, 1, []Frame{f})

		hs, _ := collectHeaders(s.View(1).Headers(0, maxMicros))
		list := NewListing(1, hs)
		for _, limit := range []int{0, 1, 10} {
			n := 0
			err := s.Bodies(t.Context(), &list, list.Appends, func(_ int, b record.Body) error {
				for _, err := range b.Records() {
					if n == limit {
						break
					}
					if err != nil {
						return err
					}
					n++
				}
				return nil
			})
			if !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), "00000001.seg at byte 32") ||
				n > int(f.Count) {
				t.Errorf("%+d, %d records read: %d, %v", delta, limit, n, err)
			}
		}
	}
}

// faultInjector fails one kind of operation on files whose path ends in name.
type faultInjector struct {
	kind    errorfs.OpKind
	name    string
	enabled bool
}

func (*faultInjector) String() string { return "faultInjector" }

func (f *faultInjector) MaybeError(op errorfs.Op) error {
	if f.enabled && op.Kind == f.kind && strings.HasSuffix(op.Path, f.name) {
		return errors.New("injected I/O error")
	}
	return nil
}

// After one failed write or fsync, the store accepts nothing more, and no Sync succeeds.
func TestWriteErrorIsPermanent(t *testing.T) {
	for _, c := range []struct {
		kind errorfs.OpKind
		name string
		sync bool
	}{
		{errorfs.OpFileWriteAt, "00000001.seg", false},
		{errorfs.OpCreate, ".idx", false},
		{errorfs.OpFileWrite, ".idx", false},
		{errorfs.OpFileSync, ".idx", true},
		{errorfs.OpFileSync, "00000001.seg", true},
		{errorfs.OpOpenDir, "0000000000000001", true},
	} {
		disk := &faultInjector{kind: c.kind, name: c.name}
		s := openStore(t, errorfs.Wrap(vfs.NewMem(), disk), 300)
		gen := newFrameGenerator(1, 2)
		mustAppend(t, s, 1, []Frame{gen.frame(5)})

		disk.enabled = true
		var err error
		for range 10 {
			if _, _, err = s.Append(1, gen.batch(40)); err == nil && c.sync {
				err = s.Sync()
			}
			if err != nil {
				break
			}
		}
		if err == nil || !strings.Contains(err.Error(), "injected I/O error") {
			t.Errorf("%v %s: %v", c.kind, c.name, err)
		}

		disk.enabled = false
		if _, _, err := s.Append(1, gen.batch(5)); err == nil {
			t.Errorf("%v %s: Append succeeded after the failure", c.kind, c.name)
		}
		if err := s.Sync(); err == nil {
			t.Errorf("%v %s: Sync succeeded after the failure", c.kind, c.name)
		}
	}
}

// When too many files are open, an append syncs and closes some of them. If such an fsync fails,
// the very next Sync must fail too, even before the append has returned. The store has to remember
// the error, because Linux reports it only once.
func TestFsyncErrorDuringEvictionFailsNextSync(t *testing.T) {
	disk := &faultInjector{kind: errorfs.OpFileSync, name: ".seg"}
	s := openStore(t, errorfs.Wrap(vfs.NewMem(), disk), 1<<20)
	gen := newFrameGenerator(1, 2)
	s.maxOpenFiles = 1
	mustAppend(t, s, 1, []Frame{gen.frame(5)})
	disk.enabled = true
	if err := s.evictAppendFiles(); err == nil {
		t.Fatal("the fsync did not fail")
	}
	disk.enabled = false
	if err := s.Sync(); err == nil {
		t.Error("Sync succeeded after a failed fsync")
	}
}

// Write-back of each MiB of a segment is started once, by the append that completes that MiB.
func TestWritebackStartsOncePerMiB(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 5*writebackBytes)
	gen := newFrameGenerator(1, 3)
	var file vfs.File
	var end int64 // write-back of the current file was started up to this offset
	s.startWriteback = func(f vfs.File, from, length int64) {
		if f != file {
			file, end = f, 0
		}
		if from != end || length <= 0 {
			t.Errorf("write-back of %d bytes at offset %d, want offset %d", length, from, end)
		}
		end = from + length
	}

	for tail := (Tail{}); tail.Seg < 4; {
		tail = mustAppend(t, s, 1, []Frame{gen.frame(700_000)})
		if full := tail.Len / writebackBytes * writebackBytes; full > 0 && end != full {
			t.Errorf("segment %d has %d bytes, write-back started for %d", tail.Seg, tail.Len, end)
		}
	}
}

const testAppendFiles = 512

// With more queues than the limit on open files, the least recently used files are synced and
// closed, and reopened for the next append.
func TestOpenFilesAreBounded(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 0)
	gen := newFrameGenerator(1, 3)
	const queues = testAppendFiles + 100
	s.maxOpenFiles = testAppendFiles

	want := make(map[record.QueueID][]Frame)
	for range 3 {
		for q := record.QueueID(1); q <= queues; q++ {
			fs := gen.batch(5)
			want[q] = append(want[q], fs...)
			mustAppend(t, s, q, fs)
		}
	}
	if n := len(s.files); n > testAppendFiles {
		t.Errorf("%d append files are open", n)
	}

	for q, fs := range want {
		requireFrames(t, s, q, fs)
	}
	if n := len(s.handles.open); n > s.handles.limit {
		t.Errorf("%d files are open for reading", n)
	}

	mustSync(t, s)
	for f := range s.files {
		if f.dirty {
			t.Error("dirty after Sync:", f.path)
		}
	}
}

// Neither sealing a segment nor creating a queue causes an fsync. Such an fsync would delay all
// pushes, because pushes are applied one at a time.
func TestAppendDoesNotFsync(t *testing.T) {
	const queues = 2 * testAppendFiles
	var syncs []string
	hook := &writeHook{}
	s := openStore(t, errorfs.Wrap(vfs.NewMem(), hook), 1000)
	gen := newFrameGenerator(1, 3)
	s.maxOpenFiles = 4 * queues
	hook.before = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo {
			syncs = append(syncs, op.Path)
		}
	}

	for q := range record.QueueID(queues) {
		mustAppend(t, s, 1, []Frame{gen.frame(100)})
		mustAppend(t, s, 2+q, []Frame{gen.frame(5)})
	}
	if len(syncs) > 0 || len(s.View(1).sealed) < 10 {
		t.Errorf("%d files were synced, the first %s; %d segments are sealed",
			len(syncs), syncs[:min(1, len(syncs))], len(s.View(1).sealed))
	}

	mustSync(t, s)
	if n := len(syncs); n < queues+2*len(s.View(1).sealed) {
		t.Errorf("Sync covered only %d files and directories", n)
	}
}

// When the limit on open files is reached, an append waits for the fsync of only a few files. The
// append does not wait for a concurrent Sync.
func TestEvictionDelaysAppendOnlyBriefly(t *testing.T) {
	var syncs atomic.Int64
	started, resume := make(chan struct{}), make(chan struct{})
	hook := &writeHook{}
	s := openStore(t, errorfs.Wrap(vfs.NewMem(), hook), 0)
	gen := newFrameGenerator(1, 3)
	s.maxOpenFiles = testAppendFiles
	hook.before = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync {
			syncs.Add(1)
		}
	}

	queue := record.QueueID(0)
	for range 2 * testAppendFiles {
		queue++
		before := syncs.Load()
		mustAppend(t, s, queue, []Frame{gen.frame(5)})
		if n := syncs.Load() - before; n > evictBatch {
			t.Fatalf("a push waited for the sync of %d files", n)
		}
	}

	var once sync.Once
	hook.before = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync {
			once.Do(func() { close(started); <-resume })
		}
	}
	synced := make(chan error)
	go func() { synced <- s.Sync() }()
	<-started

	pushed := make(chan error)
	go func() {
		var err error
		for range testAppendFiles / 2 {
			queue++
			_, _, appendErr := s.Append(queue, []Frame{gen.frame(5)})
			err = errors.Join(err, appendErr)
		}
		pushed <- err
	}()

	select {
	case err := <-pushed:
		if err != nil {
			t.Error(err)
		}
		close(resume)
	case <-time.After(time.Minute):
		t.Error("Append is blocked by a concurrent Sync")
		close(resume)
		if err := <-pushed; err != nil {
			t.Error(err)
		}
	}
	if err := <-synced; err != nil {
		t.Error(err)
	}
}

// Sync closes the files of sealed segments once they are durable.
func TestSyncClosesSealed(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 1)
	gen := newFrameGenerator(1, 3)
	for range 20 {
		mustAppend(t, s, 1, gen.batch(5))
	}
	mustSync(t, s)
	if len(s.files) != 0 {
		t.Errorf("%d append files are left", len(s.files))
	}
}

func TestReconcileRemovesUnattachedQueues(t *testing.T) {
	fsys := vfs.NewMem()
	s := openStore(t, fsys, 0)
	gen := newFrameGenerator(1, 3)
	mustAppend(t, s, 1, gen.batch(5))
	kept := []Frame{gen.frame(5)}
	tail := mustAppend(t, s, 2, kept)
	if err := fsys.MkdirAll("data/segments/not ours", 0o755); err != nil {
		t.Fatal(err)
	}

	s = openStore(t, fsys, 0)
	if ids, err := s.Queues(); err != nil || !slices.Equal(ids, []record.QueueID{1, 2}) {
		t.Fatal(ids, err)
	}
	if err := s.recoverQueue(2, tail); err != nil {
		t.Fatal(err)
	}

	names, err := fsys.List("data/segments")
	slices.Sort(names)
	if err != nil || !slices.Equal(names, []string{"0000000000000002", "not ours"}) {
		t.Error(names, err)
	}

	mustAppend(t, s, 1, gen.batch(5)) // the queue is recreated
	requireFrames(t, s, 2, kept)
	if _, _, err := openStore(t, fsys, 0).Append(2, gen.batch(5)); err == nil {
		t.Error("appended to a file that was not attached")
	}
}

func TestClosedStoreRejectsWrites(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 0)
	gen := newFrameGenerator(1, 3)
	mustAppend(t, s, 1, gen.batch(5))
	if err := errors.Join(s.Close(), s.Close()); err != nil {
		t.Error(err)
	}

	if _, _, err := s.Append(1, gen.batch(5)); err == nil {
		t.Error("Append succeeded after Close")
	}
	if err := s.Sync(); err == nil {
		t.Error("Sync succeeded after Close")
	}

	if _, err := Open(Options{FS: vfs.NewMem()}); err == nil {
		t.Error("Open succeeded without a directory")
	}
	if _, err := vfs.NewMem().Stat("x"); !errors.Is(err, fs.ErrNotExist) {
		t.Error("vfs does not report a missing file as ErrNotExist:", err)
	}
}
