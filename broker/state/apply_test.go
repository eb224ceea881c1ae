package state_test

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// TestStateIsIndependentOfFlushesAndRestarts checks that the same log produces the same stored
// state, however often a node flushes or restarts.
func TestStateIsIndependentOfFlushesAndRestarts(t *testing.T) {
	entries := workload(11, 200)
	dump, stored := referenceDumps(t, entries, (*state.State).Dump)
	n := openNode(t, crashdisk.New(), 1)
	rng := rand.New(rand.NewPCG(3, 3))

	for i, e := range entries {
		if _, err := n.Apply(uint64(i+1), e); err != nil {
			t.Fatal(err)
		}
		switch rng.IntN(20) {
		case 0:
			if err := n.Flush(); err != nil {
				t.Fatal(err)
			}
		case 1:
			n.close()
			n = openNode(t, n.fs, uint32(i+2))
		}
	}
	defer n.close()

	if got := n.dump(); got != dump {
		t.Errorf("readers see\n%s\nwant\n%s", got, dump)
	}
	if got, err := n.Dump(); got != stored || err != nil {
		t.Errorf("%v, entries\n%s\nwant\n%s", err, got, stored)
	}
}

// TestTimestampsStrictlyIncrease checks that timestamps strictly increase and are never below the
// proposed time, whatever times are proposed. The TTL clock advances by at most a second per
// command, and never faster than the log clock.
func TestTimestampsStrictlyIncrease(t *testing.T) {
	n := newNode(t)
	rng := rand.New(rand.NewPCG(1, 1))
	next := uint32(0)
	var now, ttlNow record.Micros

	for i := range 500 {
		proposed := record.Micros(rng.Int64N(int64(i+1) * 1_000_000))
		switch rng.IntN(20) {
		case 0:
			proposed = math.MinInt64
		case 1:
			proposed = now + record.Micros(rng.Int64N(1<<40))
		}

		r := n.apply(proposed, pushCmd(&next, 0, item{"q", "p", 0, []string{"=x"}}))[0].(*state.PushResult)
		if r.TS <= now || r.TS < proposed || (proposed <= now && r.TS != now+1) {
			t.Fatalf("timestamp %d after %d, proposed %d", r.TS, now, proposed)
		}

		n.read(func(r *state.Reader) {
			want := min(r.SafeTime()-now, 1_000_000)
			if i == 0 {
				want = 0
			}
			if step := r.TTLClock() - ttlNow; step != want {
				t.Fatalf("TTL clock moved by %d while the log clock moved by %d, want %d", step, r.SafeTime()-now, want)
			}
			ttlNow = r.TTLClock()
		})

		now = r.TS
		if n.Now() != now {
			t.Fatalf("safe time %d, timestamp %d", n.Now(), now)
		}
	}
}

func TestClockOverflowFails(t *testing.T) {
	n := newNode(t)
	n.apply(math.MaxInt64, tickCmd())
	if _, err := n.Apply(2, entry(1, tickCmd())); err == nil {
		t.Error("Apply succeeded despite clock overflow")
	}
}

// TestCommandsSeeEarlierOnesInSameEntry checks that each command of a raft entry has its own
// timestamp and sees the effects of the earlier commands.
func TestCommandsSeeEarlierOnesInSameEntry(t *testing.T) {
	n, next := newNode(t), uint32(0)
	expect := uint64(1)
	guarded := put("k", "2", 0)
	guarded.Expect = &expect
	out := n.apply(100,
		pushCmd(&next, 0, item{"q", "p", 0, []string{"a=1", "b=2"}}),
		pushCmd(&next, 0, item{"q", "p", 0, []string{"b=3", "c=4"}}),
		kvCmd(put("k", "1", 0)), kvCmd(guarded))

	first, second := out[0].(*state.PushResult), out[1].(*state.PushResult)
	if first.TS != 100 || second.TS != 101 || second.Appends[0].Base != 2 || len(second.Appends[0].Duplicates) != 1 {
		t.Errorf("%+v %+v", first, second)
	}
	if r := out[3].(*kv.Outcome).Results[0]; !r.Applied || r.Version != 2 {
		t.Errorf("%+v", r)
	}
	n.read(func(r *state.Reader) {
		if doc, ok, err := r.Document(tenantOne, "n", "k"); !ok || string(doc.Value) != "2" || err != nil {
			t.Errorf("%+v %v %v", doc, ok, err)
		}
	})
}

// TestAppliedIndexIsSkipped checks that a raft entry whose index is already applied does nothing
// and returns no results.
func TestAppliedIndexIsSkipped(t *testing.T) {
	n, next := newNode(t), uint32(0)
	if _, err := n.Apply(7, entry(5, pushCmd(&next, 0, item{"q", "p", 0, []string{"=1"}}))); err != nil {
		t.Fatal(err)
	}
	before := n.dump()
	for _, index := range []uint64{0, 1, 7} {
		if results, err := n.Apply(index, []byte("not even an entry")); results != nil || err != nil {
			t.Errorf("index %d: %v, %v", index, results, err)
		}
	}
	if got := n.dump(); got != before {
		t.Errorf("%s\nwant\n%s", got, before)
	}
}

// TestErrorsAreFinal checks that a raft entry that cannot be applied gives an error that names the
// entry's index. After that error, nothing is applied, read or flushed.
func TestErrorsAreFinal(t *testing.T) {
	next := uint32(0)
	short := command.Push{Queues: []command.PushQueue{{Name: "q"}},
		Appends: []command.PushAppend{{Partition: "p", Count: 1, Block: []byte("not a record")}}}
	two := pushCmd(&next, 0, item{"q", "p", 0, []string{"=1", "=2"}})
	p, err := command.DecodePush(two.Body)
	if err != nil {
		t.Fatal(err)
	}
	p.Appends[0].Count = 1

	for name, bad := range map[string][]byte{
		"not an entry":    []byte("x"),
		"version":         {2},
		"tick with body":  entry(1, command.Command{Kind: command.KindTick, Body: []byte{1}}),
		"bootstrap body":  entry(1, command.Command{Kind: command.KindBootstrap}),
		"push body":       entry(1, command.Command{Kind: command.KindPush}),
		"push block":      entry(1, command.Command{Kind: command.KindPush, Body: short.Append(nil)}),
		"push count":      entry(1, command.Command{Kind: command.KindPush, Body: p.Append(nil)}),
		"kv body":         entry(1, command.Command{Kind: command.KindKV}),
		"configure body":  entry(1, command.Command{Kind: command.KindConfigure}),
		"second is wrong": entry(1, tickCmd(), command.Command{Kind: command.KindKV}),
	} {
		n := openNode(t, crashdisk.New(), 1)
		n.apply(1, bootstrapCmd([16]byte{1}))
		n.apply(2, bootstrapCmd([16]byte{1}))

		_, err := n.Apply(41, bad)
		if err == nil || !strings.HasPrefix(err.Error(), "state: apply raft entry 41: ") ||
			strings.Count(err.Error(), "41") != 1 {
			t.Errorf("%s: %v", name, err)
		}

		if _, again := n.Apply(42, entry(9, tickCmd())); !errors.Is(again, err) {
			t.Errorf("%s: the next entry: %v", name, again)
		}
		if n.Read(func(*state.Reader) error { return nil }) == nil || n.Flush() == nil {
			t.Errorf("%s: Read or Flush succeeded after a fatal error", name)
		}
		if n.Applied() != 2 || n.Now() != 2 {
			t.Errorf("%s: applied %d, now %d", name, n.Applied(), n.Now())
		}
		n.close()
	}
}

func TestFirstClusterIDWins(t *testing.T) {
	n := newNode(t)
	if _, ok := n.ClusterID(); ok {
		t.Error("cluster ID is set before bootstrap")
	}
	n.apply(1, bootstrapCmd([16]byte{1, 2}))
	n.apply(2, bootstrapCmd([16]byte{3})) // proposed by another leader, which did not know of the first bootstrap
	if id, ok := n.ClusterID(); !ok || id != [16]byte{1, 2} {
		t.Errorf("%x %v", id, ok)
	}
}

func TestChangedFiresOnNextApply(t *testing.T) {
	n := newNode(t)
	first := n.Changed()
	if n.Changed() != first {
		t.Error("two waiters have two channels")
	}
	select {
	case <-first:
		t.Error("closed before anything was applied")
	default:
	}
	n.apply(1, tickCmd())
	<-first
	select {
	case <-n.Changed():
		t.Error("closed by an entry from before")
	default:
	}
}

// TestSweepIsBoundedAndNeverEarly checks that expired documents (KV entries) are removed from disk,
// at most 512 per expire command, and never early.
func TestSweepIsBoundedAndNeverEarly(t *testing.T) {
	n := newNode(t)
	at := record.Micros(1_000_000)
	for i := range 4 {
		var batch []kv.Op
		for j := range 200 {
			batch = append(batch, put(fmt.Sprintf("k%d-%d", i, j), "1", 1_000_000))
		}
		n.apply(at, kvCmd(batch...))
	}
	n.apply(at, kvCmd(put("stays", "1", 60_000_000)))

	documents := func() int {
		stored, err := n.Dump()
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count("\n"+stored, "\nK ")
	}

	if got := documents(); got != 801 {
		t.Fatalf("%d documents", got)
	}
	n.apply(at+999_980, tickCmd())
	n.expireDocuments()
	if got := documents(); got != 801 {
		t.Errorf("%d documents before expiry, want 801", got)
	}

	for _, want := range []int{801 - 512, 1, 1} {
		n.apply(at+2_000_000, tickCmd())
		n.expireDocuments()
		if got := documents(); got != want {
			t.Errorf("%d documents, want %d", got, want)
		}
	}
}

// TestSweepAtExactExpiry checks that a document can be removed as soon as the TTL clock reaches the
// document's expiry, and not a microsecond earlier.
func TestSweepAtExactExpiry(t *testing.T) {
	for at, want := range map[record.Micros]bool{1_000_009: false, 1_000_010: true} {
		n := newNode(t)
		n.apply(1_000_000, kvCmd(put("k", "1", 10)))
		n.apply(at, tickCmd())
		n.expireDocuments()
		stored, err := n.Dump()
		if gone := !strings.Contains(stored, "K "); gone != want || err != nil {
			t.Errorf("at %d: gone %v, %v", at, gone, err)
		}
	}
}

// expireDocuments prepares and applies one expire command.
func (n *node) expireDocuments() {
	n.t.Helper()
	expire, _ := n.prepareExpire(new(state.ExpiryCursor))
	n.apply(0, expire)
}

// TestFailedSyncStopsState checks that a failed sync of the segments fails the flush, reports a
// fatal error, and stops the state.
func TestFailedSyncStopsState(t *testing.T) {
	mem := crashdisk.New()
	broken := false
	inject := errorfs.InjectorFunc(func(op errorfs.Op) error {
		sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData
		if broken && sync && strings.Contains(op.Path, "segments") {
			return errorfs.ErrInjected
		}
		return nil
	})

	fs := errorfs.Wrap(mem, inject)
	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	var fatal []error
	s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(err error) {
		fatal = append(fatal, err)
	}})
	if err != nil {
		t.Fatal(err)
	}

	next := uint32(0)
	if _, err := s.Apply(1, entry(1, pushCmd(&next, 0, item{"q", "p", 0, []string{"=1"}}))); err != nil {
		t.Fatal(err)
	}

	broken = true
	if err := s.Flush(); !errors.Is(err, errorfs.ErrInjected) {
		t.Errorf("flush: %v", err)
	}
	if len(fatal) != 1 || !strings.HasPrefix(fatal[0].Error(), "state: sync segments: ") {
		t.Errorf("Fatal was called with %v, want one sync error", fatal)
	}
	if _, err := s.Apply(2, entry(2, tickCmd())); err == nil {
		t.Error("Apply succeeded after a failed sync")
	}

	_ = s.Close() // the error is ignored, because the disk is broken
	_ = segments.Close()
}

// TestUnflushedResetsOnFlush checks that Unflushed counts the bytes of raft entries since the last
// flush.
func TestUnflushedResetsOnFlush(t *testing.T) {
	n := newNode(t)
	e := entry(1, tickCmd(), tickCmd())
	for i := range uint64(3) {
		if _, err := n.Apply(i+1, e); err != nil {
			t.Fatal(err)
		}
	}
	if got := n.Unflushed(); got != int64(3*len(e)) {
		t.Errorf("%d bytes, want %d", got, 3*len(e))
	}
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	if got := n.Unflushed(); got != 0 {
		t.Errorf("%d bytes after a flush", got)
	}
}

// TestDuplicatesOpenNoBucket checks that a push of only duplicates does not start a new bucket
// (hour) in the deduplication index. An empty bucket would exist only in memory, and a restart
// would lose it. So the test compares a node that restarts with a node that does not, after a
// change of the dedup window.
func TestDuplicatesOpenNoBucket(t *testing.T) {
	const hour = record.Micros(3_600_000_000)
	run := func(restart bool) string {
		n, next := openNode(t, crashdisk.New(), 1), uint32(0)
		window := func(seconds int64) command.Command {
			return configureCmd(command.Configure{Queue: "q",
				Options: []command.Option{
					{Number: command.OptDedupWindowSeconds, Type: command.TypeInt, Int: seconds},
				}})
		}

		n.apply(1, window(100*3600))
		n.apply(hour, pushCmd(&next, 1, item{"q", "p", 0, []string{"a=1"}}))
		n.apply(5*hour, pushCmd(&next, 1, item{"q", "p", 0, []string{"a=2"}}))
		if restart {
			n.close()
			n = openNode(t, n.fs, 2)
		}
		n.apply(5*hour+1, window(0))
		n.apply(5*hour+2, pushCmd(&next, 2, item{"q", "p", 0, []string{"b=3"}}))
		defer n.close()

		stored, err := n.Dump()
		if err != nil {
			t.Fatal(err)
		}
		return stored
	}

	if a, b := run(false), run(true); a != b {
		t.Errorf("entries\n%s\nafter a restart\n%s", a, b)
	}
}
