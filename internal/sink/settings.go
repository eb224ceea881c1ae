package sink

import (
	"cmp"
	"context"
	"errors"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// The options sinkEnabled, sinkFormat, sinkMaxWindowMs and sinkAutoColumns of a queue override the sink's
// settings, and may change at any time. A cursor keeps the values with which it was recovered. After a change, the
// runner recovers a new cursor, so the change applies from the next window on.
//
// A queue that is no longer mirrored is treated much like a deleted queue. Its owner finishes the
// open intent, completes the table and releases the lease. The commit pointer stays.

var errQueueDisabled = errors.New("the queue is not mirrored any more")

// queueSettings are the settings of the sink as they apply to one queue.
type queueSettings struct {
	active      bool // the queue is mirrored, or has an open intent to finish
	format      string
	maxWindow   time.Duration
	autoColumns bool
}

// settingsOf returns the current settings of a queue. selected says how QUEEN_S3_QUEUES selects it.
func (e *env) settingsOf(queue string, selected sinkstate.Selected) queueSettings {
	o := e.catalog.Options(queue)
	format := cmp.Or(o.Format, e.cfg.Format)
	return queueSettings{
		active:      o.Mirrored(selected) || (o.Changed != 0 && e.catalog.HasOpenIntent(queue)),
		format:      format,
		maxWindow:   cmp.Or(o.MaxWindow(), e.cfg.MaxWindow),
		autoColumns: format == "parquet" && *cmp.Or(o.AutoColumns, &e.cfg.AutoColumns),
	}
}

// needsRunner reports whether a queue that QUEEN_S3_QUEUES does not name needs a runner. A queue that it
// names always has one.
func (e *env) needsRunner(queue string) bool {
	return e.settingsOf(queue, e.cfg.MatchesPattern(queue)).active
}

func (o *queueOutput) settings() queueSettings { return o.settingsOf(o.name, o.selected) }

// checkEnabled is called before the intent of a new window, after the window was cut. If it passes, this
// node had not applied a sinkEnabled=false when it cut the window. So no record that was pushed after
// such a change is mirrored.
func (o *queueOutput) checkEnabled() error {
	if !o.catalog.Options(o.name).Mirrored(o.selected) {
		return errQueueDisabled
	}
	return nil
}

// warnIfShapeChanges logs a warning if the queue's next window will have another format or path layout
// than its last one, because some views of `queen lake ddl` cannot read such a window.
func (o *queueOutput) warnIfShapeChanges(ctx context.Context, format string) {
	entries, err := o.applied.Entries(ctx, []string{kvKeys(o.cfg, o.name).Intent()})
	if err != nil || len(entries) == 0 {
		return
	}
	last, err := sinkapi.ParseIntentWithoutColumns(entries[0].Value)
	if err == nil && last.Format != format {
		o.status.FormatChanged(last.Format, format)
	}
	if err == nil && (last.Align == "day") != (o.cfg.Align == "day") {
		o.status.AlignmentChanged(last.Align, o.cfg.Align)
	}
}
