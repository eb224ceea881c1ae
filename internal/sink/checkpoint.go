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
type checkpointer struct {
	out    *queueOutput
	queue  record.QueueID
	memory *reservation
}

// checkpointDue reports whether window k gets a checkpoint.
// The answer can change, so it is kept with the window's memory.
func (o *queueOutput) checkpointDue(k uint64) bool {
	if k%uint64(max(1, o.cfg.CheckpointEvery)) == 0 {
		return true
	}
	return o.partitions.Load() <= maxHistoryPartitions && o.catalog.Options(o.name).HistoryDays > 0
}

// afterCommit writes the checkpoint of a window if a checkpoint is due. Each attempt reserves as
// much memory as the window did. If all attempts fail, the checkpoint is skipped and the window
// stays committed.
func (c checkpointer) afterCommit(ctx context.Context, w commit.CommittedWindow) {
	if !c.memory.window(w.Pointer.K).checkpoint {
		return
	}

	backoff := retry.Backoff{First: time.Second, Max: time.Minute}
	positions, err := c.write(ctx, w)
	for n := 0; n < checkpointAttempts-1 && err != nil && ctx.Err() == nil; n++ {
		c.memory.keep(w.Pointer.K, 0)
		c.out.bucket.RequestProbe()
		if c.out.backoff.Wait(ctx, backoff.Delay(n)) != nil {
			break
		}
		positions, err = c.write(ctx, w)
	}

	switch {
	case err == nil:
		c.out.status.CheckpointWritten(w.Pointer.K, positions)
	case ctx.Err() == nil || errors.Is(context.Cause(ctx), errStalled): // the runner reports other causes
		c.out.status.CheckpointFailed(w.Pointer.K, err)
	}
}

// write uploads the checkpoint of a window and returns the number of positions in it.
func (c checkpointer) write(ctx context.Context, w commit.CommittedWindow) (int, error) {
	if err := c.memory.reacquire(ctx, w.Pointer.K); err != nil {
		return 0, err
	}
	positions, err := c.out.log.Positions(ctx, c.queue, w.Pointer.End)
	if err != nil {
		return 0, err
	}

	key := upload.CheckpointKey(w.Intent.Prefix, c.out.cfg.Tenant, c.out.name, w.Pointer.K)
	object := upload.NewSidecar(c.out.uploadOptions(c.out.leased.ForMetadata()), key, encode.CheckpointType)
	defer object.Abort()
	writer := writerFunc(func(p []byte) (int, error) { return len(p), object.Write(ctx, p) })
	if err := c.out.shared.formats.Checkpoint(writer, w.Pointer.K, w.Pointer.End, positions); err != nil {
		return 0, fmt.Errorf("write %s: %w", key, err)
	}
	return len(positions), object.Finish(ctx)
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
