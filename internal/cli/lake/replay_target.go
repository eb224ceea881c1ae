package lake

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"queen/internal/adminclient"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/stages/record"
)

// replayTarget is the queue that a replay pushes to.
type replayTarget struct {
	name string
	// id is the queue's ID. It is part of the keys under which replays store their progress, so a
	// queue that was deleted and created again starts without progress.
	id string
	// newest is a timestamp inside the newest window that earlier replays had pushed to the queue.
	newest   record.Micros
	options  map[string]any // for creating the queue
	mirrored bool           // a sink mirrors the queue; set only with --into
	created  bool           // by this replay
}

// openTarget returns the target queue, and creates the queue if necessary. It returns nil if there is
// nothing to replay. All checks come before the first change, so a refused replay leaves nothing behind.
func (r *replayer) openTarget(ctx context.Context, q lake.Queue, name string) (*replayTarget, error) {
	t := &replayTarget{name: name, newest: record.Beginning, options: newTargetOptions()}
	err := r.Broker.Retry(ctx, func() error {
		existing, err := r.Broker.Queue(ctx, name)
		if existing != nil {
			t.id = existing.ID
		}
		return err
	})
	if err == nil && t.id != "" && !r.Append {
		err = r.checkTarget(ctx, q, t)
	}
	if err != nil || len(q.Windows) == 0 {
		return nil, err
	}

	if r.Into != "" {
		if err := r.Broker.Retry(ctx, func() error { return r.checkCopy(ctx, q, t) }); err != nil {
			return nil, err
		}
	}
	// Under its original name, even a paused queue counts, because its pause may end.
	if !r.Append && (name == q.Name || t.mirrored) {
		if err := r.checkNotCommitted(ctx, q, t); err != nil {
			return nil, err
		}
	}

	if t.id == "" {
		if err := r.createTarget(ctx, q, t); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// checkNotCommitted fails if a sink has committed a window of the target's name under the prefix that it
// writes to, unless the target has records of an earlier replay, which checkTarget has matched with q.
//
// Those windows may have the same records as q. For example, q may be last night's copy of the sink's
// bucket, or may have been replayed into a queue of this name that was deleted since. The sink's lake
// cannot be compared with q, because the command has access only to q's store.
func (r *replayer) checkNotCommitted(ctx context.Context, q lake.Queue, t *replayTarget) error {
	for _, sink := range r.Sinks {
		_, prefix := sink.Location().Split()
		committed := false
		err := r.Broker.Retry(ctx, func() error {
			p, err := audit.NewLog(r.Broker).Pointer(ctx, sink.Name, t.name)
			committed = p != nil && strings.HasPrefix(p.Manifest, prefix+"/_queen/")
			return err
		})
		if err != nil {
			return err
		}
		if !committed {
			continue
		}

		// Read the progress after the pointer, because the window may come from a concurrent replay.
		if t.id != "" {
			key, _, err := lastProgress(ctx, r.Broker, t.id)
			if key != "" || err != nil {
				return err
			}
		}
		return fmt.Errorf("sink %q has already mirrored a queue named %q to %s, so that lake could get the records "+
			"twice: replay them under another name, with %s. If that lake lacks them, add --append",
			sink.Name, t.name, sink.Lake, intoFlags(q.Name, t.name))
	}
	return nil
}

// checkTarget checks that this replay continues where the last replay into the target queue ended,
// and sets t.newest. An empty target always passes. Otherwise the newest replayed records must come
// from a window of q, and q must have no records between them and r.From. Windows are matched by
// content, so the lake may have been copied or moved.
func (r *replayer) checkTarget(ctx context.Context, q lake.Queue, t *replayTarget) error {
	// Look for records before reading the progress. In the other order, a concurrent replay could
	// store records and progress between the two reads, and its records would seem to come from
	// another source.
	used, err := hasRecords(ctx, r.Broker, t.name)
	if err != nil {
		return err
	}
	key, last, err := lastProgress(ctx, r.Broker, t.id)
	if err != nil || (key == "" && !used) {
		return err
	}

	// since holds the lake's windows from the last replayed window up to r.From.
	var since lake.Queue
	if key != "" {
		if since, err = q.Select(ctx, last.From, max(r.From, last.From+1)); err != nil {
			return fmt.Errorf("cannot check that this replay continues the last one into queue %q: "+
				"to replay anyway, add --append. The check reads earlier windows too, and has failed: %w", t.name, err)
		}
	}
	if len(since.Windows) == 0 || progressKey(t.id, q, since.Windows[0]) != key {
		if len(q.Windows) == 0 {
			return nil
		}
		return fmt.Errorf("queue %q already has records that are not from a replay of the lake's windows of %q, "+
			"so the replay could duplicate them: name another queue with --into, or replay anyway with --append",
			t.name, q.Name)
	}

	t.newest = last.From
	w := since.Windows[0]
	before := span{From: last.From, To: min(r.From, w.MaxTS+1), Rows: w.Records}
	if r.From > last.From && (len(since.Windows) > 1 || !last.covers(before)) {
		return fmt.Errorf("the last replay into queue %q ended before %s, so this one could leave a gap: "+
			"continue it with --from %s, or accept the gap with --append", t.name, r.From.ISO(), last.From.ISO())
	}
	return nil
}

func hasRecords(ctx context.Context, broker *adminclient.Client, queue string) (bool, error) {
	for page, err := range broker.Partitions(ctx, queue, "") {
		used := slices.ContainsFunc(page.Partitions, func(p adminclient.Partition) bool {
			return p.Gaps.Records(0, p.LastOffset+1) > 0
		})
		if err != nil || used {
			return used, err
		}
	}
	return false, nil
}

// checkOrder fails if pushing r could break the order, because the target may already have a later
// record.
func (c *windowCopy) checkOrder(r row) error {
	later := func(s span) bool { return s.From > r.ts && s.Rows > r.index }
	if c.Append || (c.window.MaxTS >= c.target.newest && !slices.ContainsFunc(c.progress.spans, later)) {
		return nil
	}
	return fmt.Errorf("queue %q already has records later than %s, so the replay would be out of order: "+
		"name another queue with --into, or accept that with --append", c.target.name, r.ts.ISO())
}
