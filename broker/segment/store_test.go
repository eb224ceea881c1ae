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

	"queen/internal/record"
)

func TestRoundTripSealReopen(t *testing.T) {
	for seal, calls := range map[int64]int{1 << 30: 3000, 30_000: 1000, 1: 60} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			fsys := vfs.NewMem()
			s, m := open(t, fsys, seal), newMaker(1, 50)
			var want []Frame
			var tail Tail
			for range calls {
				fs := m.call(60)
				want = append(want, fs...)
				tail = mustAppend(t, s, 3, fs)
			}
			mustRead(t, s, 3, want)
			if got := s.View(3).Tail(); got != tail {
				t.Errorf("tail %v, Append said %v", got, tail)
			}
			mustSync(t, s)
			again := open(t, fsys, seal)
			if err := again.attach(3, tail); err != nil {
				t.Fatal(err)
			}
			mustRead(t, again, 3, want)
			fs := m.call(60)
			mustAppend(t, again, 3, fs)
			mustRead(t, again, 3, append(want, fs...))
		})
	}
}

// Headers, After and Find give the same results as a plain search through all appended frames.
func TestSearch(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 60_000), newMaker(2, 9)
	var want []Frame
	var tails []Tail
	for range 2500 {
		fs := m.call(10)
		want = append(want, fs...)
		tails = append(tails, mustAppend(t, s, 1, fs))
	}
	v := s.View(1)
	if len(v.sealed) < 3 || len(v.entries) == 0 {
		t.Fatalf("%d sealed, %d open entries: not the case that is meant", len(v.sealed), len(v.entries)/entryLen)
	}
	all, err := headersOf(v.After(Tail{}))
	if err != nil {
		t.Fatal(err)
	}
	for range 400 {
		from := 990 + record.Micros(m.rng.IntN(int(m.now)-980))
		before := from + record.Micros(m.rng.IntN(300)) - 2
		got, err := headersOf(v.Headers(from, before))
		var exp []record.Header
		for _, h := range all {
			if h.TS >= from && h.TS < before {
				exp = append(exp, h)
			}
		}
		if err != nil || !slices.Equal(got, exp) {
			t.Fatalf("Headers(%d, %d): %d, want %d, %v", from, before, len(got), len(exp), err)
		}
		tail := tails[m.rng.IntN(len(tails))]
		got, err = headersOf(v.After(tail))
		exp = nil
		for _, h := range all {
			if h.Ref.Seg > tail.Seg || h.Ref.Seg == tail.Seg && int64(h.Ref.Off) >= tail.Len {
				exp = append(exp, h)
			}
		}
		if err != nil || !slices.Equal(got, exp) {
			t.Fatalf("After(%v): %d, want %d, %v", tail, len(got), len(exp), err)
		}
	}
	if err := findAll(v, want); err != nil {
		t.Error(err)
	}
	for p, next := range m.next {
		if _, ok, err := v.Find(p, next); ok || err != nil {
			t.Errorf("Find(%d, %d) behind the last offset: %v %v", p, next, ok, err)
		}
		if _, ok, err := v.Find(p+1, 0); ok || err != nil {
			t.Errorf("Find(%d, 0) of no partition: %v %v", p+1, ok, err)
		}
	}
	for h, err := range v.Headers(0, maxMicros) { // a consumer that stops early
		if err != nil || h != all[0] {
			t.Error(h, err)
		}
		break
	}
}

// First gives the same results as a plain search, over sealed and open segments, sorted blocks and
// recent entries.
func TestFirst(t *testing.T) {
	for seal, calls := range map[int64]int{60_000: 2500, 1 << 30: 5000, 1: 80} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			s, m := open(t, vfs.NewMem(), seal), newMaker(5, 40)
			for range calls {
				mustAppend(t, s, 1, m.call(0))
			}
			v := s.View(1)
			all, err := headersOf(v.After(Tail{}))
			if err != nil {
				t.Fatal(err)
			}
			for range 3000 {
				p := record.PartitionID(m.rng.IntN(42)*257 + m.rng.IntN(2))
				from := 990 + record.Micros(m.rng.IntN(int(m.now)-970))
				low := int64(0)
				if m.rng.IntN(2) == 0 {
					low = m.rng.Int64N(m.next[p] + 2)
				}
				i := slices.IndexFunc(all, func(h record.Header) bool {
					return h.Partition == p && h.TS >= from && h.Base+int64(h.Count) > low
				})
				h, ok, err := v.First(p, from, low)
				if err != nil || ok != (i >= 0) || ok && h != all[i] {
					t.Fatalf("First(%d, %d, %d): %+v %v %v, want append %d", p, from, low, h, ok, err, i)
				}
			}
		})
	}
}

// TestFirsts checks that a search for several partitions gives the same as one for each of them,
// whether they appear soon or late.
func TestFirsts(t *testing.T) {
	for seal, calls := range map[int64]int{60_000: 2500, 600_000: 7000, 1 << 30: 5000} {
		t.Run(fmt.Sprint(seal), func(t *testing.T) {
			s, m := open(t, vfs.NewMem(), seal), newMaker(5, 40)
			for range calls {
				mustAppend(t, s, 1, m.call(0))
			}
			v := s.View(1)
			for range 200 {
				from := 990 + record.Micros(m.rng.IntN(int(m.now)-970))
				var got, want []First
				for _, i := range m.rng.Perm(40)[:m.rng.IntN(41)] {
					p := record.PartitionID(i*257 + 1)
					h, ok, err := v.First(p, from, 0)
					if err != nil {
						t.Fatal(err)
					}
					if ok {
						got, want = append(got, First{Partition: p}), append(want, First{p, h.TS, h.Base})
					}
				}
				if err := v.Firsts(got, from); err != nil || !slices.Equal(got, want) {
					t.Fatalf("from %d: %+v %v, want %+v", from, got, err, want)
				}
			}
			if err := v.Firsts([]First{{Partition: 2}}, 0); !errors.Is(err, record.ErrCorrupt) {
				t.Errorf("a partition that is not there: %v", err)
			}
		})
	}
}

// Find searches the recent entries and the sorted blocks of the open segment.
func TestFindInOpenSegment(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 1<<30), newMaker(2, 300)
	var want []Frame
	for range 5000 {
		fs := m.call(0)
		want = append(want, fs...)
		mustAppend(t, s, 1, fs)
	}
	if v := s.View(1); len(v.sorted) != len(want)/sortedBlock {
		t.Fatalf("%d sorted blocks for %d frames", len(v.sorted), len(want))
	}
	mustRead(t, s, 1, want)
}

func TestRefusals(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 0), newMaker(1, 3)
	good := m.frame(5)
	mustAppend(t, s, 1, []Frame{good})
	for name, change := range map[string]func(f *Frame){
		"no records":      func(f *Frame) { f.Count = 0 },
		"stamp falls":     func(f *Frame) { f.TS-- },
		"negative base":   func(f *Frame) { f.Base = -1 },
		"base overflow":   func(f *Frame) { f.Base = math.MaxInt64 },
		"negative weight": func(f *Frame) { f.Weight = -1 },
		"unknown flag":    func(f *Frame) { f.Flags = 4 },
		"no body":         func(f *Frame) { f.Body = nil },
	} {
		bad := good
		change(&bad)
		if _, _, err := s.Append(1, []Frame{good, bad}); err == nil {
			t.Errorf("%s: taken", name)
		}
	}
	if _, tail, err := s.Append(1, nil); err != nil || tail != s.View(1).Tail() {
		t.Error("no frames:", tail, err)
	}
	mustRead(t, s, 1, []Frame{good})
}

func TestBodiesRefusals(t *testing.T) {
	fsys := vfs.NewMem()
	s, m := open(t, fsys, 500), newMaker(1, 3)
	for range 10 {
		mustAppend(t, s, 1, m.call(30))
	}
	if err := fsys.MkdirAll("data/segments/0000000000000002", 0o755); err != nil {
		t.Fatal(err)
	}
	putFile(t, fsys, "data/segments/0000000000000002/00000001.seg", readFile(t, fsys, dir1+"00000001.seg"))
	hs, err := headersOf(s.View(1).Headers(0, maxMicros))
	if err != nil {
		t.Fatal(err)
	}
	read := func(q record.QueueID, h record.Header) error {
		list := Pick(q, []record.Header{h})
		return s.Bodies(t.Context(), &list, list.Appends, func(int, record.Body) error { return nil })
	}
	for name, change := range map[string]func(h *record.Header){
		"partition": func(h *record.Header) { h.Partition++ },
		"stamp":     func(h *record.Header) { h.TS++ },
		"base":      func(h *record.Header) { h.Base++ },
		"count":     func(h *record.Header) { h.Count++ },
		"weight":    func(h *record.Header) { h.Weight++ },
		"flags":     func(h *record.Header) { h.Flags ^= 1 },
		"place":     func(h *record.Header) { h.Ref.Off++ },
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
	list := Pick(1, hs)
	// a sum that matches by chance does not make another partition's frame this one's
	list.Partitions[list.Appends[2].Partition].ID++
	if err := s.Bodies(t.Context(), &list, list.Appends[2:3],
		func(int, record.Body) error { return nil }); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("another partition in the table: %v", err)
	}
	list = Pick(1, hs)
	stop := errors.New("stop")
	if err := s.Bodies(t.Context(), &list, list.Appends, func(i int, _ record.Body) error {
		return stop
	}); err != stop {
		t.Errorf("the receiver's error: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Bodies(ctx, &list, list.Appends, func(int, record.Body) error { return nil }); !errors.Is(err,
		context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
}

// A body whose number of records is not Count is refused although its checksums are correct,
// whether all, some or none of its records are read.
func TestBodyCount(t *testing.T) {
	for _, more := range []int32{1, -1} {
		s, m := open(t, vfs.NewMem(), 0), newMaker(1, 3)
		f := m.frame(5)
		for f.Count != 3 {
			f = m.frame(5)
		}
		f.Count += more
		mustAppend(t, s, 1, []Frame{f})
		hs, _ := headersOf(s.View(1).Headers(0, maxMicros))
		list := Pick(1, hs)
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
				t.Errorf("%+d, %d records read: %d, %v", more, limit, n, err)
			}
		}
	}
}

// failing is a disk on which one kind of operation fails for one file name.
type failing struct {
	kind errorfs.OpKind
	name string
	on   bool
}

func (*failing) String() string { return "failing" }

func (f *failing) MaybeError(op errorfs.Op) error {
	if f.on && op.Kind == f.kind && strings.HasSuffix(op.Path, f.name) {
		return errors.New("disk says no")
	}
	return nil
}

// After one failed write or fsync, the store accepts nothing more, and no Sync succeeds.
func TestFailureIsForEver(t *testing.T) {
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
		disk := &failing{kind: c.kind, name: c.name}
		s, m := open(t, errorfs.Wrap(vfs.NewMem(), disk), 300), newMaker(1, 2)
		mustAppend(t, s, 1, []Frame{m.frame(5)})
		disk.on = true
		var err error
		for range 10 {
			if _, _, err = s.Append(1, m.call(40)); err == nil && c.sync {
				err = s.Sync()
			}
			if err != nil {
				break
			}
		}
		if err == nil || !strings.Contains(err.Error(), "disk says no") {
			t.Errorf("%v %s: %v", c.kind, c.name, err)
		}
		disk.on = false
		if _, _, err := s.Append(1, m.call(5)); err == nil {
			t.Errorf("%v %s: append goes on", c.kind, c.name)
		}
		if err := s.Sync(); err == nil {
			t.Errorf("%v %s: sync goes on", c.kind, c.name)
		}
	}
}

// An fsync that fails while room is made for another file fails the very next Sync, before the
// append has returned: Linux reports the error only once.
func TestFailureWhileMakingRoom(t *testing.T) {
	disk := &failing{kind: errorfs.OpFileSync, name: ".seg"}
	s, m := open(t, errorfs.Wrap(vfs.NewMem(), disk), 1<<20), newMaker(1, 2)
	s.appendFiles = 1
	mustAppend(t, s, 1, []Frame{m.frame(5)})
	disk.on = true
	if err := s.makeRoom(); err == nil {
		t.Fatal("the fsync did not fail")
	}
	disk.on = false
	if err := s.Sync(); err == nil {
		t.Error("Sync calls frames durable whose fsync has failed")
	}
}

// TestBeginWriting checks that each MiB of a segment is handed to the disk once, by the append that
// fills it.
func TestBeginWriting(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 5*writeOutBytes), newMaker(1, 3)
	var file vfs.File
	var end int64 // end of the part of it that was handed over
	s.tryBeginWriting = func(f vfs.File, from, length int64) {
		if f != file {
			file, end = f, 0
		}
		if from != end || length <= 0 {
			t.Errorf("%d bytes from byte %d on, after byte %d", length, from, end)
		}
		end = from + length
	}
	for tail := (Tail{}); tail.Seg < 4; {
		tail = mustAppend(t, s, 1, []Frame{m.frame(700_000)})
		if full := tail.Len / writeOutBytes * writeOutBytes; full > 0 && end != full {
			t.Errorf("segment %d has %d bytes, %d are handed over", tail.Seg, tail.Len, end)
		}
	}
}

// More queues than append files may be open: the oldest files are synced and closed, and opened
// again for the next append.
func TestManyQueues(t *testing.T) {
	fsys := vfs.NewMem()
	s, m := open(t, fsys, 0), newMaker(1, 3)
	const queues = leastAppendFiles + 100
	s.appendFiles = leastAppendFiles
	want := make(map[record.QueueID][]Frame)
	for range 3 {
		for q := record.QueueID(1); q <= queues; q++ {
			fs := m.call(5)
			want[q] = append(want[q], fs...)
			mustAppend(t, s, q, fs)
		}
	}
	if n := len(s.files); n > leastAppendFiles {
		t.Errorf("%d append files are open", n)
	}
	for q, fs := range want {
		mustRead(t, s, q, fs)
	}
	if n := len(s.handles.open); n > maxHandles {
		t.Errorf("%d files are open for reading", n)
	}
	mustSync(t, s)
	for f := range s.files {
		if f.dirty {
			t.Error("dirty after Sync:", f.path)
		}
	}
}

// TestAppendsWaitForNoSync checks that neither the end of a segment nor another queue causes a
// sync, because every push waits for the one that is being applied.
func TestAppendsWaitForNoSync(t *testing.T) {
	const queues = 2 * leastAppendFiles
	var syncs []string
	watch := &moments{}
	s, m := open(t, errorfs.Wrap(vfs.NewMem(), watch), 1000), newMaker(1, 3)
	if s.appendFiles < queues {
		t.Skipf("this process may open too few files: %d", s.appendFiles)
	}
	watch.do = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo {
			syncs = append(syncs, op.Path)
		}
	}
	for q := range record.QueueID(queues) {
		mustAppend(t, s, 1, []Frame{m.frame(100)})
		mustAppend(t, s, 2+q, []Frame{m.frame(5)})
	}
	if len(syncs) > 0 || len(s.View(1).sealed) < 10 {
		t.Errorf("%d files were synced, the first %s; %d segments are sealed",
			len(syncs), syncs[:min(1, len(syncs))], len(s.View(1).sealed))
	}
	mustSync(t, s)
	if n := len(syncs); n < queues+2*len(s.View(1).sealed) {
		t.Errorf("a sync took %d files and folders", n)
	}
}

// TestOneQueueTooMany checks appends to more queues than files may be open. A push then waits for
// the sync of a few files, not of all, and not for a concurrent Sync.
func TestOneQueueTooMany(t *testing.T) {
	var syncs atomic.Int64
	began, goOn := make(chan struct{}), make(chan struct{})
	watch := &moments{}
	s, m := open(t, errorfs.Wrap(vfs.NewMem(), watch), 0), newMaker(1, 3)
	s.appendFiles = leastAppendFiles
	watch.do = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync {
			syncs.Add(1)
		}
	}
	queue := record.QueueID(0)
	for range 2 * leastAppendFiles {
		queue++
		before := syncs.Load()
		mustAppend(t, s, queue, []Frame{m.frame(5)})
		if n := syncs.Load() - before; n > closeAtOnce {
			t.Fatalf("a push waited for the sync of %d files", n)
		}
	}
	var once sync.Once
	watch.do = func(op errorfs.Op) {
		if op.Kind == errorfs.OpFileSync {
			once.Do(func() { close(began); <-goOn })
		}
	}
	synced := make(chan error)
	go func() { synced <- s.Sync() }()
	<-began
	pushed := make(chan error)
	go func() {
		var err error
		for range leastAppendFiles / 2 {
			queue++
			_, _, one := s.Append(queue, []Frame{m.frame(5)})
			err = errors.Join(err, one)
		}
		pushed <- err
	}()
	select {
	case err := <-pushed:
		if err != nil {
			t.Error(err)
		}
		close(goOn)
	case <-time.After(time.Minute):
		t.Error("a push waits for a Sync")
		close(goOn)
		<-pushed
	}
	if err := <-synced; err != nil {
		t.Error(err)
	}
}

// Sealed segments leave the list of append files once they are durable.
func TestSyncClosesSealed(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 1), newMaker(1, 3)
	for range 20 {
		mustAppend(t, s, 1, m.call(5))
	}
	mustSync(t, s)
	if len(s.files) != 0 {
		t.Errorf("%d append files are left", len(s.files))
	}
}

func TestForget(t *testing.T) {
	fsys := vfs.NewMem()
	s, m := open(t, fsys, 0), newMaker(1, 3)
	mustAppend(t, s, 1, m.call(5))
	kept := []Frame{m.frame(5)}
	tail := mustAppend(t, s, 2, kept)
	if err := fsys.MkdirAll("data/segments/not ours", 0o755); err != nil {
		t.Fatal(err)
	}
	s = open(t, fsys, 0)
	if ids, err := s.Queues(); err != nil || !slices.Equal(ids, []record.QueueID{1, 2}) {
		t.Fatal(ids, err)
	}
	if err := s.attach(2, tail); err != nil {
		t.Fatal(err)
	}
	names, err := fsys.List("data/segments")
	slices.Sort(names)
	if err != nil || !slices.Equal(names, []string{"0000000000000002", "not ours"}) {
		t.Error(names, err)
	}
	mustAppend(t, s, 1, m.call(5)) // the queue is recreated
	mustRead(t, s, 2, kept)
	if _, _, err := open(t, fsys, 0).Append(2, m.call(5)); err == nil {
		t.Error("appended to a file that was not attached")
	}
}

func TestClose(t *testing.T) {
	s, m := open(t, vfs.NewMem(), 0), newMaker(1, 3)
	mustAppend(t, s, 1, m.call(5))
	if err := errors.Join(s.Close(), s.Close()); err != nil {
		t.Error(err)
	}
	if _, _, err := s.Append(1, m.call(5)); err == nil {
		t.Error("append after close")
	}
	if err := s.Sync(); err == nil {
		t.Error("sync after close")
	}
	if _, err := Open(Options{FS: vfs.NewMem()}); err == nil {
		t.Error("no folder is taken")
	}
	if _, err := vfs.NewMem().Stat("x"); !errors.Is(err, fs.ErrNotExist) {
		t.Error("this vfs does not tell a missing file:", err)
	}
}
