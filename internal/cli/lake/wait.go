package lake

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/retry"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

const waitHelp = `Wait until every record before a time is in the lake, and in its Iceberg table.
If the sink updates AWS Glue, Glue then has that version of the table too.

Run the command before a job that reads an hour or a day. Once the command has succeeded, the lake gets
no more records from before --through, unless an operator mirrors the queue again. Times are those at
which the broker has stored the records, not those in the payloads. An age counts back from the broker's
log clock, so "--through 0s" covers every record that was acknowledged before the command.

Without --queue, the command waits for all mirrored queues that the token may read. Without --from, the
range begins where this lake begins, so a single loss since then fails every later run. Give --from in a
scheduled job.

The command closes no window. To get the newest records into the lake now, use "queen sink flush".

` + WaitExitHelp + "\n\n" + cli.TimeHelp

// WaitExitHelp explains the exit codes of "lake wait" and "sink flush".
const WaitExitHelp = `The exit code is:
    0  the range is complete
    1  a queue is paused or not mirrored, no node publishes its registered table, the cluster is
       unconfirmed, or the broker cannot be asked
    2  the range is not complete after --timeout
    3  records of the range may be missing from the bucket, and waiting will not help`

// waitInterval is the least time between two questions to the broker.
const waitInterval = 250 * time.Millisecond

// firstNotice is how long a command waits before it says why. It repeats that at doubling intervals.
const firstNotice = 3 * time.Second

// firstFlushNotice is later, because even a healthy flush waits for the guard, 5 s by default.
const firstFlushNotice = 15 * time.Second

// waitFlags are the flags of "lake wait" and "sink flush".
type waitFlags struct {
	queues        []string
	from, through cli.TimeFlag
	timeout       time.Duration

	onLogClock bool // from and through have been related to the broker's log clock

	flush   bool      // ask the broker to close the windows, and take through from its response
	flushed time.Time // when the broker was last asked for that
}

// waitResult is the outcome for one sink and queue.
type waitResult struct {
	Sink  string `json:"sink"`
	Queue string `json:"queue"`
	// Outcome is complete, paused, failed, waiting or loss.
	Outcome string `json:"outcome"`
	Detail  string `json:"detail"`
	// Since is set if --from is not given, and the broker cannot vouch for earlier records.
	Since string `json:"since,omitempty"`

	tableBehind bool
	hasGaps     bool // the outcome is complete only because the losses are acknowledged

	advice string // what to do if the outcome is failed

	safeFrom       record.Micros // with this --from or a later one, the outcome is not loss
	canAcknowledge bool          // the outcome is complete once the losses are acknowledged
}

const (
	outcomeComplete = "complete"
	outcomePaused   = "paused"
	outcomeFailed   = "failed"
	outcomeWaiting  = "waiting"
	outcomeLoss     = "loss"
)

const exceptAcknowledged = ", except for gaps that an operator has acknowledged"

func newWaitCommand(environ []string) *cobra.Command {
	var f waitFlags
	cmd := cli.WithJSON(&cobra.Command{
		Use:   "wait --through TIME",
		Short: "Wait until every record before a time is in the lake",
		Long:  waitHelp,
		Example: "  queen lake wait --queue orders --from 2026-10-02T10:00:00Z --through 2026-10-02T11:00:00Z\n" +
			"  queen lake wait --through 0s --timeout 10m",
		Args: cobra.NoArgs,
	})
	cmd.Flags().StringArrayVar(&f.queues, "queue", nil, "wait only for the queue with this `name`; repeatable")
	cmd.Flags().Var(&f.through, "through", "wait for the records before this time (required)")
	f.register(cmd)
	return cli.WithBroker(environ, cmd, f.wait)
}

// register adds the flags that both commands have.
func (f *waitFlags) register(cmd *cobra.Command) {
	cmd.Flags().Var(&f.from, "from", "ignore losses before this time")
	cmd.Flags().DurationVar(&f.timeout, "timeout", time.Hour, "give up after this `long`; 0 asks only once")
	cli.WithAll(cmd)
}

func (f *waitFlags) wait(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
	switch {
	case f.through.At == nil && !f.flush:
		return cli.Usagef("--through is required")
	case f.timeout < 0:
		return cli.Usagef("--timeout must not be negative")
	case slices.Contains(f.queues, ""):
		return cli.Usagef("--queue must not be empty")
	}

	results, err := f.poll(ctx, cmd, c)
	if err != nil {
		return err
	}

	var failure error
	switch {
	case hasOutcome(results, outcomeFailed):
		i := slices.IndexFunc(results, func(r waitResult) bool { return r.Outcome == outcomeFailed })
		failure = errors.New(results[i].advice)
	case hasOutcome(results, outcomePaused):
		paused := results[slices.IndexFunc(results, func(r waitResult) bool { return r.Outcome == outcomePaused })]
		// The reader is the caller, so the commands need not name a tenant.
		failure = fmt.Errorf("queue %q is paused, so its records do not arrive. %s",
			paused.Queue, sinkstate.PauseRemedies(record.DefaultTenant, paused.Sink, paused.Queue))
	case hasOutcome(results, outcomeWaiting):
		err := fmt.Errorf("the lake is not complete after %v: %s", f.timeout, f.explainWait(ctx, cmd, c, results))
		failure = cli.ExitError{Code: cli.ExitTimeout, Err: err}
	case hasOutcome(results, outcomeLoss):
		failure = cli.ExitError{Code: cli.ExitLoss, Err: f.explainLoss(results)}
	}

	err = cli.Report(cmd, map[string]any{"ok": failure == nil, "queues": results}, func(w io.Writer) {
		notable := slices.DeleteFunc(slices.Clone(results), func(r waitResult) bool {
			return r.Outcome == outcomeComplete && r.Since == ""
		})
		notable, omitted := cli.Shorten(cmd, notable, func(r waitResult) bool { return r.Outcome != outcomeComplete })
		for _, r := range notable {
			fmt.Fprintf(w, "queue %q of sink %q: %s\n", r.Queue, r.Sink, r.Detail)
		}
		cli.PrintOmitted(w, omitted, "queues", "not complete")

		through := f.through.At.ISO()
		if slices.ContainsFunc(results, func(r waitResult) bool { return r.hasGaps }) {
			through += exceptAcknowledged
		}
		if failure == nil {
			fmt.Fprintf(w, "%s complete through %s\n", human.Count(len(results), "queue"), through)
		} else if n := countOutcome(results, outcomeComplete); n > 0 {
			fmt.Fprintf(w, "%s complete through %s\n", human.Count(n, "other queue"), through)
		}
	})

	if failure != nil {
		return failure
	}
	return err
}

// explainLoss returns the error for the outcome loss. It advises only steps that end all of those outcomes.
func (f *waitFlags) explainLoss(results []waitResult) error {
	var from record.Micros
	canAcknowledge := true
	for _, r := range results {
		from = max(from, r.safeFrom) // even of a complete queue, which may begin later than --from
		canAcknowledge = canAcknowledge && r.canAcknowledge
	}

	text := "records may be missing from the bucket, and waiting will not help"
	var steps []string
	if from < *f.through.At {
		steps = append(steps, "use `--from "+from.ISO()+"`")
	}
	if canAcknowledge {
		steps = append(steps, "acknowledge the losses that `queen status` lists")
	}
	if len(steps) > 0 {
		text += ": to ignore earlier losses, " + strings.Join(steps, ", or ")
	}
	return errors.New(text)
}

func hasOutcome(results []waitResult, outcome string) bool { return countOutcome(results, outcome) > 0 }

func countOutcome(results []waitResult, outcome string) (n int) {
	for _, r := range results {
		if r.Outcome == outcome {
			n++
		}
	}
	return n
}

// poll asks the broker until there is no reason to wait any longer, or the timeout has passed.
func (f *waitFlags) poll(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client,
) (results []waitResult, err error) {
	start := time.Now()
	deadline := start.Add(f.timeout)
	nextNotice := firstNotice
	if f.flush {
		nextNotice = firstFlushNotice
	}

	for {
		asked := time.Now()
		results, err = f.ask(ctx, cmd, c)
		// A paused or failed queue decides the exit code, but a flush still has to get the others into the lake.
		giveUp := !f.flush && (hasOutcome(results, outcomePaused) || hasOutcome(results, outcomeFailed))
		// A restart of the broker may take longer than brokerhttp.RetryTime.
		goOn := c.IsTemporary(ctx, err) || (hasOutcome(results, outcomeWaiting) && !giveUp)
		if !goOn || time.Now().After(deadline) {
			return results, err
		}

		// With thousands of queues, an answer is expensive for the broker.
		delay := max(waitInterval, 4*time.Since(asked))
		if waited := time.Since(start); waited >= nextNotice {
			why := fmt.Sprint(err)
			if err == nil {
				why = f.explainWait(ctx, cmd, c, results)
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "still waiting after %v: %s\n",
				waited.Round(time.Second), terminal.Escape(why))
			nextNotice = 2 * waited
		}
		if err := retry.Sleep(ctx, min(delay, time.Until(deadline))); err != nil {
			return nil, err
		}
	}
}

// useLogClock relates --from and --through to the log clock, which reads now. Records get their timestamps
// from that clock, and it may differ from this machine's.
func (f *waitFlags) useLogClock(cmd *cobra.Command, now record.Micros) error {
	f.onLogClock = true
	f.from.CountFrom(now)
	f.through.CountFrom(now)
	if f.from.Or(record.Beginning) >= *f.through.At {
		return cli.Usagef("--from must be before --through")
	}

	// Any record so far may have been acknowledged before --through, as this machine counts time.
	ahead := now.Sub(record.MicrosOf(time.Now()))
	if ahead > raftnode.ClockTolerance && f.through.Age == nil && *f.through.At < now {
		f.through.At = &now
		fmt.Fprintf(cmd.ErrOrStderr(), "the broker's log clock is %v ahead of this machine's clock, "+
			"so the command waits for all records that the broker has now\n", ahead.Round(time.Second))
	}
	return nil
}

func (f *waitFlags) ask(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client,
) (results []waitResult, _ error) {
	names := f.queues
	if len(names) == 0 {
		names = []string{""}
	}
	if f.flush && time.Since(f.flushed) >= protocol.FlushLifetime/2 {
		if err := f.requestFlush(ctx, c, names[0]); err != nil {
			return nil, err
		}
	}

	for _, name := range names {
		resp, err := c.Completeness(ctx, name)
		if err == nil && !f.onLogClock {
			err = f.useLogClock(cmd, resp.Now)
		}
		switch {
		case err != nil:
			return nil, err
		case len(resp.Queues) > 0:
		case name == "" && excludesQueues(ctx, c):
		case name == "":
			return nil, errors.New("no sink mirrors any queue that you may read: `queen sink list` shows the sinks")
		default:
			return nil, notMirroredError(name)
		}

		for _, q := range resp.Queues {
			r := f.resultOf(q)
			if q.Excluded && name != "" && r.Outcome != outcomeLoss {
				return nil, notMirroredError(name)
			}
			if q.Unconfirmed && (r.Outcome == outcomeWaiting || (f.flush && r.Outcome == outcomeLoss)) {
				return nil, sinkstate.ErrUnconfirmed
			}

			since := max(q.Since, q.UnknownBefore)
			if f.from.At == nil && since > 0 {
				why := "the queue has no window yet"
				if since == q.Since {
					why = "the sink began there (QUEEN_S3_START), was moved or resumed, or has dropped those days"
				}
				r.Since = since.ISO()
				r.Detail += "; records from before " + r.Since + " were not checked, because " + why
			}
			results = append(results, r)
		}
	}
	return results, nil
}

func notMirroredError(queue string) error {
	return fmt.Errorf("queue %q does not exist, or no sink mirrors it: "+
		"`queen sink list` shows the sinks, their queues and the excluded queues", queue)
}

// excludesQueues reports whether there is a sink, and an excluded queue. Having nothing to wait for is then
// no sign of a mistake in the settings.
func excludesQueues(ctx context.Context, c *adminclient.Client) bool {
	resp, _ := c.Sinks(ctx) // after an error, the caller reports that nothing is mirrored
	for _, relations := range resp.Relations {
		if slices.Contains(slices.Collect(maps.Values(relations)), sinkstate.Excluded) {
			return true
		}
	}
	return false
}

// resultOf returns the outcome for a queue, and what the user can do about it.
func (f *waitFlags) resultOf(q sinkstate.Completeness) waitResult {
	r := waitResult{Sink: q.Sink, Queue: q.Queue, tableBehind: q.TableBehind}
	r.Outcome, r.Detail = f.judge(q)
	_, hasLoss := q.FindLoss(f.from.Or(q.Since), *f.through.At)
	r.hasGaps = hasLoss && r.Outcome == outcomeComplete

	switch {
	case q.NameTooLong:
		r.advice = "a queue cannot be mirrored: use a shorter name, " +
			"or exclude the queue with `queen queue configure QUEUE sinkEnabled=false`"
	case q.Unattended != "":
		r.advice = q.ExplainUnattended()
	}

	r.safeFrom = max(q.Since, q.UnknownBefore)
	for _, loss := range q.Losses {
		if loss.From < *f.through.At && (!f.flush || !q.LossesAcknowledged) {
			r.safeFrom = max(r.safeFrom, loss.To)
		}
	}

	q.LossesAcknowledged = true
	ifAcknowledged, _ := f.judge(q)
	r.canAcknowledge = ifAcknowledged == outcomeComplete
	return r
}

func (f *waitFlags) judge(q sinkstate.Completeness) (outcome, detail string) {
	through := *f.through.At
	from := f.from.Or(q.Since)
	loss, hasLoss := q.FindLoss(from, through)
	switch {
	case q.NameTooLong:
		return outcomeFailed, "its name is too long for a bucket"
	case q.Relation == sinkstate.Paused && q.Through < through:
		return outcomePaused, "paused, and complete only through " + q.Through.ISO()
	case q.Stopped && q.Relation != sinkstate.Paused:
		return outcomeWaiting, "waits to be mirrored again"
	case q.Through < through && q.Unattended == sinkstate.OutputTables:
		return outcomeFailed, "the Iceberg table lacks windows that are in the lake, and no node publishes it"
	case q.Through < through && q.Unattended == sinkstate.OutputGlue:
		return outcomeFailed, "AWS Glue names an older version of the Iceberg table, and no node updates it"
	case q.Through < through && q.GlueBehind:
		return outcomeWaiting, "AWS Glue names an older version of the Iceberg table"
	case q.Through < through && q.TableBehind:
		return outcomeWaiting, "the Iceberg table lacks windows that are in the lake"
	case q.Through < through:
		return outcomeWaiting, "complete only through " + q.Through.ISO()
	case q.Since > 0 && (from < q.Since || through <= q.Since):
		return outcomeLoss, fmt.Sprintf("records from before %s may not be in this lake, because the sink "+
			"began there, was moved or resumed, or has dropped those days from the table", q.Since.ISO())
	case f.from.Or(through-1) < q.UnknownBefore:
		return outcomeLoss, fmt.Sprintf("this broker knows nothing about records from before %s, and has "+
			"written nothing of this queue to the lake yet", q.UnknownBefore.ISO())
	case hasLoss && f.flush && q.LossesAcknowledged:
		return outcomeComplete, "complete through " + q.Through.ISO() + exceptAcknowledged
	case hasLoss:
		span := "up to " + loss.To.ISO()
		if loss.From > 0 {
			span = "between " + loss.From.ISO() + " and " + loss.To.ISO()
		}
		return outcomeLoss, "records " + span + " may be lost, or are left out of the Iceberg table if there is one"
	}
	return outcomeComplete, "complete through " + q.Through.ISO()
}
