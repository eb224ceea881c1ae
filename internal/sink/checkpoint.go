package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/internal/base/retry"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// checkpointAttempts is how often a checkpoint is tried before it is skipped.
const checkpointAttempts = 3

// maxHistoryPartitions is the most partitions with which a queue with a history gets a checkpoint after
// every window. A checkpoint lists all partitions, however few of them the window has.
const maxHistoryPartitions = 1024

// checkpointer writes checkpoints. A checkpoint is an object next to the manifests, and holds the
// next offset of each partition after a window. The sink never reads checkpoints. The broker uses
// them to find an offset in a queue's history (sinkHistoryDays). They also help users to migrate to
// another mirroring tool, or to read the log from the point where the lake ends.
//
// A checkpoint takes two steps after its window's commit. prepare reads the positions before the
// next window gets its intent. Afterwards, retention could move a partition's start past records
// that the next window still mirrors, and the checkpoint would hide them. finish then uploads the
// checkpoint while the next window goes on.
type checkpointer struct {
	out    *queueOutput
	queue  record.QueueID
	memory *reservation
	stalls *stallWatch

	window    *commit.CommittedWindow // nil unless its checkpoint is prepared
	positions []sinkapi.Position
}

// checkpointDue reports whether window k gets a checkpoint.
// The answer can change, so it is kept with the window's memory.
func (o *queueOutput) checkpointDue(k uint64) bool {
	if k%uint64(max(1, o.cfg.CheckpointEvery)) == 0 {
		return true
	}
	return o.partitions.Load() <= maxHistoryPartitions && o.catalog.Options(o.name).HistoryDays > 0
}

// prepare reads the positions after a window, if a checkpoint is due. finish must follow.
func (c *checkpointer) prepare(ctx context.Context, w commit.CommittedWindow) {
	if c.memory.window(w.Pointer.K).checkpoint == 0 {
		return
	}

	isRead := c.attempt(ctx, w.Pointer.K, func() (err error) {
		c.positions, err = c.out.log.Positions(ctx, c.queue, w.Pointer.End)
		return err
	})
	if isRead {
		c.window = &w
		c.memory.keepForCheckpoint(w.Pointer.K)
	}
}

// finish uploads the checkpoint that is prepared, if there is one.
func (c *checkpointer) finish(ctx context.Context) {
	if c.window == nil {
		return
	}

	k := c.window.Pointer.K
	if c.attempt(ctx, k, func() error { return c.write(ctx) }) {
		c.out.status.CheckpointWritten(k, len(c.positions))
	}
	c.window = nil
	c.positions = nil
	c.memory.Release(checkpointKey)
}

// attempt repeats a step of the checkpoint of window k, and reports whether it has succeeded. If
// not, the checkpoint is skipped and the window stays committed.
func (c *checkpointer) attempt(ctx context.Context, k uint64, step func() error) bool {
	err := step()
	if err == nil {
		return true
	}

	defer c.stalls.watch(nil)() // the pauses hold memory too
	backoff := retry.Backoff{First: time.Second, Max: time.Minute}
	for n := 0; n < checkpointAttempts-1 && err != nil && ctx.Err() == nil; n++ {
		c.out.bucket.RequestProbe()
		if c.out.backoff.Wait(ctx, backoff.Delay(n)) != nil {
			break
		}
		err = step()
	}

	isReported := ctx.Err() != nil && !errors.Is(context.Cause(ctx), errStalled) // by the runner
	if err != nil && !isReported {
		c.out.status.CheckpointFailed(k, err)
	}
	return err == nil
}

// write uploads the checkpoint.
func (c *checkpointer) write(ctx context.Context) error {
	w := c.window
	key := upload.CheckpointKey(w.Intent.Prefix, c.out.cfg.Tenant, c.out.name, w.Pointer.K)
	object := upload.NewSidecar(c.out.uploadOptions(c.out.leased.ForMetadata()), key, encode.CheckpointType)
	defer object.Abort()
	writer := writerFunc(func(p []byte) (int, error) { return len(p), object.Write(ctx, p) })
	if err := c.out.shared.formats.Checkpoint(writer, w.Pointer.K, w.Pointer.End, c.positions); err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return object.Finish(ctx)
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
