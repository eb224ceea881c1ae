package broker

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// damage flips a bit in the first occurrence of some bytes in the segments, and lets the node find that.
func (f *sinkFixture) damage(text []byte) {
	f.t.Helper()
	paths, err := filepath.Glob(filepath.Join(f.dir, "segments", "*", "*"))
	must(f.t, err)

	for _, path := range paths {
		data, err := os.ReadFile(path)
		must(f.t, err)
		if at := bytes.Index(data, text); at >= 0 {
			file, err := os.OpenFile(path, os.O_WRONLY, 0)
			must(f.t, err)
			_, err = file.WriteAt([]byte{data[at] ^ 1}, int64(at))
			must(f.t, errors.Join(err, file.Close()))

			for _, path := range f.b.repairer.AllFiles() { // as the scrub would
				f.b.repairer.CheckFile(f.t.Context(), path)
			}
			return
		}
	}

	f.t.Fatalf("no segment has %q", text)
}

func (f *sinkFixture) giveUp(dryRun bool, want string) {
	f.t.Helper()
	req := protocol.GiveUpRequest{Queue: "q", DryRun: dryRun, Force: true}
	resp, err := f.b.GiveUp(f.t.Context(), record.DefaultTenant, req)
	if got := fmt.Sprint(resp.Ranges); err != nil || got != want {
		f.t.Fatalf("gave up %s (%v), want %s", got, err, want)
	}
}

func (f *sinkFixture) expectTally(sink string, want int64) {
	f.t.Helper()
	tallies, err := f.b.state.SinkLossTallies(record.DefaultTenant, sink)
	var got int64
	for _, tally := range tallies {
		got += tally.Records
	}
	if err != nil || got != want {
		f.t.Errorf("sink %s has lost %d records (%v), want %d", sink, got, err, want)
	}
}

// openWindow writes the intent of a sink's first window, with everything that was pushed so far.
func (f *sinkFixture) openWindow(sink string) {
	f.t.Helper()
	f.put("s3:"+sink+":q:start", `{"start":"earliest","wait":%d}`, testWait.Microseconds())
	f.put("s3:"+sink+":q:intent", `{"k":1,"tStart":0,"tEnd":%d}`, f.b.state.Now()+1)
}

// expectWindow reads the first window of a sink, and checks its records and its losses.
func (f *sinkFixture) expectWindow(sink string, records int64, lost string) {
	f.t.Helper()
	log := f.b.Log(record.DefaultTenant)
	list, err := log.Listing(f.t.Context(), 1, sink, 1)
	must(f.t, err)
	must(f.t, log.Bodies(f.t.Context(), &list, list.Appends, func(int, record.Body) error { return nil }))
	if got := fmt.Sprint(list.Lost); list.Records != records || got != lost {
		f.t.Errorf("the window has %d records and %s lost, want %d and %s", list.Records, got, records, lost)
	}
}

// newDamagedFixture has the sink s, and four appends of two records. The offsets 2 to 5 are damaged.
func newDamagedFixture(t *testing.T) *sinkFixture {
	f := newSinkFixture(t)
	f.register("s", "earliest")
	for range 4 {
		f.push(2)
	}
	f.damage(testMessage(3, 10).Payload)
	f.damage(testMessage(4, 10).Payload)
	return f
}

func TestGivenUpRecordsAreLostForEverySinkThatLacksThem(t *testing.T) {
	t.Parallel()
	f := newDamagedFixture(t)
	f.commit("done", 1)
	f.giveUp(true, "[{p 2 5}]")
	_, err := f.b.GiveUp(t.Context(), record.DefaultTenant,
		protocol.GiveUpRequest{Queue: "q", Records: 2, Force: true})
	if _, refused := errors.AsType[sinkstate.Refusal](err); !refused {
		t.Errorf("a request for other records than the damaged ones: %v", err)
	}
	f.expectTally("s", 0)

	f.giveUp(false, "[{p 2 5}]")
	f.giveUp(false, "[]")
	f.restart()
	f.expectTally("s", 4)
	f.expectTally("done", 0)
	for _, sink := range []string{"s", "later"} {
		f.openWindow(sink)
		f.expectWindow(sink, 4, "[{p 2 5}]")
	}
	if again := mustPush(t, f.b, "q", "p", 0, 8); again.Appends[0].Base != -1 {
		t.Errorf("the restart has forgotten transaction IDs: %+v", again.Appends[0])
	}
	_, err = Restore(t.Context(), t.TempDir(), bytes.NewReader(readBackup(t, f.b)))
	must(t, err)
}

func TestNodeRestartsAfterGivingUpAnAppendWithADamagedHeader(t *testing.T) {
	t.Parallel()
	f := newSinkFixture(t)
	f.push(2)
	f.push(2)
	f.damage([]byte("QFR1"))
	f.giveUp(false, "[{p 0 1}]")
	f.restart()
	f.push(1)
	f.openWindow("s")
	f.expectWindow("s", 3, "[{p 0 1}]")
	_, err := Restore(t.Context(), t.TempDir(), bytes.NewReader(readBackup(t, f.b)))
	must(t, err)
}

func TestGiveUpInAnOpenWindowWaitsForLateRequests(t *testing.T) {
	t.Parallel()
	for _, deleted := range []bool{false, true} {
		f := newDamagedFixture(t)
		f.openWindow("s")
		if deleted {
			f.delete()
		}

		f.giveUp(false, "[{p 2 5}]")
		f.expectTally("s", 4)
		for range sinkapi.RequestDeadline / time.Second {
			_, err := f.b.Log(record.DefaultTenant).Listing(t.Context(), 1, "s", 1)
			if !errors.Is(err, sinkapi.ErrNoIntent) {
				t.Fatalf("the window was listed while requests may be in flight: %v", err)
			}
			f.clock.elapsed.Add(int64(time.Second))
			f.propose(command.KindTick, nil)
		}

		f.clock.elapsed.Add(int64(time.Second))
		f.propose(command.KindTick, nil)
		f.expectWindow("s", 4, "[{p 2 5}]")
	}
}

func TestGivenUpRecordsAreNotLostAgainWhenTheyAreRemoved(t *testing.T) {
	t.Parallel()
	t.Run("by retention", func(t *testing.T) {
		f := newDamagedFixture(t)
		f.giveUp(false, "[{p 2 5}]")
		f.retainAfter(testWait + 3*time.Second)
		f.expectTally("s", 8)
		f.openWindow("s")
		f.expectWindow("s", 0, "[{p 0 7}]")
	})
	t.Run("by a delete", func(t *testing.T) {
		f := newDamagedFixture(t)
		f.giveUp(false, "[{p 2 5}]")
		f.delete()
		f.expectTally("s", 8)
		f.expect("s", 0, "[{p 0 7}]")
	})
}

func TestGivenUpAppendsOfAQueueAreLimited(t *testing.T) {
	t.Parallel()
	f := newSinkFixture(t)
	f.push(1)
	giveUp := func(from, end int64) any {
		c := command.GiveUp{Queue: 1}
		for i := from; i < end; i++ {
			c.Appends = append(c.Appends, retention.Append{Partition: 1, TS: f.b.state.Now(), Base: i, End: i + 1})
		}
		return f.propose(command.KindGiveUp, c.Append(nil))
	}
	if got := giveUp(0, retention.MaxGivenUp); got != (state.GiveUpResult{Records: retention.MaxGivenUp}) {
		t.Fatal(got)
	}
	if _, refused := giveUp(1, retention.MaxGivenUp+1).(sinkstate.Refusal); !refused {
		t.Error("one more append was given up")
	}
}
