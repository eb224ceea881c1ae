package table

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"queen/internal/base/retry"
	"queen/internal/iceberg"
	"queen/internal/sink/erase"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file schedules erasures (package erase). One goroutine works for all queues of this node, a slice at a time. It
// takes turns with each queue's table, because a version must not be built from manifests that are changing.

// maxCatchUpSteps limits how many versions a table publishes before a slice of an erasure.
const maxCatchUpSteps = 8

// Erase is sink.Manager.Erase for this sink.
func (s *Set) Erase(
	ctx context.Context, queue string, named record.Runs, trimLog bool,
) (sinkstate.ErasureProgress, error) {
	return s.erasureEntry(queue).Request(ctx, named, trimLog)
}

// ConfirmErasure is sink.Manager.ConfirmErasure for this sink.
func (s *Set) ConfirmErasure(ctx context.Context, queue string, id record.Micros) (sinkstate.ErasureProgress, error) {
	return s.erasureEntry(queue).Confirm(ctx, id)
}

func (s *Set) erasureEntry(queue string) erase.Entry {
	return erase.Entry{
		Sink:       s.env.Config.Name,
		Queue:      queue,
		Lake:       s.env.Lake(),
		KV:         s.env.KV,
		PointerKey: s.kvKeys(queue).Committed(),
		Log:        s.env.Erasures.Log,
		Now:        s.env.Log.SafeTime,
	}
}

// findErasure returns the latest erasure of a queue from this node's copy of the KV store, or the zero value.
func (s *Set) findErasure(ctx context.Context, queue string) (e sinkstate.Erasure, _ error) {
	entries, err := s.env.Applied.Entries(ctx, []string{sinkstate.ErasureKey(queue)})
	if err != nil || len(entries) == 0 {
		return e, err
	}
	return sinkstate.ParseErasure(entries[0].Value)
}

// IsErasing reports whether an erasure of the queue needs an owner, even if the queue has been deleted or paused.
func (t *Runner) IsErasing(ctx context.Context) (bool, error) {
	e, err := t.set.findErasure(ctx, t.queue.Name)
	return t.set.owns(e), err
}

func (s *Set) owns(e sinkstate.Erasure) bool { return e.NeedsOwner() && e.Sink == s.env.Config.Name }

// ErasingQueues returns the queues for which IsErasing holds.
func (s *Set) ErasingQueues(ctx context.Context) (queues []string, _ error) {
	entries, err := s.env.Applied.Prefix(ctx, sinkstate.ErasurePrefix)
	for _, entry := range entries {
		if e, _ := sinkstate.ParseErasure(entry.Value); s.owns(e) {
			queues = append(queues, e.Queue)
		}
	}
	return queues, err
}

// erasureSchedule says when the erasure in an entry gets its next slice.
type erasureSchedule struct {
	parsed uint64 // the version of the entry that queue comes from
	queue  string // "" if the erasure needs no owner
	// next applies only while the entry has the version at which the last slice has left it.
	next time.Time
	left uint64
}

// eraseLoop works on the erasures of the queues that this node owns, until ctx ends.
func (s *Set) eraseLoop(ctx context.Context) {
	schedules := map[string]erasureSchedule{} // by KV key
	for hasWorked := false; hasWorked || retry.Sleep(ctx, fillPollInterval) == nil; {
		hasWorked = false
		entries, _ := s.env.Applied.Prefix(ctx, sinkstate.ErasurePrefix) // the next poll sees the same entries
		for _, entry := range entries {
			schedule := schedules[entry.Key]
			if schedule.parsed != entry.Version {
				schedule.parsed = entry.Version
				schedule.queue = ""
				if e, _ := sinkstate.ParseErasure(entry.Value); s.owns(e) {
					schedule.queue = e.Queue
				}
			}

			isDue := entry.Version > schedule.left || !s.env.Now().Before(schedule.next)
			if t := s.get(schedule.queue); t != nil && isDue && t.mayErase() && ctx.Err() == nil {
				delay, version := t.stepErasure(ctx)
				schedule.left = max(version, entry.Version)
				schedule.next = s.env.Now().Add(delay)
				hasWorked = hasWorked || delay == 0
			}
			schedules[entry.Key] = schedule
		}
	}
}

// mayErase reports whether this node owns the queue. After a restore, nothing is written before the check of the lake
// has passed. A queue that has been deleted or paused gets no such check.
func (t *Runner) mayErase() bool {
	env, name := &t.set.env, t.queue.Name
	if t.givingUp() || t.queue.Lease.Check() != nil {
		return false
	}
	_, exists := env.Queues.Created(name)
	return t.queue.Owner.LakeChecked() || !exists || !env.Queues.Options(name).Mirrored(env.Config.Selects(name))
}

// stepErasure runs a slice of the queue's erasure. The results are those of erase.Eraser.Step.
func (t *Runner) stepErasure(ctx context.Context) (delay time.Duration, version uint64) {
	if !t.takeTurn(ctx) {
		return 0, 0
	}
	delay, version, err := t.getEraser().Step(ctx)
	t.endTurn()

	if err != nil && ctx.Err() == nil && !t.givingUp() {
		t.queue.Status.Retrying("erase", err)
	}
	t.Wake() // a late write of the hint has to be corrected, and a compaction may have waited
	return delay, version
}

// takeTurn waits until nobody else works on the queue's table. It returns false if ctx ends first.
func (t *Runner) takeTurn(ctx context.Context) bool { return t.turn.Acquire(ctx, 1) == nil }

func (t *Runner) endTurn() { t.turn.Release(1) }

// getEraser returns the queue's Eraser. The caller has the turn.
func (t *Runner) getEraser() *erase.Eraser {
	if t.eraser != nil {
		return t.eraser
	}

	s := t.set
	env := erase.Env{
		Entry:      s.erasureEntry(t.queue.Name),
		Local:      s.env.Applied,
		Clock:      s.env.Now,
		Windows:    s.lake(t.queue.Leased, t.queue.Name),
		Unanswered: t.queue.Unanswered,
		Upload:     t.uploadOptions(),
		Formats:    s.env.Formats,
		Format:     s.env.Format,
		Table:      s.publisher(t.queue.Leased, t.queue.Name),
		InGlue:     t.inGlue,
		Ended:      t.queue.Status.ErasureEnded,
		Dir:        s.env.Erasures.Dir,
		Room:       s.env.Erasures.Room,
		Reserve: func(ctx context.Context, bytes int64, fn func(context.Context, erase.Permit) error) error {
			p := &permit{runner: t}
			return p.reserve(ctx, min(bytes, s.env.Budget.Limit()), func(ctx context.Context) error {
				return fn(ctx, p)
			})
		},
	}
	if s.env.Config.Iceberg {
		env.CatchUp = t.catchUp
	}
	t.eraser = erase.New(env)
	return t.eraser
}

// catchUp publishes versions until the table has every committed window. The caller has the turn.
func (t *Runner) catchUp(ctx context.Context) error {
	for range maxCatchUpSteps {
		switch o, err := t.publish(ctx); {
		case err != nil:
			return fmt.Errorf("the Iceberg table cannot catch up: %w", err)
		case o.caughtUp:
			return nil
		case !o.responsible || o.rereads:
			return iceberg.ErrBehind
		}
	}
	return iceberg.ErrBehind
}

// settleWindow resolves the error of a step of the table, if that is an iceberg.ReplacingError. The caller has the
// turn.
func (t *Runner) settleWindow(ctx context.Context, err error) error {
	replacing, isReplacing := errors.AsType[*iceberg.ReplacingError](err)
	if !isReplacing || t.set.isTenants() {
		return err
	}
	if err := t.getEraser().Settle(ctx, replacing.K); err != nil {
		return fmt.Errorf("%w: %w", replacing, err)
	}
	return nil
}

// inGlue implements erase.Env.InGlue.
func (t *Runner) inGlue(ctx context.Context, version int64) bool {
	s, table := t.set, t.set.table(t.queue.Name)
	if entry, err := s.findTable(ctx, table.EntryKey()); s.glue == nil || (err == nil && !entry.InCatalog()) {
		return true
	}

	var glue sinkstate.GlueEntry
	entries, _ := s.env.Applied.Entries(ctx, []string{sinkstate.GlueKey(table.Sink, table.Queue)})
	return len(entries) > 0 && json.Unmarshal(entries[0].Value, &glue) == nil &&
		glue.Location == table.Location() && glue.Version >= version
}

// lastErasingWindow implements iceberg.Publisher.Erasing.
func (s *Set) lastErasingWindow(queue string) uint64 {
	if e, _ := s.findErasure(context.Background(), queue); e.State == sinkstate.ErasureRunning {
		return e.Through
	}
	return 0
}
