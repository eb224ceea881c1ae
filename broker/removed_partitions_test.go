package broker

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"queen/broker/command"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// newRemovingFixture returns a fixture whose queue q, with the ID 1, removes empty partitions. The
// sink s has mirrored one window of q, and no longer mirrors q. start is the end of that window.
func newRemovingFixture(t *testing.T) (f *sinkFixture, start record.Micros) {
	f = newSinkFixture(t)
	f.register("s", "earliest")
	f.push(1)
	start = f.commit("s", 1)
	_, err := f.b.UnregisterSink(t.Context(), record.DefaultTenant, "s", "")
	must(t, err)
	f.propose(command.KindConfigure, command.Configure{
		Tenant: record.DefaultTenant,
		Queue:  "q",
		Options: []command.Option{
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 1},
			{Number: command.OptDedupWindowSeconds, Type: command.TypeInt, Int: 0},
			{Number: command.OptRemoveEmptyPartitions, Type: command.TypeBool, Bool: true},
		},
	}.Append(nil))
	return f, start
}

// hookContext calls hook at the first call of Err. A listing calls Err after it has taken its view
// of the log, and before it looks up the names of the partitions.
type hookContext struct {
	context.Context
	hook func()
}

func (c *hookContext) Err() error {
	if hook := c.hook; hook != nil {
		c.hook = nil
		hook()
	}
	return c.Context.Err()
}

func TestRemovalDuringAPreviewIsNotCorruption(t *testing.T) {
	for name, remove := range map[string]func(f *sinkFixture){
		"retention": func(f *sinkFixture) { f.retainAfter(time.Minute) },
		"retention that keeps the oldest record": func(f *sinkFixture) {
			f.put("s3:s:q:intent", `{"k":2,"tStart":0,"tEnd":%d}`, f.firstAppend()+1)
			f.retainAfter(time.Minute)
		},
		"delete": func(f *sinkFixture) { f.delete() },
	} {
		t.Run(name, func(t *testing.T) {
			f, start := newRemovingFixture(t)
			f.retainAfter(time.Minute)
			mustPush(t, f.b, "q", "a", 1, 1)
			mustPush(t, f.b, "q", "b", 2, 1)

			ctx := &hookContext{Context: t.Context(), hook: func() { remove(f) }}
			_, err := f.b.Log(record.DefaultTenant).Preview(ctx, 1, "s", 2, start, f.b.state.Now()+1)
			if !errors.Is(err, record.ErrStaleRef) {
				t.Errorf("got %v, want a stale reference", err)
			}
		})
	}
}

// firstAppend returns the timestamp of the oldest append that is left in q.
func (f *sinkFixture) firstAppend() record.Micros {
	f.t.Helper()
	list, err := f.b.Log(record.DefaultTenant).Preview(f.t.Context(), 1, "s", 0, 0, f.b.state.Now()+1)
	must(f.t, err)
	return list.MinTS
}

// A node that has not yet got the new settings may go on with a sink that is retired. The sink then
// compares the digest of each preview with the digest of the open window.
func TestMergingLostRangesDoesNotChangeAnOpenWindow(t *testing.T) {
	rounds.SkipUnlessLong(t, "pushes 100,000 records")
	f, start := newRemovingFixture(t)
	log := f.b.Log(record.DefaultTenant)
	lose := func(partition string, records int) {
		mustPush(t, f.b, "q", partition, f.pushed, records)
		f.pushed += uint64(records)
		f.retainAfter(time.Minute)
	}
	listed := func(list record.Listing, err error) *record.Listing {
		must(t, err)
		return &list
	}

	lose("a", 100_001)
	end := f.b.state.Now() + 1
	preview := listed(log.Preview(t.Context(), 1, "s", 2, start, end))
	if want := []record.Range{{From: 0, To: 100_000}}; !slices.Equal(preview.Lost, want) {
		t.Fatalf("the preview lists %v, want %v", preview.Lost, want)
	}

	f.put("s3:s:q:intent", `{"k":2,"tStart":%d,"tEnd":%d}`, start, end)
	lose("b", 2)
	nextEnd := f.b.state.Now() + 1
	ahead := listed(log.Preview(t.Context(), 1, "s", 3, end, nextEnd))
	lose("c", 3)
	if open := listed(log.Listing(t.Context(), 1, "s", 2)); open.Digest() != preview.Digest() {
		t.Errorf("the open window lists %v, and its preview %v", open.Lost, preview.Lost)
	}

	// Window 3 had no intent, so merging has changed its ranges. The digest must show that.
	f.put("s3:s:q:committed", `{"k":2,"tEnd":%d,"manifest":"queen/_queen/m"}`, end)
	f.put("s3:s:q:intent", `{"k":3,"tStart":%d,"tEnd":%d}`, end, nextEnd)
	if open := listed(log.Listing(t.Context(), 1, "s", 3)); open.Digest() == ahead.Digest() {
		t.Errorf("window 3 lists %v, with the digest of %v", open.Lost, ahead.Lost)
	}
	if lost := f.b.Queues(record.DefaultTenant, "s").UnreportedLosses("q"); lost.Records != 5 {
		t.Errorf("%d lost records are left, want 5", lost.Records)
	}
}
