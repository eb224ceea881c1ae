package sink

import (
	"context"
	"fmt"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/upload"
)

// A checkpoint is an object beside the manifests that says where each partition continues after a
// window. Queen never reads one: a queue's position is its pointer's tEnd. Checkpoints are for
// moving to another mirror, and for programs that continue in the log where the lake ends.

// A checkpoint that cannot be written is retried, with waits that double from the first one, and
// then skipped.
const (
	checkpointAttempts = 3
	checkpointWait     = time.Second
)

// checkpointDue reports whether a window has a checkpoint.
func (s *Sink) checkpointDue(k uint64) bool { return k%uint64(max(1, s.cfg.CheckpointEvery)) == 0 }

// checkpointing returns what runs after the commit of a window: it writes the checkpoint if one is
// due. It uses the memory of that window, before the next one begins, and gives it back while it
// waits. If it fails, the window stays committed.
func (q *queueRunner) checkpointing(slot *reservation) func(ctx context.Context, c commit.Committed) {
	return func(ctx context.Context, c commit.Committed) {
		if !q.s.checkpointDue(c.Pointer.K) {
			return
		}
		positions, err := q.tryCheckpoint(ctx, c)
		for n := 1; n < checkpointAttempts && err != nil && ctx.Err() == nil; n++ {
			slot.Give()
			q.s.nudge()
			if q.s.backoff.Wait(ctx, checkpointWait<<(n-1)) != nil || slot.retake(ctx) != nil {
				return // why the pass was cut off is reported elsewhere
			}
			positions, err = q.tryCheckpoint(ctx, c)
		}
		switch {
		case err == nil:
			q.s.emit(q, checkpointWritten{k: c.Pointer.K, positions: positions})
		case ctx.Err() == nil:
			q.s.emit(q, checkpointFailed{k: c.Pointer.K, err: err})
		}
	}
}

// tryCheckpoint writes the checkpoint of a window and returns how many positions are in it.
func (q *queueRunner) tryCheckpoint(ctx context.Context, c commit.Committed) (n int, err error) {
	q.mu.Lock()
	id := q.adopted.info.ID
	q.mu.Unlock()
	positions, err := q.s.o.Log.Positions(ctx, id, c.Pointer.End)
	if err != nil {
		return 0, err
	}
	key := upload.CheckpointKey(c.Intent.Prefix, q.s.cfg.Tenant, q.name, c.Pointer.K)
	out := upload.NewSidecar(q.s.uploadOptions(q.client()), key, encode.CheckpointType)
	defer out.Abort(ctx)
	write := writerFunc(func(p []byte) (int, error) { return len(p), out.Write(ctx, p) })
	if err := q.s.shared.formats.Checkpoint(write, c.Pointer.K, c.Pointer.End, positions); err != nil {
		return 0, fmt.Errorf("write %s: %w", key, err)
	}
	return len(positions), out.Finish(ctx)
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
