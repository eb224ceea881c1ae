package broker

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"queen/broker/command"
	"queen/internal/record"
)

// queueNames returns the queues that a sink sees in the list of all queues.
func (a *retentionAudit) queueNames(sink string) []string {
	var names []string
	for _, q := range (&tenantQueues{state: a.run.State, tenant: a.tenant(), sink: sink}).List() {
		names = append(names, q.Name)
	}
	return names
}

// A queue deleted during an open window stays visible to the sink of that window, also in List,
// where a sink of `*` finds it after a restart. No other sink may see it, or it would have the
// records both in an object and in `lost`.
func TestDeletedQueueIsVisibleOnlyToSinkWithOpenWindow(t *testing.T) {
	a := newRetentionAudit(t, 1)
	defer func() { a.run.close() }()
	owner, other := a.sinks[0], a.sinks[1] // of the same queue
	a.push(owner.queue)
	for _, l := range []*modelSink{owner, other} {
		a.putSinkEntry(l, "start", `{"start":"earliest","wait":0}`)
	}
	a.now += 1_000_000
	a.apply(command.KindTick, nil)
	info, _ := a.find(owner.sink, owner.queue)
	a.openWindow(owner, a.run.Now())
	a.listWindow(owner)
	a.apply(command.KindDelete, command.Delete{Tenant: a.tenant(), Queue: owner.queue}.Append(nil))
	a.crash()
	a.putSinkEntry(other, "intent", fmt.Sprintf(`{"k":1,"tStart":0,"tEnd":%d}`, owner.end))
	if _, err := a.log().Listing(t.Context(), info.ID, other.sink, 1); !errors.Is(err, errNoQueue) {
		t.Errorf("another sink listing the deleted queue: got %v, want errNoQueue", err)
	}
	if got := a.queueNames(owner.sink); !slices.Equal(got, []string{owner.queue}) {
		t.Errorf("queues of the sink with the open window: %q", got)
	}
	if got := a.queueNames(other.sink); len(got) > 0 {
		t.Errorf("queues of another sink: %q, want none", got)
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
