package lake

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli/repush"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// lakeSearchTimeout limits the time in which a sink looks for windows that its broker does not know.
const lakeSearchTimeout = 10 * time.Second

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
	var err error
	t.id, err = repush.QueueID(ctx, r.Broker, name)
	if err == nil && t.id != "" && !r.Append {
		err = r.checkTarget(ctx, q, t)
	}
	if err != nil || len(q.Windows) == 0 {
		return nil, err
	}

	if !r.Append {
		if err := r.checkNotCommitted(ctx, q, t); err != nil {
			return nil, err
		}
	}
	if r.Into != "" {
		if err := r.Broker.Retry(ctx, func() error { return r.checkCopy(ctx, q, t) }); err != nil {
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

// checkNotCommitted fails if a sink's lake has a window of the target's name, unless the target has records of
// an earlier replay, which checkTarget has matched with q. A pause, or the end of the sink's registration,
// makes no difference, because the sink may continue in that lake later.
//
// Those windows may have the same records as q. For example, q may be last night's copy of the sink's
// bucket, or may have been replayed into a queue of this name that was deleted since. The sink's lake
// cannot be compared with q, because the command has access only to q's store.
func (r *replayer) checkNotCommitted(ctx context.Context, q lake.Queue, t *replayTarget) error {
	sink, err := r.findCommitter(ctx, q, t.name)
	if sink == "" || err != nil {
		return err
	}

	// Read the progress after the pointer, because the window may come from a concurrent replay.
	if t.id != "" {
		key, _, err := lastProgress(ctx, r.Broker, t.id)
		if key != "" || err != nil {
			return err
		}
	}
	return fmt.Errorf("sink %q has already mirrored a queue named %q, so its lake could get the records "+
		"twice: replay them under another name, with %s. If that lake lacks them, add --append",
		sink, t.name, intoFlags(q.Name, t.name))
}

// findCommitter returns a sink whose lake has a window of a queue name, or "".
func (r *replayer) findCommitter(ctx context.Context, q lake.Queue, queue string) (string, error) {
	prefixes := map[string]string{q.Sink(): ""} // an unregistered sink returns to the lake of its pointers
	for _, sink := range r.Sinks {
		_, prefix := sink.Location().Split()
		prefixes[sink.Name] = prefix + "/_queen/"
	}

	for _, sink := range slices.Sorted(maps.Keys(prefixes)) {
		var p *sinkapi.Pointer
		err := r.Broker.Retry(ctx, func() (err error) {
			p, err = audit.NewLog(r.Broker).Pointer(ctx, sink, queue)
			return err
		})
		if err != nil || (p != nil && p.Manifest != "" && strings.HasPrefix(p.Manifest, prefixes[sink])) {
			return sink, err
		}
	}
	if len(r.Sinks) == 0 {
		return "", nil
	}

	// A broker that has lost its disks has no pointer, but its sink can look into the lake. That needs an
	// administrator and a working bucket, and a replay must not depend on either.
	ctx, cancel := context.WithTimeout(ctx, lakeSearchTimeout)
	defer cancel()
	ahead, _ := r.Broker.Resume(ctx, protocol.ResumeRequest{Queue: queue, DryRun: true})
	if slices.ContainsFunc(ahead.Queues, func(q protocol.ResumedQueue) bool { return q.LakeK > 0 }) {
		return r.Sinks[0].Name, nil
	}
	return "", nil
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
	if r.From <= last.From {
		return nil
	}

	pushed := last
	for _, w := range since.Windows {
		lacks, err := r.lacksRecords(ctx, w, pushed, last.From)
		if err != nil {
			return fmt.Errorf("cannot check that this replay leaves no gap in queue %q: "+
				"to replay anyway, add --append. The check has failed: %w", t.name, err)
		}
		if lacks {
			return fmt.Errorf("the last replay into queue %q ended before %s, so this one could leave a gap: "+
				"continue it with --from %s, or accept the gap with --append", t.name, r.From.ISO(), last.From.ISO())
		}
		pushed = span{} // no replay has reached the later windows
	}
	return nil
}

// lacksRecords reports whether a window may have a record with from <= ts < r.From that pushed does not include.
// Progress is stored only with a record, so it need not include erased records. Whether the rest are all erased
// shows only in the window's objects.
func (r *replayer) lacksRecords(ctx context.Context, w lake.Window, pushed span, from record.Micros) (bool, error) {
	if pushed.covers(span{From: from, To: min(r.From, w.MaxTS+1), Rows: w.Records}) {
		return false, nil
	}
	if w.Erased == 0 {
		return true, nil
	}

	var lacks bool
	err := lake.ReadWindow(ctx, r.Store, r.Lake, w, func(index int64, row lake.Row) error {
		isNeeded := from <= row.TS && row.TS < r.From
		lacks = lacks || (isNeeded && !pushed.hasRecord(place{index: index, ts: row.TS}))
		return nil
	})
	return lacks, err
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

// checkOrder fails if pushing the record at p could break the order, because the target may already
// have a later record.
func (c *windowCopy) checkOrder(pushed spans, p place) error {
	later := func(s span) bool { return s.From > p.ts && s.Rows > p.index }
	if c.Append || (c.window.MaxTS >= c.target.newest && !slices.ContainsFunc(pushed, later)) {
		return nil
	}
	return fmt.Errorf("queue %q already has records later than %s, so the replay would be out of order: "+
		"name another queue with --into, or accept that with --append", c.target.name, p.ts.ISO())
}
