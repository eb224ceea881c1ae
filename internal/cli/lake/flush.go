package lake

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli"
	"queen/internal/console"
	"queen/internal/health"
)

// This file has `queen sink flush`, and the texts that tell a user why records are not in the lake yet.

const flushHelp = `Close the open windows now, and wait until their records are in the lake.

A sink writes records to the lake when their window closes, after five minutes by default. Once the
command has succeeded, every record that was acknowledged before it is in the lake, and in its Iceberg
table. Without QUEUE, the command flushes all mirrored queues. It needs read-write access.

A flush still waits for the guard (QUEEN_S3_SAFE_GUARD_MS, 5 s by default), for the sink's next poll
(QUEEN_S3_DISCOVERY_INTERVAL_MS, 2 s by default), and for the interval between two versions of a
table (QUEEN_S3_ICEBERG_INTERVAL_MS). Each flush writes small objects. If you always need records
sooner, lower QUEEN_S3_MAX_WINDOW_MS or the queue's option sinkMaxWindowMs instead.

The command waits like "queen lake wait --through 0s". The range begins at --from, or else where the
lake begins. Unlike that command, a flush passes over the gaps that an operator has accepted with
"queen sink acknowledge", "queen cluster confirm" or "queen lake resume". If a queue is paused, the
command waits for the other queues, and then fails.

` + WaitExitHelp

// Limits for the requests that only explain a wait. A lake must stay readable while its broker hangs.
const (
	explainWaitTimeout  = 5 * time.Second
	explainEmptyTimeout = 3 * time.Second
)

// NewFlushCommand returns the command "queen sink flush".
func NewFlushCommand(environ []string) *cobra.Command {
	f := waitFlags{flush: true}
	cmd := cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "flush [QUEUE]",
		Short:   "Close the open windows now, and wait until their records are in the lake",
		Long:    flushHelp,
		Example: "  queen sink flush\n  queen sink flush orders --timeout 2m",
		Args:    cli.ExactArgs(1),
	}))
	f.register(cmd)

	flush := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		if slices.Contains(args, "") {
			return cli.Usagef("QUEUE must not be empty: leave it out to flush all queues")
		}
		f.queues = args
		return f.wait(ctx, cmd, c, nil)
	}
	return cli.WithBroker(environ, cmd, flush)
}

// requestFlush asks the broker to flush a queue, or all queues if the name is empty. The first response
// sets f.through, because this machine's clock may be behind the log clock.
func (f *waitFlags) requestFlush(ctx context.Context, c *adminclient.Client, queue string) error {
	req := protocol.FlushRequest{Queue: queue, Through: f.through.Or(0)}
	resp, err := c.Flush(ctx, req)
	if err != nil {
		return err
	}

	f.flushed = time.Now()
	if f.through.At == nil {
		f.through.At = &resp.Through
		f.from.CountFrom(resp.Through)
		f.onLogClock = true
	}
	if f.from.Or(0) >= *f.through.At {
		return cli.Usagef("--from must be before the broker's time, which is %s", f.through.At.ISO())
	}
	return nil
}

// explainWait says what the first waiting queue in results is waiting for. There must be such a queue.
func (f *waitFlags) explainWait(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client, results []waitResult,
) string {
	ctx, cancel := context.WithTimeout(ctx, explainWaitTimeout)
	defer cancel()

	r := results[slices.IndexFunc(results, func(r waitResult) bool { return r.Outcome == outcomeWaiting })]
	why := r.Detail
	switch m := readMirror(ctx, c, r.Queue); {
	case m == nil:
	case m.Problem != nil && m.Problem.Through == "": // an earlier loss delays nothing
		why = describeProblem(*m.Problem)
	case m.State == health.StateOff:
		why = "no node runs a sink that selects the queue"
	case m.State.Writing():
		why = fmt.Sprintf("window %d has closed, and is still being written to the bucket", m.K+1)
	case r.tableBehind:
		why += ", and gets at most one version per QUEEN_S3_ICEBERG_INTERVAL_MS"
	case m.OwnerNode == 0:
		why = "no node that responds has taken the queue yet"
	case m.WindowDueSeconds != nil && f.flush:
		why = "its window waits for the guard (QUEEN_S3_SAFE_GUARD_MS), for the next poll " +
			"(QUEEN_S3_DISCOVERY_INTERVAL_MS), or for its turn among the other queues"
	case m.WindowDueSeconds != nil:
		return fmt.Sprintf("queue %q: its open window is due %s; `%s` can close it sooner",
			r.Queue, cli.FormatDue(*m.WindowDueSeconds), cli.FlushCommandLine(cmd))
	}
	return fmt.Sprintf("queue %q: %s; `queen status` says more", r.Queue, why)
}

// readMirror returns the state of a queue in its sink, or nil if that is unknown.
func readMirror(ctx context.Context, c *adminclient.Client, queue string) *health.Mirror {
	var detail console.QueueDetail
	if c.ConsoleQueue(ctx, queue, &detail) != nil {
		return nil
	}
	return detail.Queue.Mirror
}

func describeProblem(p health.Problem) string {
	if p.Detail == "" {
		return p.Title
	}
	return fmt.Sprintf("%s (%s)", p.Title, p.Detail)
}

// explainEmpty returns sentences that say when an empty lake gets its first window. It asks the broker
// that other commands would use, and gives a general answer unless that broker writes to this lake, and
// mirrors the selected queue. expected reports whether it does.
func (l *openLake) explainEmpty(ctx context.Context, cmd *cobra.Command) (_ string, expected bool) {
	ctx, cancel := context.WithTimeout(ctx, explainEmptyTimeout)
	defer cancel()

	flush := fmt.Sprintf("To close the window now, run `%s`.", cli.FlushCommandLine(cmd))
	general := "A sink writes records when their window closes, after at most five minutes by default. " + flush
	c, err := l.broker.NewClient(l.environ)
	var overview console.Overview
	if err != nil || c.ConsoleOverview(ctx, nil, &overview) != nil {
		return general, false
	}

	i := slices.IndexFunc(overview.Sinks, func(s health.Sink) bool {
		isTenant := s.Tenant == overview.Tenant && (l.options.Tenant == "" || l.options.Tenant == s.Tenant.String())
		isBucket := s.Bucket == l.location.Bucket || s.Bucket == filepath.Base(l.location.Dir)
		return isTenant && isBucket && s.Prefix == l.options.Prefix
	})
	if i < 0 {
		return general, false
	}

	sink := overview.Sinks[i]
	due := sink.WindowDueSeconds
	if l.options.Queue != "" {
		m := readMirror(ctx, c, l.options.Queue)
		if m == nil {
			return "The broker does not mirror a queue of that name: `queen queue list` shows its queues.", false
		}
		due = m.WindowDueSeconds
	}

	switch {
	case sink.Off || sink.Paused || sink.Severity != "":
		return "The sink is not running normally: `queen status` says why.", true
	case due == nil: // no record waits, or the status is a second old
		return fmt.Sprintf("The sink writes records when their window closes, after at most %s. %s",
			cli.FormatSeconds(&sink.MaxWindowSeconds), flush), true
	case *due == 0:
		return fmt.Sprintf("The first window is due now. `%s` waits for it.", cli.FlushCommandLine(cmd)), true
	}
	return fmt.Sprintf("The first window is due %s. %s", cli.FormatDue(*due), flush), true
}
