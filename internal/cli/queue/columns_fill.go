package queue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/internal/sinkstate"
)

const fillHelp = `Give the typed columns their values for earlier records, in the queue's Iceberg table.

The sink rewrites the table's files that lack a column, from their payloads. The original objects
stay, so the bucket grows. The command first says by how much, and asks.

The fill runs in the broker, and survives restarts. Ctrl-C stops only the waiting: repeat the command
to follow the fill again. After --cancel, the files that the table already lists stay in it.

The status reports a column that lacks earlier values. If NULL is intended there, use --acknowledge.

A file that is missing, archived, unreadable or damaged, or has too large a record, stays as it is. The
command lists such files, and exits with 1. It also exits with 1 if someone else cancels the fill.

` + cli.AdminHelp

// refreshAdvice is there because a fill's snapshots have the operation replace, which claims that no value changes.
const refreshAdvice = "incremental readers skip a fill, so materialized views and incremental copies of the table " +
	"need a full refresh afterwards"

func newFillCommand(environ []string) *cobra.Command {
	var req protocol.FillRequest
	cmd := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:   "fill QUEUE",
		Short: "Fill the typed columns for earlier records in the Iceberg table",
		Long:  fillHelp,
		Example: "  queen queue columns fill orders\n" +
			"  queen queue columns fill orders --from 2026-01-31 --yes\n" +
			"  queen queue columns fill orders --cancel",
		Args: cli.ExactArgs(0, "QUEUE"),
	})))
	cmd.Flags().StringVar(&req.From, "from", "", "first UTC `day` to fill, such as 2026-01-31 (default: all days)")
	cmd.Flags().BoolVar(&req.Cancel, "cancel", false, "stop the fill that is running")
	acknowledges := cmd.Flags().Bool("acknowledge", false, "fill nothing, and accept NULL in the earlier rows")
	cmd.MarkFlagsMutuallyExclusive("from", "cancel", "acknowledge")

	run := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		req.Queue = args[0]
		if _, err := time.Parse(time.DateOnly, req.From); err != nil && req.From != "" {
			return cli.Usagef("--from is %q: it must be a date such as 2026-01-31", req.From)
		}

		f := filler{cmd: cmd, broker: c, req: req}
		do := f.fill
		if req.Cancel {
			do = f.cancel
		} else if *acknowledges {
			do = f.acknowledge
		}
		err := do(ctx)
		if e, ok := errors.AsType[*brokerhttp.Error](err); ok && e.Status == http.StatusNotFound {
			if q, queueErr := c.Queue(ctx, req.Queue); q == nil && queueErr == nil {
				return adminclient.QueueNotFound(req.Queue)
			}
			return fmt.Errorf("%w: a fill needs an upgraded broker, and its client port", err)
		}
		return err
	}
	return cli.WithBroker(environ, cmd, run)
}

// fillCommandLine returns the command that makes a request.
func fillCommandLine(cmd *cobra.Command, req protocol.FillRequest) string {
	var flags string
	if req.Cancel {
		flags = " --cancel"
	} else if req.From != "" {
		flags = " --from " + req.From
	}

	return commandLine(cmd, "queue columns fill", flags, req.Queue)
}

// filler is one run of "columns fill".
type filler struct {
	cmd    *cobra.Command
	broker *adminclient.Client
	req    protocol.FillRequest
}

func (f filler) fill(ctx context.Context) error {
	resp, err := f.broker.FillStatus(ctx, f.req.Queue)
	if err != nil {
		return err
	}
	if resp.Refusal != "" {
		return fmt.Errorf("cannot fill the table of queue %q: %s", f.req.Queue, resp.Refusal)
	}

	if f.isCovered(ctx, resp.Fill) {
		fmt.Fprintln(f.cmd.ErrOrStderr(), "following the fill that is already running")
	} else if err := f.confirm(ctx); err != nil {
		return err
	}

	// A running fill needs the request too. It ends the delay after a failure, and takes in any new column.
	resp, err = f.broker.Fill(ctx, f.req)
	outlook := "the fill may have started"
	if err == nil {
		outlook = "the fill goes on"
		resp, err = f.wait(ctx, resp)
	}

	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("stopped waiting, but %s. Follow it with `%s`, or stop it with `%s`",
			outlook, fillCommandLine(f.cmd, f.req),
			fillCommandLine(f.cmd, protocol.FillRequest{Queue: f.req.Queue, Cancel: true}))
	case err != nil:
		return err
	}

	if resp.Fill.Files > 0 {
		defer f.warnOfValues(ctx)
	}
	return f.report(resp)
}

// isCovered reports whether a fill is running that covers the requested days, and all columns of the queue. The
// request then adds no cost that the user would have to confirm.
func (f filler) isCovered(ctx context.Context, fill *sinkstate.FillProgress) bool {
	if !fill.Running() || fill.From > f.req.From {
		return false
	}
	if fill.Column == 0 { // the fill has yet to choose its columns
		return true
	}

	detail, err := readQueueDetail(ctx, f.broker, f.req.Queue)
	isNewer := func(c console.Column) bool { return c.State == console.ColumnPending || c.ID > fill.Column }
	return err == nil && !slices.ContainsFunc(detail.Columns, isNewer)
}

// confirm says what the fill will cost, and asks. If no file lacks a column, it does neither. The fill is still
// needed then, because a window without the column may be on its way into the table.
func (f filler) confirm(ctx context.Context) error {
	var resp protocol.FillResponse
	err := f.broker.Retry(ctx, func() (err error) {
		resp, err = f.broker.CountUnfilled(ctx, f.req.Queue, f.req.From)
		return err
	})

	out := f.cmd.ErrOrStderr()
	switch {
	case err != nil || !resp.HasTable:
		return err
	case resp.Unfilled == nil:
		fmt.Fprintln(out, "the table's metadata is missing, so the sink will build the table again, "+
			"and then copy every file that lacks a column")
	case resp.Unfilled.Files == 0:
		return nil
	default:
		f.printCost(resp.Unfilled.Files, resp.Unfilled.Bytes)
	}

	detail, err := readQueueDetail(ctx, f.broker, f.req.Queue)
	f.warnOfEffects(detail)
	f.warnOfExpiries(resp.Unfilled)
	mayHaveValues := func(c console.Column) bool {
		return c.NeedsFill || (resp.Unfilled != nil && !c.Automatic && resp.Unfilled.Columns[c.Name] > 0)
	}
	if err == nil && resp.Unfilled != nil && !slices.ContainsFunc(detail.Columns, mayHaveValues) {
		cli.Warnf(f.cmd, "these files lack only automatic columns, so their records may not have those fields at all")
	}
	return cli.Confirm(ctx, f.cmd, fmt.Sprintf("fill the table of queue %q", f.req.Queue))
}

func (f filler) printCost(files, bytes int64) {
	fmt.Fprintf(f.cmd.ErrOrStderr(), "the fill will read %s (%s), and add about as much to the bucket\n",
		human.Count(files, "file"), human.Bytes(bytes))
}

// warnOfExpiries warns if the fill may shorten the table's history. unfilled may be nil.
func (f filler) warnOfExpiries(unfilled *protocol.UnfilledFiles) {
	if unfilled != nil && unfilled.EarlyExpiries > 0 {
		cli.Warnf(f.cmd, "a table keeps only 1,000 snapshots, so the fill may push out the oldest %s. Time travel "+
			"to them then fails, and so does a stopped stream that needs them: start such streams first",
			human.Count(unfilled.EarlyExpiries, "snapshot"))
	}
}

// warnOfEffects says what a fill means for the readers of the table, and for expiry.
func (f filler) warnOfEffects(detail console.QueueDetail) {
	fmt.Fprintln(f.cmd.ErrOrStderr(), refreshAdvice)
	if days := tableDays(detail); days != "" {
		cli.Warnf(f.cmd, "the queue has sinkTableDays=%[1]s, but a lifecycle rule counts from the upload, so it "+
			"keeps filled records up to %[1]s days longer. To remove them on time, run `queen lake gc --delete` "+
			"daily", days)
	}
}

// tableDays returns the option sinkTableDays of a queue, or "" if it is not set.
func tableDays(detail console.QueueDetail) string {
	for _, o := range detail.Options {
		if o.Name == "sinkTableDays" && o.Value != o.Default {
			return terminal.Escape(o.Value)
		}
	}
	return ""
}

// warnOfValues prints the notices about the queue's columns, which include the values that the fill has rejected
// or rounded.
func (f filler) warnOfValues(ctx context.Context) {
	detail, err := readQueueDetail(ctx, f.broker, f.req.Queue)
	if err != nil {
		cli.Warnf(f.cmd, "cannot tell whether the columns accept all values, see `queen queue columns list`: %v", err)
	}
	printNotices(f.cmd.ErrOrStderr(), detail.Notices)
}

// report prints the outcome of a fill that has ended.
func (f filler) report(resp protocol.FillResponse) error {
	fill := resp.Fill
	again := fillCommandLine(f.cmd, f.req)
	// After a cancel, someone may have started a fill of fewer days.
	isCancelled := fill.State == sinkstate.FillCancelled || fill.From > f.req.From

	err := cli.Report(f.cmd, resp, func(w io.Writer) {
		if fill.Files == 0 && fill.SkippedFiles == 0 && !isCancelled {
			fmt.Fprintf(w, "nothing to do: in the table of queue %q, no file%s lacks a column\n",
				f.req.Queue, fromDay(f.req.From))
			return
		}
		fmt.Fprintf(w, "filled %s (%s)%s in the table of queue %q\n",
			human.Count(fill.Files, "file"), human.Bytes(fill.Bytes), fromDay(fill.From), f.req.Queue)
		printSkipped(w, fill)
	})

	switch {
	case isCancelled:
		return fmt.Errorf("the fill was cancelled. To continue it, run `%s`", again)
	case fill.SkippedFiles > 0:
		return fmt.Errorf("%s could not be filled. Restore any file that is missing, archived or damaged, let the "+
			"sink read any that the store refuses, and run `%s` again. "+
			"If a file is gone for good, see `queen docs lake repair-a-table`. For a record that is too "+
			"large, query a view from `queen lake ddl --broker`, which computes the columns from the payload",
			human.Count(fill.SkippedFiles, "file"), again)
	}
	return err
}

func fromDay(day string) string {
	if day == "" {
		return ""
	}
	return " from " + day + " on"
}

func printSkipped(w io.Writer, fill *sinkstate.FillProgress) {
	for _, file := range fill.Skipped {
		fmt.Fprintf(w, "skipped %s: %s\n", terminal.Escape(file.Key), terminal.Escape(file.Reason))
	}
	if more := fill.SkippedFiles - int64(len(fill.Skipped)); more > 0 {
		fmt.Fprintf(w, "and %d more, which are in the log of the node that owns the queue\n", more)
	}
}

func (f filler) cancel(ctx context.Context) error {
	before, err := f.broker.FillStatus(ctx, f.req.Queue)
	if err != nil {
		return err
	}
	resp, err := f.broker.Fill(ctx, f.req)
	if err != nil {
		return err
	}

	return cli.Report(f.cmd, resp, func(w io.Writer) {
		if !before.Fill.Running() || resp.Fill == nil || resp.Fill.State != sinkstate.FillCancelled {
			fmt.Fprintf(w, "no fill of queue %q is running: nothing was changed\n", f.req.Queue)
			return
		}
		fmt.Fprintf(w, "cancelled the fill of queue %q after %s. To continue it, run: %s\n",
			f.req.Queue, human.Count(resp.Fill.Files, "file"),
			fillCommandLine(f.cmd, protocol.FillRequest{Queue: f.req.Queue, From: resp.Fill.From}))
	})
}

// acknowledge ends the problem about the columns that lack values now.
func (f filler) acknowledge(ctx context.Context) error {
	detail, err := readQueueDetail(ctx, f.broker, f.req.Queue)
	if err != nil {
		return err
	}
	for _, c := range detail.Columns {
		if c.NeedsFill {
			f.req.Acknowledge = append(f.req.Acknowledge, c.Name)
		}
	}

	var resp protocol.FillResponse
	text := fmt.Sprintf("no column of queue %q needs a fill: nothing was changed", f.req.Queue)
	if len(f.req.Acknowledge) == 0 {
		resp, err = f.broker.FillStatus(ctx, f.req.Queue)
	} else {
		resp, err = f.broker.Fill(ctx, f.req)
		text = fmt.Sprintf("acknowledged that the table of queue %q has NULL for earlier records in: %s",
			f.req.Queue, strings.Join(f.req.Acknowledge, ", "))
	}
	if err != nil {
		return err
	}
	return cli.Report(f.cmd, resp, func(w io.Writer) { fmt.Fprintln(w, text) })
}
