package broker

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/datadir"
	"queen/internal/base/durable"
	"queen/internal/testutil/rounds"
)

// noLinkFS is a disk without hard links.
type noLinkFS struct{ vfs.FS }

func (noLinkFS) Link(from, to string) error {
	return &os.LinkError{Op: "link", Old: from, New: to, Err: os.ErrInvalid}
}

// pushAndRecord makes the pushes numbered from through to-1, and records each acknowledgment in c.
func pushAndRecord(ctx context.Context, b *Broker, c *crashRecorder, from, to int) error {
	for i := from; i < to; i++ {
		a := ackedPush{
			queue: fmt.Sprintf("q%d", i%crashQueues), partition: fmt.Sprintf("p%d", i%crashPartitions),
			first: uint64(i * 100), count: 1 + i%5,
		}
		r, err := push(ctx, b, a.queue, a.partition, a.first, a.count, 300)
		if err != nil {
			return err
		}
		a.ts, a.base = r.TS, r.Appends[0].Base
		c.recordAck(a)
	}
	return nil
}

// The test simulates a power loss before every disk operation while the node takes two snapshots
// and truncates the log after each. The second snapshot replaces the first. No acknowledged push
// may be lost.
func TestPowerLossDuringSnapshotLosesNothing(t *testing.T) {
	t.Parallel()
	c := newCrashRecorder(testSeed(t))
	c.captureEveryWrite(false)
	b := startBroker(t, memoryOptions(errorfs.Wrap(c.disk, c), c.wal, func(err error) { t.Error("fatal:", err) }))

	for round := range 2 {
		must(t, pushAndRecord(t.Context(), b, c, round*40, round*40+40))
		c.captureEveryWrite(true)
		must(t, b.takeSnapshot())
		c.captureEveryWrite(false)
		if b.snapshots.index() == 0 {
			t.Fatalf("round %d: no snapshot was taken, entry %d is applied", round, b.state.Applied())
		}
		if first := b.Status().FirstLog; first != b.snapshots.index() {
			t.Errorf("round %d: the log begins at entry %d, the snapshot is at %d",
				round, first, b.snapshots.index())
		}
	}

	must(t, b.Close())
	c.verifyImages(t, 100)
}

// The test removes the state, the segments or both, and simulates a power loss before every
// operation of the startup that restores them. No acknowledged push may be lost.
func TestPowerLossDuringRestoreLosesNothing(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, missing := range [][]string{
		{datadir.StateDir}, {datadir.SegmentsDir}, {datadir.StateDir, datadir.SegmentsDir},
	} {
		t.Run(fmt.Sprint(missing), func(t *testing.T) {
			t.Parallel()
			c := newCrashRecorder(testSeed(t))
			c.captureEveryWrite(false)
			b := startBroker(t, memoryOptions(errorfs.Wrap(c.disk, c), c.wal, func(err error) {
				t.Error("fatal:", err)
			}))
			must(t, pushAndRecord(t.Context(), b, c, 0, 40))
			must(t, b.takeSnapshot())
			must(t, pushAndRecord(t.Context(), b, c, 40, 60))
			must(t, b.Close())

			for _, part := range missing {
				must(t, c.disk.RemoveAll("/data/"+part))
			}
			must(t, durable.SyncDir(c.disk, "/data"))

			started := false
			// pebble opens the state once the RESTORE file is gone. While it opens, it cannot
			// survive losing only a part of its unsynced files.
			c.allOrNothing = func() bool {
				_, err := c.disk.Stat("/data/" + datadir.RestoreFile)
				started = started || err == nil
				return started && err != nil
			}

			c.captureEveryWrite(true)
			b, err := New(memoryOptions(errorfs.Wrap(c.disk, c), c.wal, func(err error) { t.Error("fatal:", err) }))
			must(t, err)
			must(t, b.Open(t.Context()))
			c.captureEveryWrite(false)
			must(t, b.Close())
			c.verifyImages(t, 60)
		})
	}
}

// A node loses its segments and the end of its raft log. The snapshot and the log together now
// cover less than the state had applied. The node must refuse to start, or acknowledged pushes
// would disappear silently.
func TestRestoreNeverDropsAppliedEntries(t *testing.T) {
	c := newCrashRecorder(testSeed(t))
	c.captureEveryWrite(false)
	b := startBroker(t, memoryOptions(c.disk, c.wal, func(err error) { t.Error("fatal:", err) }))
	must(t, pushAndRecord(t.Context(), b, c, 0, 40))
	must(t, b.takeSnapshot())
	must(t, pushAndRecord(t.Context(), b, c, 40, 50))
	older := c.wal.CrashClone(0, nil, nil)
	must(t, pushAndRecord(t.Context(), b, c, 50, 60))
	must(t, b.Close())
	must(t, c.disk.RemoveAll("/data/"+datadir.SegmentsDir))
	again, err := New(memoryOptions(c.disk, older, func(err error) { t.Error("fatal:", err) }))
	must(t, err)
	if err := again.Open(t.Context()); err == nil || !strings.Contains(err.Error(), "but the state had applied entry") {
		t.Errorf("Open: got %v, want an error about the missing entries", err)
	}
}
