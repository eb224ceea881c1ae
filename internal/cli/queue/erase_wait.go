package queue

import (
	"context"
	"fmt"
	"io"
	"time"

	"queen/internal/base/human"
	"queen/internal/base/retry"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
)

// waitWhile follows an erasure while it is in a state. Like the erasure itself, it outlasts an outage of the broker.
// It fails if the erasure is refused or replaced, or cannot change a file.
func (e *eraser) waitWhile(
	ctx context.Context, erasure sinkstate.ErasureProgress, state sinkstate.ErasureState,
) (sinkstate.ErasureProgress, error) {
	progress := eraseDisplay{out: e.cmd.ErrOrStderr(), printed: time.Now(), interval: firstNotice}
	defer progress.closeBar()

	var isBrokerDown, hasLagged bool
	for erasure.State == state && erasure.Failure == nil {
		progress.show(erasure)
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return erasure, err
		}

		resp, err := e.broker.EraseStatus(ctx, e.queue)
		wasBrokerDown := isBrokerDown
		isBrokerDown = e.broker.IsTemporary(ctx, err)
		switch {
		case isBrokerDown && !wasBrokerDown:
			cli.Warnf(e.cmd, "cannot ask the broker, retrying: %v", err)
		case isBrokerDown:
		case err != nil:
			return erasure, err
		case precedes(resp.Erasure, erasure):
			if !hasLagged {
				cli.Warnf(e.cmd, "a node has not caught up with this erasure, retrying. If the cluster was restored "+
					"meanwhile, press Ctrl-C and %s", e.again())
			}
			hasLagged = true
		case resp.Erasure.ID != erasure.ID:
			return erasure, e.replacedError(state)
		default:
			erasure = *resp.Erasure
		}
	}

	switch {
	case erasure.State == sinkstate.ErasureRefused:
		return erasure, e.explainRefusal(erasure)
	case erasure.Failure != nil:
		return erasure, fmt.Errorf("the erasure is unfinished, because it cannot change %s: %s\n"+
			"The broker tries again every few minutes. Once you have removed the cause, %s",
			terminal.Escape(erasure.Failure.Key), terminal.Escape(erasure.Failure.Reason), e.again())
	}
	return erasure, nil
}

// precedes reports whether a response describes a time before the known state of an erasure. Each node answers from its
// own copy of the log, and the next request may reach a node that lags.
func precedes(resp *sinkstate.ErasureProgress, known sinkstate.ErasureProgress) bool {
	if resp == nil || resp.ID != known.ID {
		return resp == nil || resp.ID < known.ID
	}
	isUnconfirmed := resp.State == sinkstate.ErasureChecking || resp.State == sinkstate.ErasureChecked
	return isUnconfirmed && known.State == sinkstate.ErasureRunning
}

// replacedError says that the queue's latest erasure is no longer ours, which was last seen in this state.
func (e *eraser) replacedError(state sinkstate.ErasureState) error {
	outcome := "nothing was changed. To try again"
	if state == sinkstate.ErasureRunning {
		outcome = "its outcome is unknown. To make sure that the records are gone"
	}
	return fmt.Errorf("another request has replaced this erasure, so %s, %s", outcome, e.again())
}

// eraseDisplay shows the progress of an erasure: a line for each step, and within a step a bar on a terminal, and
// otherwise occasional lines.
type eraseDisplay struct {
	out io.Writer

	step, waiting string // as last shown
	bar           terminal.Progress
	windows       int // that the bar has counted

	printed  time.Time
	interval time.Duration
}

func (d *eraseDisplay) show(erasure sinkstate.ErasureProgress) {
	if erasure.Waiting != d.waiting && erasure.Waiting != "" {
		terminal.ClearLine(d.out)
		fmt.Fprintln(d.out, "waiting:", terminal.Escape(erasure.Waiting))
	}
	d.waiting = erasure.Waiting

	step := describeStep(erasure)
	total := erasure.Found.Windows
	if erasure.State == sinkstate.ErasureChecking || erasure.Step == sinkstate.EraseFromLog {
		total = 0 // the check has yet to count the windows, and the log has none
	}

	if step != d.step || erasure.DoneWindows < d.windows {
		d.closeBar()
		d.step = step
		fmt.Fprintln(d.out, step)
		if total > 0 {
			d.bar = terminal.NewProgress(d.out, "", int64(total), "windows")
		}
	}
	d.bar.Add(int64(erasure.DoneWindows - d.windows))
	d.windows = erasure.DoneWindows

	if total > 0 && !terminal.Is(d.out) && time.Since(d.printed) >= d.interval {
		fmt.Fprintf(d.out, "%s: %d of %s\n", step, erasure.DoneWindows, human.Count(total, "window"))
		d.printed = time.Now()
		d.interval = min(2*d.interval, lastNotice)
	}
}

func (d *eraseDisplay) closeBar() {
	d.bar.Close()
	d.bar = terminal.Progress{}
	d.windows = 0
}

func describeStep(erasure sinkstate.ErasureProgress) string {
	if erasure.State == sinkstate.ErasureChecking {
		return "looking for the records"
	}

	switch erasure.Step {
	case sinkstate.EraseFromLog:
		return "step 1 of 4, the log"
	case sinkstate.EraseFromManifests:
		return "step 2 of 4, the manifests"
	case sinkstate.EraseFromTable:
		return "step 3 of 4, the table"
	case sinkstate.EraseFromObjects:
		return "step 4 of 4, the objects"
	}
	return "erasing"
}
