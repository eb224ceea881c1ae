package queue

import (
	"context"
	"fmt"
	"io"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
)

const (
	pollInterval = 250 * time.Millisecond
	// ownerPollInterval is longer, because the broker asks all nodes for the owner's status.
	ownerPollInterval = 2 * time.Second
	// Without a bar, the progress is printed after firstNotice, and then at intervals that double up to
	// lastNotice.
	firstNotice = 3 * time.Second
	lastNotice  = time.Minute
)

// wait follows a fill until it has ended. resp is its latest known state. Like the fill itself, wait outlasts
// an outage of the broker, and a refusal, such as that of a paused queue.
func (f filler) wait(ctx context.Context, resp protocol.FillResponse) (protocol.FillResponse, error) {
	progress := fillDisplay{out: f.cmd.ErrOrStderr(), printed: time.Now(), interval: firstNotice}
	defer progress.closeBar()

	var warned, ownerError string
	askedOwner := time.Now()
	for resp.Fill.Running() {
		progress.show(resp.Fill)
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return resp, err
		}

		var problem string
		switch next, err := f.broker.FillStatus(ctx, f.req.Queue); {
		case f.broker.IsTemporary(ctx, err):
			problem = fmt.Sprintf("cannot ask the broker, retrying: %v", err)
		case err != nil:
			return resp, err
		case next.Refusal != "":
			resp = next
			problem = "the fill is waiting: " + next.Refusal
		default:
			resp = next
			if time.Since(askedOwner) >= ownerPollInterval {
				ownerError = f.askOwner(ctx)
				askedOwner = time.Now()
			}
			problem = ownerError
		}

		if problem != "" && problem != warned {
			cli.Warnf(f.cmd, "%s", problem)
		}
		warned = problem
	}

	if resp.Fill == nil {
		return resp, fmt.Errorf("the fill has ended, because the table of queue %q was removed", f.req.Queue)
	}
	return resp, nil
}

// askOwner says why the fill makes no progress on the node that owns the queue. It returns "" if it knows no reason.
func (f filler) askOwner(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	detail, _ := readQueueDetail(ctx, f.broker, f.req.Queue) // the next FillStatus reports an outage

	switch m := detail.Queue.Mirror; {
	case m == nil:
	case m.Iceberg != nil && m.Iceberg.CompactionError != "":
		return "the last attempt failed, and the sink will retry: " + string(m.Iceberg.CompactionError)
	case m.Problem != nil && m.Problem.Through == "": // an earlier loss delays nothing
		return m.Problem.Title + ": `queen status` says more"
	}
	return ""
}

// fillDisplay shows the progress of a fill: as a bar on a terminal, and otherwise as occasional lines.
type fillDisplay struct {
	out io.Writer

	bar          terminal.Progress
	total, bytes int64 // of the bar

	printed  time.Time
	interval time.Duration
}

func (d *fillDisplay) show(fill *sinkstate.FillProgress) {
	if fill.TotalBytes != d.total || fill.Bytes < d.bytes { // the files are counted, or the fill has begun again
		d.closeBar()
		d.total = fill.TotalBytes
		if d.total > 0 {
			d.bar = terminal.NewProgress(d.out, "filling", d.total, terminal.Bytes)
		}
	}
	d.bar.Add(fill.Bytes - d.bytes)
	d.bytes = fill.Bytes

	hasBar := d.total > 0 && terminal.Is(d.out)
	if !hasBar && time.Since(d.printed) >= d.interval {
		fmt.Fprintln(d.out, cli.FormatFill(fill))
		d.printed = time.Now()
		d.interval = min(2*d.interval, lastNotice)
	}
}

func (d *fillDisplay) closeBar() {
	d.bar.Close()
	d.bar = terminal.Progress{}
	d.bytes = 0
}
