package broker

import (
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const heldWeek = 604_800

// passQuickly is pass for a long time: it applies many ticks as one raft entry.
func (q *heldQueue) passQuickly(seconds int) {
	for seconds > 0 {
		entry := command.AppendEntry(nil)
		for range min(seconds, 1000) {
			q.now += heldSecond
			entry = command.AppendCommand(entry, command.Command{Kind: command.KindTick, Time: q.now})
			seconds--
		}
		q.entries = append(q.entries, entry)
		_, err := q.run.Apply(uint64(len(q.entries)), entry)
		must(q.t, err)
	}
}

// expectKeptFor checks that retention keeps the record at ts for some more seconds, give or take 1, and
// then removes it.
func (q *heldQueue) expectKeptFor(ts record.Micros, seconds int) {
	q.t.Helper()
	q.passQuickly(seconds - 1)
	if !q.retainWith(command.AllRetainFlags)(ts) {
		q.t.Fatalf("the record was removed within %d s", seconds-1)
	}
	q.pass(2)
	if q.retainWith(command.AllRetainFlags)(ts) {
		q.t.Fatalf("the record is still in the log after %d s", seconds+1)
	}
}

func (q *heldQueue) pauseSink() {
	q.setOptions(command.Option{Number: command.OptSinkEnabled, Type: command.TypeBool})
}

func (q *heldQueue) unregisterSink() {
	batch := command.KV{Tenant: record.ProxyTenant}
	none := func(sinkstate.Registrations) sinkstate.Registrations { return nil }
	must(q.t, q.run.Read(func(r *state.Reader) (err error) {
		batch.Ops, err = r.RegistrationOps(record.DefaultTenant, none)
		return err
	}))
	q.apply(command.KindKV, batch.Append(nil))
}

func TestRetentionKeepsUnmirroredRecordsUntilTheSinkCommitsThem(t *testing.T) {
	t.Parallel()
	age := intOption(command.OptRetentionSeconds, 5)
	for name, options := range map[string][]command.Option{
		"age":     {age},
		"size":    {intOption(command.OptRetentionBytes, 1)},
		"hold":    {age, explicitHold},
		"history": {age, intOption(command.OptSinkHistoryDays, 1)},
	} {
		t.Run(name, func(t *testing.T) {
			q := newMirroredQueue(t, 1, command.MaxClusterVersion)
			q.setOptions(options...)
			first, second := q.add(), q.add()
			q.add() // under a size, the newest push always stays
			q.mirror(second)

			q.passQuickly(heldWeek + 3600)
			if isLive := q.retainWith(command.AllRetainFlags); isLive(first) || !isLive(second) {
				t.Fatalf("the mirrored record is kept: %t, the other one: %t", isLive(first), isLive(second))
			}
			q.mirror(second + 1)
			if q.retainWith(command.AllRetainFlags)(second) {
				t.Fatal("the record is kept after its commit")
			}
		})
	}
}

func TestWhenRetentionRemovesARecordThatIsNotMirrored(t *testing.T) {
	t.Parallel()
	const age = 5
	limit := intOption(command.OptRetentionSinkHoldMaxSeconds, heldMax)
	history := intOption(command.OptSinkHistoryDays, 1)
	running := func(*heldQueue) {}
	paused, unregistered := (*heldQueue).pauseSink, (*heldQueue).unregisterSink

	for _, tc := range []struct {
		name    string
		version int
		options []command.Option
		sink    func(*heldQueue)
		want    int // the record's age in seconds
	}{
		{"limit", 9, []command.Option{limit}, running, heldMax + heldSinkWait},
		{"limit of a week", 9, []command.Option{intOption(limit.Number, heldWeek)}, running, heldWeek + heldSinkWait},
		{"hard limit", 9, []command.Option{intOption(command.OptMaxWaitTimeSeconds, 20)}, running, 20 + heldSinkWait},
		{"paused", 9, []command.Option{limit}, paused, age},
		{"paused, hold", 9, []command.Option{explicitHold}, paused, heldWeek},
		{"paused, hold and limit", 9, []command.Option{explicitHold, limit}, paused, heldMax},
		{"paused, history", 9, []command.Option{history}, paused, age + heldWeek},
		{"unregistered", 9, nil, unregistered, age},
		{"unregistered, hold", 9, []command.Option{explicitHold}, unregistered, heldWeek},
		{"unregistered, history", 9, []command.Option{history}, unregistered, age},
		{"version 8", 8, nil, running, age + heldSinkWait},
		{"version 8, limit", 8, []command.Option{limit}, running, age + heldSinkWait},
		{"version 8, hold", 8, []command.Option{explicitHold}, running, heldWeek + heldSinkWait},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.want >= heldWeek {
				rounds.Slow(t)
			}
			q := newMirroredQueue(t, 1, tc.version)
			q.setOptions(append(tc.options, intOption(command.OptRetentionSeconds, age))...)
			ts := q.add()
			tc.sink(q)
			q.expectKeptFor(ts, tc.want)
		})
	}
}

func TestRecordsFromBeforeTheSinksStartAreNotHeld(t *testing.T) {
	t.Parallel()
	q := newMirroredQueue(t, 1, command.MaxClusterVersion)
	q.setOptions(intOption(command.OptRetentionSeconds, 5), explicitHold)
	skipped, unmirrored := q.add(), q.add()
	q.putSinkEntry(q.sink, "start", fmt.Sprintf(`{"start":"latest","t":%d,"wait":0}`, unmirrored))

	q.expectKeptFor(skipped, 5)
	if !q.retainWith(command.AllRetainFlags)(unmirrored) {
		t.Error("the first record after the start was removed")
	}
}

func TestRetentionWaitsForTheSinkOnceTheClusterVersionHasRisen(t *testing.T) {
	t.Parallel()
	q := newMirroredQueue(t, 1, 8)
	q.setOptions(intOption(command.OptRetentionSeconds, 5))
	lost := q.add()
	q.expectKeptFor(lost, 5+heldSinkWait)

	kept := q.add()
	q.apply(command.KindUpgrade, command.AppendUpgrade(nil, command.Version9))
	q.pass(100)
	q.crash() // replays the commands of both versions
	if isLive := q.retainWith(command.AllRetainFlags); isLive(lost) || !isLive(kept) {
		t.Errorf("the record from before the upgrade is kept: %t, the later one: %t", isLive(lost), isLive(kept))
	}
}
