package state_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/google/go-cmp/cmp"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/statetest"
)

// crashImage is a disk after a crash.
type crashImage struct {
	fs      *crashdisk.FS
	durable uint64 // last index that a completed flush had made durable
	applied uint64 // last index that may have been applied
}

// crashRecorder clones a disk at random moments during its operations.
type crashRecorder struct {
	fs               *crashdisk.FS
	durable, applied atomic.Uint64

	mu    sync.Mutex
	rng   *rand.Rand
	every int // average number of operations between clones
	taken []crashImage
}

// MaybeError is called before every operation on the disk.
func (c *crashRecorder) MaybeError(errorfs.Op) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rng.IntN(c.every) == 0 {
		c.clone()
	}
	return nil
}

func (c *crashRecorder) String() string { return "crashes" }

// clone clones the disk with all, half or none of the unsynced data.
func (c *crashRecorder) clone() {
	taken := crashImage{durable: c.durable.Load(), applied: c.applied.Load()}
	cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 0, 50, 100}[c.rng.IntN(4)], RNG: c.rng}
	taken.fs = c.fs.CrashClone(cfg)
	c.taken = append(c.taken, taken)
}

// TestCrashLosesNothingFlushed checks that no flushed raft entry is lost, whenever the process dies
// and however many unsynced bytes the disk keeps. After each crash, the node reopens its state and
// applies the rest of the raft log, sometimes with a second crash. The result must equal the state
// of a node that never crashed.
func TestCrashLosesNothingFlushed(t *testing.T) {
	for seed := range uint64(rounds.Of(4, 1)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			runCrashTest(t, seed, workload(seed, 120), (*state.State).Dump, 20, nil)
		})
	}
}

// TestPowerLossKeepsTheManifestOfEachMarker checks the order in which pebble's files become durable. A
// disk may keep any of the names that were created since the last sync of their directory. So the
// manifest must be durable by the time its marker exists.
func TestPowerLossKeepsTheManifestOfEachMarker(t *testing.T) {
	disk := crashdisk.New()
	markers := 0
	fs := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		_, manifest, found := strings.Cut(op.Path, ".MANIFEST-")
		if found && op.Kind == errorfs.OpCreate {
			markers++
			if _, err := disk.CrashClone(vfs.CrashCloneCfg{}).Stat("state/MANIFEST-" + manifest); err != nil {
				t.Errorf("%s is created before its manifest is durable: %v", op.Path, err)
			}
		}
		return nil
	}))

	for range 2 { // the first start creates a manifest, and the second replaces it
		segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", SealBytes: sealBytes, Generation: 1})
		if err != nil {
			t.Fatal(err)
		}
		s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(err error) {
			t.Error(err)
		}})
		if err != nil {
			t.Fatal(err)
		}

		if _, err := s.Apply(s.Applied()+1, workload(1, 2)[s.Applied()]); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.Close(), segments.Close()); err != nil {
			t.Fatal(err)
		}
	}

	if markers < 2 {
		t.Errorf("pebble has created %d markers, want at least 2", markers)
	}
}

// runCrashTest applies a log and checks recovery from crashes at random points. maintain, if not
// nil, is called occasionally between raft entries.
func runCrashTest(
	t *testing.T, seed uint64, entries [][]byte, dump func(*state.State) (string, error), minCrashes int,
	maintain func(*node),
) {
	wantDump, wantStored := referenceDumps(t, entries, dump)
	rng := rand.New(rand.NewPCG(seed, 99))
	c := &crashRecorder{fs: crashdisk.New(), rng: rand.New(rand.NewPCG(seed, 5)), every: 25}
	runWithFlushes(t, c, entries, rng, maintain)
	if len(c.taken) < minCrashes {
		t.Fatalf("only %d crashes", len(c.taken))
	}

	for i, crashed := range c.taken {
		if i%rounds.Of(1, 4) != 0 {
			continue
		}
		t.Logf("crash %d of %d: durable %d, applied %d", i, len(c.taken), crashed.durable, crashed.applied)
		last := recoverNode(t, crashed, entries, rng, maintain)
		if got := last.dump(); got != wantDump {
			t.Fatalf("readers see something else:\n%s",
				cmp.Diff(strings.Split(wantDump, "\n"), strings.Split(got, "\n")))
		}
		if got, err := dump(last.State); got != wantStored || err != nil {
			t.Fatalf("%v, other entries:\n%s", err, cmp.Diff(strings.Split(wantStored, "\n"), strings.Split(got, "\n")))
		}
		last.close()
	}
}

// referenceDumps returns the dumps of a node that applies all raft entries and never stops.
func referenceDumps(
	t *testing.T, entries [][]byte, dumpStored func(*state.State) (string, error),
) (dump, stored string) {
	t.Helper()
	n := newNode(t)
	for i, e := range entries {
		if _, err := n.Apply(uint64(i+1), e); err != nil {
			t.Fatal(err)
		}
	}
	dump = n.dump()
	stored, err := dumpStored(n.State)
	if err != nil {
		t.Fatal(err)
	}
	return dump, stored
}

// runWithFlushes applies the log while c records crash images. It occasionally calls Flush. It also
// calls FlushDB, which imitates a flush that pebble starts on its own.
func runWithFlushes(t *testing.T, c *crashRecorder, entries [][]byte, rng *rand.Rand, maintain func(*node)) {
	t.Helper()
	fs := errorfs.Wrap(c.fs, c)
	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", SealBytes: sealBytes, Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(err error) {
		t.Error(err)
	}})
	if err != nil {
		t.Fatal(err)
	}
	s.SetMaxRecent(maxRecent, maxRecentBytes)

	for i, e := range entries {
		c.applied.Store(uint64(i + 1))
		if _, err := s.Apply(uint64(i+1), e); err != nil {
			t.Fatal(err)
		}

		c.mu.Lock()
		if c.rng.IntN(10) == 0 {
			c.clone()
		}
		c.mu.Unlock()

		if maintain != nil && rng.IntN(8) == 0 {
			maintain(&node{t: t, segments: segments, State: s})
		}

		flush := [24]func() error{s.Flush, s.FlushDB, s.FlushDB}[rng.IntN(24)]
		if flush == nil {
			continue
		}
		applied := s.Applied()
		if err := flush(); err != nil {
			t.Fatal(err)
		}
		c.durable.Store(applied)
	}

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := segments.Close(); err != nil {
		t.Fatal(err)
	}
}

// recoverNode opens a disk after a crash and applies the rest of the log. Half of the time the node
// crashes once more on the way.
func recoverNode(t *testing.T, crashed crashImage, entries [][]byte, rng *rand.Rand, maintain func(*node)) *node {
	t.Helper()
	fs, durable, applied := crashed.fs, crashed.durable, crashed.applied
	for gen := uint32(2); ; gen++ {
		n := openNode(t, fs, gen)
		from := n.Applied()
		if from < durable || from > applied {
			t.Fatalf("opened at index %d, want %d to %d", from, durable, applied)
		}

		upTo, again := uint64(len(entries)), gen == 2 && rng.IntN(2) == 0
		if again {
			upTo = from + rng.Uint64N(upTo-from+1)
		}
		for i := from; i < upTo; i++ {
			if _, err := n.Apply(i+1, entries[i]); err != nil {
				t.Fatal(err)
			}
			if maintain != nil && rng.IntN(8) == 0 {
				maintain(n)
			}
		}
		if !again {
			return n
		}

		if flush := [4]func() error{n.Flush, n.FlushDB}[rng.IntN(4)]; flush != nil {
			if err := flush(); err != nil {
				t.Fatal(err)
			}
			durable = n.Applied()
		}

		applied = n.Applied()
		fs = fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng})
		n.close()
	}
}

// TestCrashDuringReclaimRecovers is like TestCrashLosesNothingFlushed, but also removes records and
// deletes segment files. It compares only the replicated entries, because the file positions of
// records may differ between nodes.
func TestCrashDuringReclaimRecovers(t *testing.T) {
	for seed := range uint64(rounds.Of(6, 1)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			var pending []segment.Removal
			removed, current := 0, (*node)(nil)
			maintain := func(n *node) {
				if current == nil || current.State != n.State {
					current, pending = n, nil // the node has restarted, and startup deleted the pending files
				}
				if err := n.segments.Remove(pending); err != nil {
					t.Fatal(err)
				}
				var err error
				if pending, err = n.Reclaim(); err != nil {
					t.Fatal(err)
				}
				removed += len(pending)
			}

			runCrashTest(t, seed, removalWorkload(seed, 150), (*state.State).DumpReplicated, 10, maintain)
			if removed < 5 {
				t.Errorf("%d file removals, want at least 5", removed)
			}
		})
	}
}
