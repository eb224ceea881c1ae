package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"queen/test/harness"
)

// TestFsyncBeforeResponse checks with strace that the raft log is synced before each push is
// acknowledged. Pushes sent one after another need at least one sync each. Syncs of other files do
// not count.
func TestFsyncBeforeResponse(t *testing.T) {
	t.Parallel()
	trace := filepath.Join(t.TempDir(), "trace")
	b := harness.StartBroker(t, t.TempDir(), nil, "strace", "-f", "-qq", "-y", "-e", "trace=fsync,fdatasync",
		"-o", trace)

	before, start := countSyncs(t, trace), time.Now()
	const pushes = 200
	for i := range pushes {
		if err := b.Push(harness.Item{Queue: "q", Partition: "p", TxID: fmt.Sprint(i), Payload: "1"}); err != nil {
			t.Fatal(err)
		}
	}

	// An idle broker writes a tick to the raft log every half second, which also takes a sync.
	ticks := int(time.Since(start)/(500*time.Millisecond)) + 1
	n := countSyncs(t, trace) - before
	t.Logf("%d pushes acknowledged, %d fsyncs of the raft log, at most %d of them for ticks", pushes, n, ticks)
	if n < pushes {
		t.Errorf("%d fsyncs for %d acknowledged pushes", n, pushes)
	}
}

// syncCall matches the start of a sync of a raft log file; strace -y shows the path of the
// descriptor.
var syncCall = regexp.MustCompile(`(?m)\b(fsync|fdatasync)\(\d+<[^>]*/raft/[^>]*\.wal>`)

func countSyncs(t *testing.T, trace string) int {
	t.Helper()
	text, err := os.ReadFile(trace)
	if err != nil {
		t.Fatal(err)
	}
	return len(syncCall.FindAll(text, -1))
}

// TestSlowFsyncDelaysResponse delays every fsync by a second: no push may be acknowledged earlier.
func TestSlowFsyncDelaysResponse(t *testing.T) {
	t.Parallel()
	const delay = time.Second
	b := harness.StartBroker(t, t.TempDir(), nil)
	if err := b.Push(harness.Item{Queue: "q", Partition: "p", TxID: "before", Payload: "1"}); err != nil {
		t.Fatal(err)
	}

	harness.Attach(t, b.Process, "strace", "-f", "-qq", "-e", "trace=fsync,fdatasync", "-o", os.DevNull,
		"-e", fmt.Sprintf("inject=fsync,fdatasync:delay_enter=%d", delay.Microseconds()), "-p", fmt.Sprint(b.Pid()))
	for i := range 3 {
		start := time.Now()
		if err := b.Push(harness.Item{Queue: "q", Partition: "p", TxID: fmt.Sprint(i), Payload: "1"}); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took < delay {
			t.Errorf("push %d was acknowledged after %s while each fsync takes %s", i, took, delay)
		} else {
			t.Logf("push %d was acknowledged after %s; each fsync takes %s", i, took, delay)
		}
	}
}
