package broker

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A full disk, a missing leader or an unknown outcome is not fatal for a retention command. The
// next round tries again.
func TestRetentionRetriesTransientErrors(t *testing.T) {
	for _, err := range []error{raftlog.ErrDiskFull, raftnode.ErrNoLeader, raftnode.ErrOutcomeUnknown} {
		if !isRetriable(fmt.Errorf("propose: %w", err)) {
			t.Errorf("%v is fatal, want a retry", err)
		}
	}
	if isRetriable(raftnode.ErrTooLarge) {
		t.Error("an oversized command would be retried forever")
	}
}

// Retention scans queues in batches. Queues whose records are held for a sink must not starve the
// later queues.
func TestRetentionReachesTheLastQueue(t *testing.T) {
	var clockOffset atomic.Int64
	opts := diskOptions(t, t.TempDir())
	opts.Now = func() time.Time { return time.Now().Add(time.Duration(clockOffset.Load())) }
	b := startBroker(t, opts)
	tenant := record.DefaultTenant

	// The registration has no Wait, so only the queues with a start entry are held.
	spec := sinkapi.SinkSpec{Name: "lake", Lake: "s3://lake/queen", All: true, Start: "earliest"}
	must(t, b.RegisterSink(t.Context(), record.DefaultTenant, spec))

	const numQueues = 150 // more than two batches
	// The entries come before the records, because the broker's own retention may run at any time.
	var starts []sinkapi.Op
	for i := range numQueues - 1 {
		starts = append(starts, sinkapi.Op{
			Kind: sinkapi.OpPut, Key: fmt.Sprintf("s3:lake:q%03d:start", i),
			Value: []byte(`{"start":"earliest","wait":3600000000}`), Forever: true,
		})
	}
	for chunk := range slices.Chunk(starts, 50) {
		if _, _, err := b.KV(record.DefaultTenant).Batch(t.Context(), chunk); err != nil {
			t.Fatal(err)
		}
	}

	for i := range numQueues {
		name := fmt.Sprintf("q%03d", i)
		c := command.Configure{
			Tenant: tenant, Queue: name, Options: []command.Option{
				{Number: command.OptMaxWaitTimeSeconds, Type: command.TypeInt, Int: 1},
			},
		}
		if _, err := b.Propose(t.Context(), command.KindConfigure, c.Append(nil)); err != nil {
			t.Fatal(err)
		}
		mustPush(t, b, name, "p", uint64(i), 1)
	}

	clockOffset.Store(int64(9 * time.Second))
	if _, err := b.Propose(t.Context(), command.KindTick, nil); err != nil {
		t.Fatal(err)
	}
	if err := b.enforceRetention(t.Context()); err != nil {
		t.Fatal(err)
	}

	err := b.State().Read(func(r *state.Reader) error {
		for i, meta := range r.Queues(tenant) {
			if p, _ := r.Partition(meta.ID, "p"); (p.Start == p.Next) != (i == numQueues-1) {
				t.Errorf("%s: unexpected offset range %d to %d", meta.Name, p.Start, p.Next)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
