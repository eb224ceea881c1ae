package lake

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/cli/repush"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// replayer pushes the records of a lake into a broker, each exactly once.
//
// Each window has a repush.Writer, whose progress entry says which of the window's records the target
// queue has (see span). Besides those of that package, the invariants are:
//   - Windows are sent one at a time, in the lake's order, which preserves the order of each partition.
//   - Unless Append is set, a replay may only continue where the last replay into the target queue
//     ended. It must have the same source, leave no gap, and not go back in time (checkTarget).
//     It may not begin in a name that a sink has mirrored (checkNotCommitted).
//   - A copy under another name keeps the protections of its source (checkCopy).
type replayer struct {
	Store    lake.Store
	Lake     lake.Options
	Broker   *adminclient.Client
	From, To record.Micros // selects the records with From <= ts < To
	Into     string        // the target queue; empty means the name in the lake
	Append   bool          // replay even if that may repeat records, leave a gap or break the order
	Advance  func(n int64) // reports that n more records of the windows have been processed

	Tenant string                  // the UUID of the tenant that Broker serves
	Sinks  sinkstate.Registrations // of that tenant
	// CommandLine returns the line that runs a command, such as "queue list", against Broker.
	CommandLine func(command string) string
}

// replayResult is the outcome for one queue.
type replayResult struct {
	Queue string `json:"queue"`
	Into  string `json:"into"`
	repush.Counts
	Lost    int64  `json:"lost"`            // listed as lost in the lake
	Created bool   `json:"created"`         // this run has created the target queue
	Error   string `json:"error,omitempty"` // why the queue is incomplete; the caller sets it

	unmirrored bool // with --into, no sink mirrors the target queue
}

// unreadableError means that an object of a window is missing or damaged, or that the store has
// failed.
type unreadableError struct {
	Window lake.Window
	Err    error
}

func (e *unreadableError) Error() string { return e.Err.Error() }
func (e *unreadableError) Unwrap() error { return e.Err }

// Replay pushes the records of q that the target queue does not have yet. The result is valid even
// after an error.
func (r *replayer) Replay(ctx context.Context, q lake.Queue) (replayResult, error) {
	result := replayResult{Queue: q.Name, Into: cmp.Or(r.Into, q.Name), Lost: q.Lost}
	if q.Err != nil {
		return result, q.Err
	}
	t, err := r.openTarget(ctx, q, result.Into)
	if t == nil {
		return result, err
	}
	result.Created = t.created
	result.unmirrored = r.Into != "" && !t.mirrored

	for _, w := range q.Windows {
		c := &windowCopy{
			replayer: r,
			target:   t,
			window:   w,
			want:     span{From: max(r.From, w.MinTS), To: min(r.To, w.MaxTS+1)},
		}
		writer := &repush.Writer[place, spans]{
			Broker: r.Broker,
			Queue:  t.name,
			Key:    progressKey(t.id, q, w),
			Source: c,
			Counts: &result.Counts,
		}
		if err := c.run(ctx, writer); err != nil {
			return result, err
		}
	}

	id, err := repush.QueueID(ctx, r.Broker, t.name)
	if err == nil && id != t.id {
		err = fmt.Errorf("queue %q was deleted during the replay: delete it if it exists again, and replay again",
			t.name)
	}
	return result, err
}

// place is the place of a record in its window.
type place struct {
	index int64
	ts    record.Micros
}

// windowCopy is the replay of one window, and its repush.Source.
type windowCopy struct {
	*replayer
	target *replayTarget
	window lake.Window
	want   span // the time range to replay from this window
}

func (c *windowCopy) run(ctx context.Context, writer *repush.Writer[place, spans]) error {
	if err := writer.Load(ctx); err != nil {
		return err
	}

	w := c.window
	if c.want.From == w.MinTS && c.want.To > w.MaxTS && writer.Progress().covers(c.want.upTo(w.Records)) {
		writer.Counts.Skipped += w.LiveRecords()
		c.Advance(w.LiveRecords())
		return nil
	}

	var read, reported int64
	var pushErr error
	flush := func(before int64) error {
		pushErr = writer.Flush(ctx, place{index: before - 1})
		c.Advance(read - reported)
		reported = read
		return pushErr
	}

	err := lake.ReadWindow(ctx, c.Store, c.Lake, w, func(index int64, r lake.Row) error {
		if c.want.From <= r.TS && r.TS < c.want.To {
			item := brokerhttp.Item{Partition: r.Partition, TxID: r.TxID, Payload: r.Payload}
			if !writer.Fits(item) {
				if err := flush(index); err != nil {
					return err
				}
			}
			writer.Add(item, place{index: index, ts: r.TS})
		}
		read++
		return nil
	})
	if err != nil {
		return cmp.Or[error](pushErr, &unreadableError{Window: w, Err: err})
	}
	read = max(read, w.LiveRecords()) // more records may have been erased since the window was selected
	return flush(w.Records)
}

func (c *windowCopy) IsPushed(pushed spans, p place) (bool, error) {
	if slices.ContainsFunc(pushed, func(s span) bool { return s.hasRecord(p) }) {
		return true, nil
	}
	return false, c.checkOrder(pushed, p)
}

func (c *windowCopy) Extend(pushed spans, last place) spans {
	return pushed.with(c.want.upTo(last.index + 1))
}

func (*windowCopy) TooLarge(r repush.Record[place], err error) error {
	return fmt.Errorf("a record of partition %q at %s, with a payload of %d bytes: %w. "+
		"A replay needs QUEEN_MAX_BODY_BYTES about 1 KiB above the largest record",
		r.Partition, r.Place.ts.ISO(), len(r.Payload), err)
}
