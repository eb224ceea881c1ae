package broker

import (
	"context"
	"errors"
	"time"

	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/retry"
	"queen/stages/record"
)

// A payload that was removed from the state may still be on disk in four places: the raft log, a
// snapshot, a file of pebble, and a segment that also has live records. On a busy node, new data soon
// replaces all four. On a quiet node nothing would, so an erasure does these steps:
//
//  1. It compacts pebble's files that have deleted values.
//  2. It replaces the snapshot.
//  3. It truncates the raft log at the previous erasure, and begins a new log file. So a follower
//     that is down just then can still catch up from the log.
//  4. It overwrites the records that were already removed at the previous erasure, if their segment
//     still exists. By then no reader uses these records, and most such segments are gone.
//
// The third erasure after a removal deletes the payload's log file, which is the last copy. One
// more interval is left for delays.
const (
	erasuresPerDeadline  = 4
	defaultEraseDeadline = 24 * time.Hour
	erasureCheckInterval = 5 * time.Second
	erasureRetryInterval = time.Minute
)

// erasureLoop runs an erasure whenever the log clock has advanced by a quarter of
// Options.EraseDeadline.
func (b *Broker) erasureLoop(ctx context.Context) {
	e := eraser{broker: b}
	for wait := erasureCheckInterval; retry.Sleep(ctx, wait) == nil; {
		wait = erasureCheckInterval
		err := e.runIfDue(ctx)
		switch {
		case ctx.Err() != nil || b.failure.Load() != nil:
			return
		case err != nil:
			wait = erasureRetryInterval
			b.opts.Log.Warn().Err(err).Dur("again_in", wait).
				Msg("cannot erase removed payloads from the disk, retrying")
		}
	}
}

// eraser has what erasureLoop remembers between two erasures.
type eraser struct {
	broker *Broker
	// removed has what was removed from each queue at the previous erasure, or at startup.
	removed map[record.QueueID]retention.Removed
}

func (e *eraser) runIfDue(ctx context.Context) error {
	b := e.broker
	var last, now state.Erasure
	var removed map[record.QueueID]retention.Removed
	due := false
	err := b.state.Read(func(r *state.Reader) (err error) {
		last, err = r.LastErasure()
		now = state.Erasure{Time: b.state.Now(), Applied: b.state.Applied()}
		due = now.Time-last.Time >= record.Micros(b.opts.EraseDeadline.Microseconds()/erasuresPerDeadline)
		if due || e.removed == nil {
			removed = map[record.QueueID]retention.Removed{}
			for _, id := range r.QueueIDs() {
				removed[id] = r.Removed(id)
			}
		}
		return err
	})

	switch {
	case err != nil:
		return err
	case e.removed == nil:
		e.removed = removed
		return nil
	case !due:
		return nil
	case last.Time > 0: // a new data directory has nothing to erase yet
		if err := e.run(ctx, last.Applied); err != nil {
			return err
		}
	}

	e.removed = removed
	return b.state.SetLastErasure(now)
}

// run does the steps of an erasure. keepFrom is the first entry that the raft log keeps.
func (e *eraser) run(ctx context.Context, keepFrom uint64) error {
	b := e.broker
	switch {
	case b.space.Full():
		return errors.New("the disk is full")
	case b.backingUp.Load(): // its snapshot may need the records; a backup that begins later does not
		return errors.New("a backup is running")
	}

	if err := b.state.CompactPayloads(ctx); err != nil {
		return err
	}
	if err := e.replaceSnapshot(keepFrom); err != nil {
		return err
	}
	b.node.RotateLog()

	for id, removed := range e.removed {
		b.snapshots.mu.Lock() // keeps the files from being removed
		err := b.segments.Erase(ctx, id, removed)
		b.snapshots.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

func (e *eraser) replaceSnapshot(keepFrom uint64) error {
	b := e.broker
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	// The snapshots that other nodes are reading have removed payloads too. These nodes continue with a
	// newer snapshot.
	if err := b.withdrawOffers(func(*offer) bool { return true }); err != nil {
		return err
	}
	if err := b.replaceSnapshot(); err != nil {
		return err
	}
	_, err := b.node.Truncate(keepFrom, raftnode.Keep{})
	return err
}
