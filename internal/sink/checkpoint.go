package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/internal/base/retry"
	"queen/internal/config"
	"queen/stages/record"
	"queen/upload"
)

// checkpointAttempts is how often a checkpoint is tried before it is skipped.
const checkpointAttempts = 3

// checkpointer writes checkpoints. A checkpoint is an object next to the manifests, and holds the
// next offset of each partition after a window. Queen never reads checkpoints. They help users to
// migrate to another mirroring tool, or to read the log from the point where the lake ends.
type checkpointer struct {
	out    *queueOutput
	queue  record.QueueID
	memory *reservation
}

// checkpointDue reports whether window k gets a checkpoint.
func checkpointDue(cfg *config.Sink, k uint64) bool {
	return k%uint64(max(1, cfg.CheckpointEvery)) == 0
}

// afterCommit writes the checkpoint of a window if a checkpoint is due. Each attempt reserves as
// much memory as the window did. If all attempts fail, the checkpoint is skipped and the window
// stays committed.
func (c checkpointer) afterCommit(ctx context.Context, w commit.CommittedWindow) {
	if !checkpointDue(c.out.cfg, w.Pointer.K) {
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
