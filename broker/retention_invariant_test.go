package broker

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"queen/broker/command"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This is the audit of retention (design invariant 2). It mixes pushes, retention
// in small steps, deleted and recreated queues, crashes, file removal, and sinks that lag, redo
// windows or start late. The listing of an open window must never change. In the end, each record
// must be in exactly one object or `lost` range, even if a recreated queue has reused its offset.
func TestEachRecordIsCommittedOrReportedLostOnce(t *testing.T) {
	t.Parallel()
	seeds, lost, objects := rounds.Of(24, 4), 0, 0
	for seed := range uint64(seeds) {
		a := newRetentionAudit(t, seed)
		for range 250 {
			a.step()
		}
		a.finish()
		lost, objects = lost+a.lost, objects+a.objects
		a.run.close()
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}

	if minRecords := seeds * 50; lost < minRecords || objects < minRecords {
		t.Errorf("setup: too few records: %d in objects, %d lost", objects, lost)
	}
	t.Logf("%d records in objects, %d lost", objects, lost)
}

const minute = record.Micros(60_000_000)

// With a retention of 60 s and windows of 5 minutes, most records expire before their window
// closes. Retention still loses nothing, because it waits for the sink. The same is
// true for maxWaitTimeSeconds.
//
// maxWaitTimeSeconds waits for two windows, plus the guard, plus one minute. A sink that is further
// behind loses records, and each lost offset is reported. The other rules wait for any sink, unless
// retentionSinkHoldMaxSeconds sets a limit.
func TestRetentionWaitsForASinkThatKeepsUp(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name    string
		options []command.Option
		upload  record.Micros // time from the end of a window until its commit
		loses   bool
	}{
		{"at once", retentionOptions(60, 0, 0), 0, false},
		{"within a window", retentionOptions(60, 0, 0), 5 * minute, false},
		{"maxWaitTimeSeconds", retentionOptions(0, 60, 0), 5 * minute, false},
		{"slow", retentionOptions(60, 0, 0), 25 * minute, false},
		{"slow, within the limit", retentionOptions(60, 0, 3600), 25 * minute, false},
		{"too slow for the limit", retentionOptions(60, 0, 600), 25 * minute, true},
		{"too slow for maxWaitTimeSeconds", retentionOptions(0, 60, 3600), 25 * minute, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := newRetentionAudit(t, 1)
			l := a.sinks[0]
			for other := range a.pushed {
				other.started = other == l
			}
			a.putStart(l, fmt.Sprintf(`{"start":"earliest","wait":%d}`, 2*5*minute+5_000_000+minute))
			a.apply(command.KindConfigure,
				command.Configure{Tenant: record.DefaultTenant, Queue: l.queue, Options: tc.options}.Append(nil))
			l.position = record.Beginning

			// first is the time of the first record of the next window. closed is when the intent
			// of the open window was written.
			var first, closed record.Micros
			for range rounds.Of(1440, 960) { // two hours, or 80 minutes
				a.push(l.queue)
				for range 4 { // a longer step would count as a pause
					a.now += 1_000_000
					a.apply(command.KindTick, nil)
				}
				a.now += 1_000_000
				if first == 0 {
					first = a.now
				}

				switch {
				case l.end == 0 && a.now-first >= 5*minute:
					closed, first = a.now, 0
					a.openWindow(l, a.now-5_000_000)
					a.listWindow(l)
				case l.end != 0 && a.now-closed >= tc.upload:
					a.commit(l)
				}
				for a.retain() {
				}
			}

			if (a.lost > 0) != tc.loses || a.objects == 0 {
				t.Errorf("%d records in objects, %d lost", a.objects, a.lost)
			}

			for _, other := range a.sinks[1:] {
				other.started = false
			}
			a.finish()
			a.run.close()
		})
	}
}

// retentionOptions returns the options of a queue: retentionSeconds, maxWaitTimeSeconds, and
// retentionSinkHoldMaxSeconds. 0 means not set.
func retentionOptions(retention, maxWait, hold int64) []command.Option {
	options := []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: retention},
		{Number: command.OptMaxWaitTimeSeconds, Type: command.TypeInt, Int: maxWait},
	}
	if hold > 0 {
		options = append(options, intOption(command.OptRetentionSinkHoldMaxSeconds, hold))
	}
	return options
}

// A queue that is deleted during an open window stays visible to the sink of that window. List
// returns the queue too, so that a sink that mirrors `*` finds it after a restart. No other sink
// may see the queue, or that sink would have the records both in an object and in `lost`.
func TestDeletedQueueIsVisibleOnlyToSinkWithOpenWindow(t *testing.T) {
	a := newRetentionAudit(t, 1)
	defer func() { a.run.close() }()
	owner, other := a.sinks[0], a.sinks[1] // two sinks of the same queue
	a.push(owner.queue)
	for _, l := range []*modelSink{owner, other} {
		a.putStart(l, `{"start":"earliest","wait":0}`)
	}

	a.now += 1_000_000
	a.apply(command.KindTick, nil)
	info, _ := a.find(owner.sink, owner.queue)
	a.openWindow(owner, a.run.Now())
	a.listWindow(owner)

	a.apply(command.KindDelete, command.Delete{Tenant: record.DefaultTenant, Queue: owner.queue}.Append(nil))
	a.crash()
	a.putSinkEntry(other, "intent", fmt.Sprintf(`{"k":1,"tStart":0,"tEnd":%d}`, owner.end))
	if _, err := a.log().Listing(t.Context(), info.ID, other.sink, 1); !errors.Is(err, sinkapi.ErrUnknownQueue) {
		t.Errorf("another sink listing the deleted queue: got %v, want ErrUnknownQueue", err)
	}

	if got := a.queueNames(owner.sink); !slices.Equal(got, []string{owner.queue}) {
		t.Errorf("queues of the sink with the open window: %q", got)
	}
	// The other sink sees only a placeholder, so that it can list its losses.
	if found, ok := a.find(other.sink, owner.queue); !ok || found.ID == info.ID {
		t.Errorf("another sink finds %+v, %v, want a placeholder", found, ok)
	}

	a.push(owner.queue) // recreates the queue
	for _, sink := range []string{owner.sink, other.sink} {
		if got := a.queueNames(sink); !slices.Equal(got, []string{owner.queue}) {
			t.Errorf("queues of sink %s after recreation: %q", sink, got)
		}
	}

	a.listWindow(owner)
	a.commit(owner)
	if found, _ := a.find(owner.sink, owner.queue); found.ID == info.ID {
		t.Error("deleted queue is still visible after its window was committed")
	}
	if owner.lost > 0 || len(owner.committed) == 0 {
		t.Errorf("%d records lost, %d in objects", owner.lost, len(owner.committed))
	}

	list, err := a.log().Listing(t.Context(), mustFind(a, other), other.sink, 1)
	if err != nil || list.Records != 0 || len(list.Lost) == 0 {
		t.Errorf("other sink: %d records, lost %v, %v; want only lost records", list.Records, list.Lost, err)
	}
}

func mustFind(a *retentionAudit, l *modelSink) record.QueueID {
	info, ok := a.find(l.sink, l.queue)
	if !ok {
		a.t.Fatal("queue not found")
	}
	return info.ID
}
