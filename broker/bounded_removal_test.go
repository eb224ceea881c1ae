package broker

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// mustWait reports whether the listing of a sink's open window would wait for later commands. It
// fails the test if a window that was already listed has to wait.
func (a *retentionAudit) mustWait(l *modelSink) bool {
	err := a.run.Read(func(r *state.Reader) error {
		_, err := readLostRanges(r, record.DefaultTenant, l.sink, l.queue, l.end)
		return err
	})
	pending := errors.Is(err, state.ErrLossesPending)
	if pending && l.firstListing != nil {
		a.t.Errorf("window %d of %s, %s was listed, and now has to wait", l.k+1, l.sink, l.queue)
	}
	return pending
}

// This test repeats the audit of TestEachRecordIsCommittedOrReportedLostOnce with a small limit on
// deletes. A delete records the lost records of only one partition or one append, and later retain
// commands finish the work.
func TestContinuedDeletesReportEachRecordOnce(t *testing.T) {
	t.Parallel()
	postponed := 0
	for seed := range uint64(rounds.Of(60, 4)) {
		a := newRetentionAudit(t, seed)
		a.deleteLimit = 1
		for i := range 250 {
			a.step()
			if i%40 == 39 {
				a.delete(a.randomQueue())
			}
		}

		for a.retain() {
		}
		a.finish()
		postponed += a.postponed
		a.run.close()
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}

	if postponed == 0 {
		t.Error("setup: no listing had to wait for a delete")
	}
}

// pushToPartitions returns a push of one record to each of n partitions.
func pushToPartitions(tenant record.TenantID, queue string, n int) []byte {
	p := command.Push{Tenant: tenant, Queues: []command.PushQueue{{Name: queue}}}
	for i := range n {
		block := segment.AppendMessage(nil, testMessage(uint64(i+1), 1))
		p.Appends = append(p.Appends, command.PushAppend{Partition: fmt.Sprint(i), Count: 1, Block: block})
	}
	return p.Append(nil)
}

// One delete command cannot record the lost records of 5,000 partitions. The listing of a window
// must wait until retain commands have recorded the rest. The lost ranges also fill more than one
// page of the listing.
func TestListingWaitsForAContinuedDelete(t *testing.T) {
	const partitions = 5000
	synctest.Test(t, func(t *testing.T) {
		a := newRetentionAudit(t, 1)
		defer a.run.close()
		l := a.sinks[0]
		a.putStart(l, `{"start":"earliest","wait":0}`)
		a.apply(command.KindPush, pushToPartitions(record.DefaultTenant, l.queue, partitions))

		a.deleteLimit = command.DefaultMaxAppends
		a.delete(l.queue)
		a.push(l.queue)
		a.putSinkEntry(l, "intent", fmt.Sprintf(`{"k":1,"tStart":0,"tEnd":%d}`, a.run.Now()))

		id := mustFind(a, l)
		listed := make(chan record.Listing, 1)
		go func() {
			list, err := a.log().Listing(t.Context(), id, l.sink, 1)
			if err != nil {
				t.Error(err)
			}
			listed <- list
		}()

		retain := command.Retain{MaxAppends: command.DefaultMaxAppends, Queues: []record.QueueID{1}}
		for range 4 {
			synctest.Wait()
			if len(listed) > 0 {
				t.Fatal("the window was listed before the delete was complete")
			}
			a.apply(command.KindRetain, retain.Append(nil))
		}
		if list := <-listed; len(list.Lost) != partitions {
			t.Errorf("%d lost ranges, want %d", len(list.Lost), partitions)
		}
	})
}

func TestQueuesTakeTurnsAtRetention(t *testing.T) {
	// commandsLeft says how often each queue will use up the limit of a command.
	commandsLeft := map[record.QueueID]int{1: 3, 2: 0, 3: 2, 4: 0}
	var line retentionLine
	line.add(1, 2, 3, 4)

	var turns []record.QueueID
	for len(line.queues) > 0 {
		front := line.front()
		if !slices.IsSorted(front) {
			t.Fatalf("queues of a command: %v", front)
		}

		var result state.RetainResult
		for _, id := range front {
			turns = append(turns, id)
			if commandsLeft[id] > 0 {
				commandsLeft[id]--
				result = state.RetainResult{{StoppedAt: id}}
				break
			}
		}
		line.advance(front, result)
	}

	if want := []record.QueueID{1, 2, 3, 4, 1, 3, 1, 3, 1}; !slices.Equal(turns, want) {
		t.Errorf("turns %v, want %v", turns, want)
	}
}

func TestLeaderContinuesADelete(t *testing.T) {
	t.Parallel()
	const partitions = 2500
	f := newSinkFixture(t)
	tenant := record.DefaultTenant
	f.register("s", "earliest")
	f.propose(command.KindPush, pushToPartitions(tenant, "q", partitions))
	body := command.Delete{Tenant: tenant, Queue: "q"}.Append(nil)
	result := f.propose(command.KindDelete, body).(*state.DeleteResult)
	if result.Rest == nil {
		t.Fatal("one command has recorded all losses")
	}
	if got := fmt.Sprint((<-result.Rest)[0].Lost); got != "[{s 2500}]" {
		t.Errorf("lost %s", got)
	}
}
