package broker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A position is the offset that a partition had reached at a given time. The positions for one time
// stay the same while the log grows, segments are sealed and the node restarts. Partitions that
// were created after that time have no position.
func TestPositionsAreStable(t *testing.T) {
	dir := t.TempDir()
	opts := diskOptions(t, dir)
	opts.SealBytes = 4 << 10
	b := startBroker(t, opts)

	positionsAt := map[record.Micros]string{}
	read := func(at record.Micros) string {
		t.Helper()
		info, ok := b.Queues(record.DefaultTenant, "lake").Find("orders")
		if !ok {
			t.Fatal("no queue")
		}
		all, err := b.Log(record.DefaultTenant).Positions(t.Context(), info.ID, at)
		if err != nil {
			t.Fatal(err)
		}

		var out strings.Builder
		for _, p := range all {
			fmt.Fprintf(&out, "%s %d %x|", p.Name, p.Offset, p.ID)
		}
		return out.String()
	}

	next := uint64(0)
	push := func(partition string, n int) *state.PushResult {
		t.Helper()
		next += uint64(n)
		return mustPush(t, b, "orders", partition, next-uint64(n), n)
	}

	push("b", 3)
	var last record.Micros
	for i := range 40 {
		r := push([]string{"b", "a", fmt.Sprintf("p%d", i)}[i%3], 1+i%4)
		last = r.TS
		for _, at := range []record.Micros{r.TS, r.TS + 1} {
			positionsAt[at] = read(at)
		}
	}

	clusterID, _ := b.State().ClusterID()
	final := positionsAt[last+1]
	if want := fmt.Sprintf("a 32 %x|b 38 %x|p", state.UUIDBytes(clusterID, state.KindPartition, 2),
		state.UUIDBytes(clusterID, state.KindPartition, 1)); !strings.HasPrefix(final, want) {
		t.Errorf("at the end: %.200s, want %s", final, want)
	}
	if got := read(record.Beginning); got != "" {
		t.Errorf("at the beginning: %s", got)
	}

	for range 2 {
		for at, want := range positionsAt {
			if got := read(at); got != want {
				t.Errorf("at %d:\n%s\nwant\n%s", at, got, want)
			}
		}
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		b = startBroker(t, opts)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := b.Log(record.DefaultTenant).Positions(ctx, 1, 5); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
	if _, err := b.Log(record.DefaultTenant).Positions(t.Context(), 99, 5); !errors.Is(err, sinkapi.ErrUnknownQueue) {
		t.Errorf("no queue: %v", err)
	}
}
