package segment

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/internal/testutil/rounds"
)

// A frame is one append as a segment file stores it: a header and the records. The tail is the
// position at which a queue's log ends.

// writeHook runs a callback before every operation that modifies the disk. Each such operation is a
// possible crash point.
type writeHook struct{ before func(op errorfs.Op) }

func (*writeHook) String() string { return "writeHook" }

func (m *writeHook) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && m.before != nil {
		m.before(op)
	}
	return nil
}

func newDisk(t *testing.T) *vfs.MemFS {
	t.Helper()
	disk := vfs.NewCrashableMem()
	if err := disk.MkdirAll("data", 0o755); err != nil {
		t.Fatal(err)
	}
	syncRoot(t, disk)
	return disk
}

func syncRoot(t *testing.T, disk *vfs.MemFS) {
	t.Helper()
	d, err := disk.OpenDir("/")
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Sync(); err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// checkpoint is the state machine's position at a crash: the number of frames and the tail after
// them.
type checkpoint struct {
	frames int
	tail   Tail
}

// crashImage is a disk after a crash. synced lists the checkpoints whose frames were durable at the
// crash, and recovery to each of them must work. In a real broker, pebble holds the latest of these
// checkpoints, or an earlier one if pebble's flush did not finish.
type crashImage struct {
	disk   *vfs.MemFS
	synced []checkpoint
	at     string
}

// crashClones returns three post-crash copies of disk, which keep 0%, 50% and 90% of the unsynced
// data.
func crashClones(disk *vfs.MemFS, rng *rand.Rand) []*vfs.MemFS {
	return []*vfs.MemFS{
		disk.CrashClone(vfs.CrashCloneCfg{}),
		disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng}),
		disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 90, RNG: rng}),
	}
}

// collectCrashImages appends and syncs on a crashable disk, and returns crash images taken before
// every write operation.
func collectCrashImages(t *testing.T, seed uint64, seal int64, payload int) ([]Frame, []crashImage) {
	disk := newDisk(t)
	rng := rand.New(rand.NewPCG(seed, 7))
	var crashes []crashImage
	synced := []checkpoint{{}}
	hook := &writeHook{}
	s := openStore(t, errorfs.Wrap(disk, hook), seal)
	hook.before = func(op errorfs.Op) {
		for _, c := range crashClones(disk, rng) {
			crashes = append(crashes, crashImage{
				disk: c, synced: slices.Clone(synced), at: fmt.Sprintf("%v %s", op.Kind, op.Path),
			})
		}
	}

	gen := newFrameGenerator(seed, 3)
	var all []Frame
	var pending []checkpoint
	for i := range 14 {
		fs := gen.batch(payload)
		all = append(all, fs...)
		pending = append(pending, checkpoint{frames: len(all), tail: mustAppend(t, s, 1, fs)})
		if i%3 == 2 {
			mustSync(t, s)
			synced = append(synced, pending...)
			pending = nil
		}
	}

	hook.before(errorfs.Op{Path: "the end"})
	hook.before = nil
	return all, crashes
}

// After a crash at any moment, recovery to any synced tail must find all frames up to that tail,
// whatever else the disk kept. New appends must then work normally.
func TestSyncedFramesSurviveAnyCrash(t *testing.T) {
	for _, c := range []struct {
		seed    uint64
		seal    int64
		payload int
	}{
		{seed: 1, seal: 700, payload: 60},
		{seed: 2, seal: 1, payload: 30},
		{seed: 3, seal: 30_000, payload: 6000},
	} {
		all, crashes := collectCrashImages(t, c.seed, c.seal, c.payload)
		if len(crashes) < 100 {
			t.Fatalf("only %d crashes", len(crashes))
		}

		for n, cr := range crashes {
			if n%rounds.Of(1, 5) != 0 {
				continue
			}
			for i, st := range cr.synced {
				disk := cr.disk.CrashClone(vfs.CrashCloneCfg{}) // recovery modifies the disk, so use a copy
				if err := recoverAt(t, disk, c.seal, st, all); err != nil {
					t.Fatalf("seed %d, crash before %s, synced state %d of %d (%v): %v",
						c.seed, cr.at, i, len(cr.synced), st.tail, err)
				}
			}
		}
		t.Logf("seed %d: %d crashes", c.seed, len(crashes))
	}
}

func recoverAt(t *testing.T, disk vfs.FS, seal int64, st checkpoint, all []Frame) error {
	s, err := Open(Options{FS: disk, Dir: "data/segments", SealBytes: seal})
	if err != nil {
		return err
	}
	if err := s.recoverQueue(1, st.tail); err != nil {
		return err
	}
	if err := verifyView(s.View(1), 1, all[:st.frames]); err != nil {
		return err
	}

	if rest := all[st.frames:]; len(rest) > 0 {
		if _, _, err := s.Append(1, rest); err != nil {
			return err
		}
	}
	if err := verifyView(s.View(1), 1, all); err != nil {
		return err
	}

	if err := s.Sync(); err != nil {
		return err
	}
	return s.Close()
}

// After a second crash during recovery, the next recovery to the same tail finds the same frames.
// New frames can then replace the truncated ones.
func TestRecoverySurvivesSecondCrash(t *testing.T) {
	rounds.Slow(t)
	const seal = 700
	all, crashes := collectCrashImages(t, 5, seal, 60)
	rng := rand.New(rand.NewPCG(5, 8))

	attaches := 0
	for i := 0; i < len(crashes); i += 5 {
		cr := crashes[i]
		st := cr.synced[rng.IntN(len(cr.synced))]

		var again []*vfs.MemFS
		hook := &writeHook{before: func(errorfs.Op) { again = append(again, crashClones(cr.disk, rng)...) }}
		s := openStore(t, errorfs.Wrap(cr.disk, hook), seal)
		if err := s.recoverQueue(1, st.tail); err != nil {
			t.Fatalf("crash before %s: %v", cr.at, err)
		}
		hook.before = nil
		again = append(again, crashClones(cr.disk, rng)...)

		for _, disk := range again {
			attaches++
			if err := recoverAt(t, disk.CrashClone(vfs.CrashCloneCfg{}), seal, st, all); err != nil {
				t.Fatalf("crash before %s, then in Attach to %v: %v", cr.at, st.tail, err)
			}
			if err := verifyDivergentAppends(t, disk, seal, st, all); err != nil {
				t.Fatalf("crash before %s, then in Attach to %v, then other frames: %v", cr.at, st.tail, err)
			}
		}
	}
	t.Logf("%d attaches after a second crash", attaches)
}

// verifyDivergentAppends recovers to st, appends different frames than before, syncs, crashes again
// and verifies the result.
func verifyDivergentAppends(t *testing.T, disk *vfs.MemFS, seal int64, st checkpoint, all []Frame) error {
	s, err := Open(Options{FS: disk, Dir: "data/segments", SealBytes: seal})
	if err != nil {
		return err
	}
	if err := s.recoverQueue(1, st.tail); err != nil {
		return err
	}

	want := slices.Clone(all[:st.frames])
	gen := newFrameGenerator(99, 2)
	gen.now = all[len(all)-1].TS + 1
	for p, f := range lastFrameByPartition(want) {
		gen.next[p] = f.Base + int64(f.Count)
	}

	tail := st.tail
	for range 5 {
		fs := gen.batch(80)
		want = append(want, fs...)
		if _, tail, err = s.Append(1, fs); err != nil {
			return err
		}
	}

	if err := s.Sync(); err != nil {
		return err
	}
	if err := s.Close(); err != nil {
		return err
	}

	after := disk.CrashClone(vfs.CrashCloneCfg{})
	if s, err = Open(Options{FS: after, Dir: "data/segments", SealBytes: seal}); err != nil {
		return err
	}
	if err := s.recoverQueue(1, tail); err != nil {
		return err
	}
	return verifyView(s.View(1), 1, want)
}
