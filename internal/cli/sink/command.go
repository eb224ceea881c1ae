// Package sink has the command "queen sink", which manages the registered sinks.
//
// Tests: go test ./internal/cli/root
package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/lake"
	"queen/internal/cli/terminal"
	"queen/internal/health"
	"queen/internal/sinkstate"
)

const listSinksHelp = `List the registered sinks, with their queues and the time at which those queues were registered.

A sink is registered when it is first configured, and stays registered while it is off. Retention
keeps the records that a registered sink has not mirrored, unless the queue sets a limit. If a limit
or a delete removes such records, the lake lists them as lost.`

const unregisterHelp = `End the registration of a sink that is gone for good, or stop mirroring one queue.

Retention and deletes then no longer wait for the sink. The lake stays as it is. If the queues have
records that are not in the lake, the command changes nothing. Add --abandon to leave those records
out of the lake.

To stop mirroring a queue without a restart, pause it with sinkEnabled=false, and name it in --queue.
The queue is then excluded from all sinks. This also works with a tenant's API key, or with --tenant.

Otherwise, --queue unregisters one entry that you have removed from QUEEN_S3_QUEUES: a name or a
pattern, as "queen sink list" shows it. First restart every node with the new settings, because a
node with the old settings would register the sink again.

After you have turned QUEEN_S3_ICEBERG off on every node, use --tables. The status then no longer
expects the Iceberg tables to keep up with the lake. --markers does the same for
QUEEN_S3_HOUR_MARKERS, and --glue for QUEEN_S3_GLUE_DATABASE.

To unregister a tenant's sink, use "queen tenant sink delete" instead.

` + cli.AdminHelp

const acknowledgeHelp = `Confirm that you know of a loss, and end its problem in "queen status".

The status reports a loss until it is acknowledged, even after a restart, after the queue was deleted,
and after the sink was unregistered. One command acknowledges one problem:

  records_lost      Records were removed before the sink had mirrored them. This is the default.
  table_incomplete  An Iceberg table leaves out records or windows that were mirrored.
  lake_emptied      The bucket has lost committed windows. Afterwards, retention and deletes no
                    longer keep the broker's copy of their records, which may be the only one.

Without --through, the command only lists the losses, and prints the commands that acknowledge them.
A queue that loses more records after the time in --through keeps all of its losses unacknowledged.

` + cli.AdminTenantHelp

const concurrencyHelp = `Override QUEEN_S3_FETCH_CONCURRENCY on all nodes, without a restart.

The override applies to the sinks of all tenants. Windows that are being written, at most two per
queue, finish with the old value. The override stays until you clear it, even across restarts.

A node's cores and memory budget limit the override, just as they limit the setting. One core stays
free while pushes arrive. "queen status" shows the value in force, and the throughput in MB/s.

` + cli.AdminHelp

// NewCommand returns the command "queen sink".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:        "sink",
		Aliases:    []string{"sinks"},
		SuggestFor: []string{"flush"},
		Short:      "List, flush, tune, move and unregister sinks, and acknowledge their losses",
		Example:    "  queen sink list",
	}

	list := cli.WithJSON(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the registered sinks",
		Long:    listSinksHelp,
		Example: "  queen sink list",
		Args:    cobra.NoArgs,
	})

	unregister := cli.WithJSON(&cobra.Command{
		Use:     "unregister SINK",
		Short:   "End the registration of a sink that is gone for good, or stop mirroring one queue",
		Long:    unregisterHelp,
		Example: "  queen sink unregister default\n  queen sink unregister default --queue clicks",
		Args:    cli.ExactArgs(0, "SINK"),
	})
	unregister.Flags().String("queue", "", "only this paused queue, or this `NAME` or pattern of the settings")
	var tenant string
	cli.AddTenantFlag(unregister, &tenant, "the paused queue belongs to the tenant with this `UUID`")
	unregister.Flags().Bool("tables", false, "end only the registration of the sink's Iceberg tables")
	unregister.Flags().Bool("markers", false, "end only the registration of the sink's hour markers")
	unregister.Flags().Bool("glue", false, "end only the registration of the sink's Glue database")
	unregister.Flags().Bool("abandon", false, "unregister even if some records are not in the bucket yet")

	concurrency := cli.WithJSON(&cobra.Command{
		Use:     "concurrency [N]",
		Short:   "Override the fetch concurrency of the whole cluster",
		Long:    concurrencyHelp,
		Example: "  queen sink concurrency 1\n  queen sink concurrency --clear",
		Args:    cli.ExactArgs(1),
	})
	concurrency.Flags().Bool("clear", false, "remove the override, so that each node uses its own setting again")

	parent.AddCommand(
		cli.WithBroker(environ, cli.WithAll(list), listSinks),
		lake.NewFlushCommand(environ),
		cli.WithBroker(environ, concurrency, overrideConcurrency),
		newMoveCommand(environ),
		newRemirrorCommand(environ),
		cli.WithBroker(environ, unregister,
			func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
				return unregisterSink(ctx, cmd, c, sinkstate.UnregisterRequest{Sink: args[0], Tenant: tenant})
			}),
		newAcknowledgeCommand(environ),
	)
	return parent
}

func newAcknowledgeCommand(environ []string) *cobra.Command {
	var req protocol.AcknowledgeRequest
	cmd := cli.WithJSON(&cobra.Command{
		Use:   "acknowledge SINK",
		Short: "List a sink's lost records, or acknowledge them",
		Long:  acknowledgeHelp,
		Example: "  queen sink acknowledge default\n" +
			"  queen sink acknowledge default --problem records_lost --through 2026-01-31T12:00:00.000000Z",
		Args: cli.ExactArgs(0, "SINK"),
	})
	cli.AddTenantFlag(cmd, &req.Tenant, "the sink belongs to the tenant with this `UUID`, not to the default tenant")
	cmd.Flags().StringVar((*string)(&req.Problem), "problem", "", "only the losses of this `PROBLEM` of the status")
	cmd.Flags().StringVar(&req.Queue, "queue", "", "only the losses of the queue with this `NAME`")
	cmd.Flags().StringVar(&req.Through, "through", "", "acknowledge the losses up to this `TIME` from the status")

	acknowledge := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		req.Sink = args[0]
		resp, err := c.AcknowledgeLosses(ctx, req)
		if err != nil {
			return err
		}

		// A mistyped name has no losses either. The route of the sinks lists only the caller's own.
		if resp.AcknowledgedRecords+resp.AcknowledgedWindows == 0 && len(resp.Remaining) == 0 && req.Tenant == "" {
			registered, err := c.Sinks(ctx)
			if err != nil {
				return err
			}
			if _, found := sinkstate.Registrations(registered.Sinks).Find(req.Sink); !found {
				return fmt.Errorf("sink %q is not registered, and has no losses: `queen sink list` shows the sinks",
					req.Sink)
			}
		}

		err = cli.Report(cmd, resp, func(w io.Writer) { printLosses(w, req, resp) })
		switch {
		case err != nil || req.Through == "" || len(resp.Remaining) == 0:
			return err
		case slices.Contains(lossProblems(resp), cmp.Or(req.Problem, protocol.LossRecords)):
			return errors.New("more records have been lost since that time")
		}
		return errors.New("other problems are left, because the command acknowledges only records_lost unless " +
			"--problem names another")
	}
	return cli.WithBroker(environ, cmd, acknowledge)
}

func printLosses(w io.Writer, req protocol.AcknowledgeRequest, resp protocol.AcknowledgeResponse) {
	if req.Through != "" {
		fmt.Fprintf(w, "acknowledged %s\n", countLosses(resp.AcknowledgedRecords, resp.AcknowledgedWindows))
	}
	if len(resp.Remaining) == 0 {
		text := fmt.Sprintf("sink %q has no unacknowledged losses", req.Sink)
		if req.Problem != "" {
			text += " of the problem " + string(req.Problem)
		}
		if req.Queue != "" {
			text += fmt.Sprintf(" in queue %q", req.Queue)
		}
		fmt.Fprintln(w, text)
		return
	}

	t := terminal.NewTable(w, "QUEUE", "RECORDS", "PROBLEM", "LAST LOSS")
	for _, loss := range resp.Remaining {
		records := fmt.Sprint(loss.Records)
		switch {
		case loss.Windows > 0 && loss.TableOnly:
			records = "all of " + human.Count(loss.Windows, "window")
		case loss.Windows > 0: // the sink has looked only for the last of them
			records = "up to " + human.Count(loss.Windows, "window")
		}
		t.Row(loss.Queue, records, string(loss.Problem), loss.Last)
	}
	t.Flush()

	fmt.Fprintf(w, "%s are unacknowledged.\n", countLosses(resp.RemainingRecords, resp.RemainingWindows))
	req.Through = resp.Through
	for _, req.Problem = range lossProblems(resp) {
		goal := "acknowledge " + cmp.Or(string(req.Problem), "them")
		if req.Problem == protocol.LossEmptied {
			goal += ", and give up what may be the only copy of these records"
		}
		fmt.Fprintf(w, "To %s, run:\n  %s\n", goal, health.AcknowledgeCommand(req))
	}
}

// lossProblems returns the problems of the losses that are left, sorted.
func lossProblems(resp protocol.AcknowledgeResponse) (problems []protocol.LossProblem) {
	for _, loss := range resp.Remaining {
		problems = append(problems, loss.Problem)
	}
	slices.Sort(problems)
	return slices.Compact(problems)
}

func countLosses(records, windows int64) string {
	switch {
	case windows == 0:
		return fmt.Sprintf("%d lost record(s)", records)
	case records == 0:
		return fmt.Sprintf("%d missing window(s)", windows)
	}
	return fmt.Sprintf("%d lost record(s) and %d missing window(s)", records, windows)
}

func overrideConcurrency(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	clearing, _ := cmd.Flags().GetBool("clear")
	if clearing == (len(args) == 1) {
		return cli.Usagef("give either a number or --clear; `queen status` shows the current fetch concurrency")
	}

	if clearing {
		resp, err := c.ClearFetchConcurrency(ctx)
		if err != nil {
			return err
		}
		return cli.Report(cmd, resp, func(w io.Writer) {
			fmt.Fprintln(w, "override cleared: new windows use each node's QUEEN_S3_FETCH_CONCURRENCY")
		})
	}

	n, err := strconv.Atoi(args[0])
	if err != nil {
		return cli.Usagef("the fetch concurrency must be a whole number, not %q", args[0])
	}
	resp, err := c.SetFetchConcurrency(ctx, n)
	if err != nil {
		return err
	}
	return cli.Report(cmd, resp, func(w io.Writer) {
		fmt.Fprintf(w, "fetch concurrency set to %d on every node, until `%s`\n",
			n, cli.CommandLine(cmd, "sink concurrency --clear"))
		if resp.Node != nil {
			fmt.Fprintln(w, describeConcurrency(*resp.Node))
		}
	})
}

// describeConcurrency says how many workers the node that responded will use, and what limits them.
func describeConcurrency(c protocol.NodeConcurrency) string {
	text := fmt.Sprint("this node will use ", c.Effective)
	switch c.LimitedBy {
	case protocol.LimitedByCores:
		text += ", limited by its cores"
	case protocol.LimitedByMemory:
		text += ", limited by its memory budget (QUEEN_S3_MEMORY_MB)"
	}
	if c.UnderPushes < c.Effective {
		text += fmt.Sprintf(", and %d while pushes arrive", c.UnderPushes)
	}
	return text
}

func listSinks(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
	resp, err := c.Sinks(ctx)
	if err != nil {
		return err
	}
	return cli.Report(cmd, resp.Sinks, func(w io.Writer) { printSinks(cmd, w, resp) })
}

func unregisterSink(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client, req sinkstate.UnregisterRequest,
) error {
	req.Queue = cmd.Flag("queue").Value.String()
	req.Tables, _ = cmd.Flags().GetBool("tables")
	req.Markers, _ = cmd.Flags().GetBool("markers")
	req.Glue, _ = cmd.Flags().GetBool("glue")
	req.Abandon, _ = cmd.Flags().GetBool("abandon")
	if len(req.Outputs()) == 0 && req.Tenant == "" {
		cli.WarnAboutHistory(cmd, cli.HistoryQueuesOf(ctx, c, req.Sink, req.Queue),
			"its history ends with this sink, and retention no longer waits for the lake")
	}

	resp, err := c.Unregister(ctx, req)
	isAboutQueue := req.Queue != "" && len(req.Outputs()) == 0
	if isAboutQueue && brokerhttp.HasStatus(err, http.StatusForbidden) { // a tenant has a route of its own
		resp, err = c.Exclude(ctx, protocol.ExcludeRequest{
			Sink: req.Sink, Queue: req.Queue, Tenant: req.Tenant, Abandon: req.Abandon,
		})
	}
	if err != nil {
		return err
	}
	return cli.Report(cmd, resp.Sinks, func(w io.Writer) {
		if resp.Relations[req.Sink][req.Queue] == sinkstate.Excluded {
			fmt.Fprintf(w, "queue %q is excluded: nothing waits for a sink any more\n", req.Queue)
		} else {
			fmt.Fprintln(w, "unregistered")
		}
		printSinks(cmd, w, resp)
	})
}

func printSinks(cmd *cobra.Command, w io.Writer, resp protocol.SinksResponse) {
	if len(resp.Sinks) == 0 {
		fmt.Fprintln(w, "no sink is registered")
		return
	}

	t := terminal.NewTable(w, "SINK", "LAKE", "START", "SINCE", "QUEUES")
	for _, r := range resp.Sinks {
		for _, s := range r.Selections {
			// A pattern has a row of its own, because its exclusions follow it after a comma.
			names := slices.DeleteFunc(slices.Clone(s.Names()), sinkstate.IsPattern)
			rows := slices.DeleteFunc(slices.Clone(s.Names()), func(n string) bool { return !sinkstate.IsPattern(n) })
			if names, omitted := cli.Shorten(cmd, names, nil); len(names) > 0 {
				var text strings.Builder
				cli.PrintOmitted(&text, omitted, "queues", "")
				rows = append(rows, strings.TrimSpace(strings.Join(names, ",")+" "+text.String()))
			}
			for _, queues := range rows {
				t.Row(r.Name, r.Lake, s.Start, s.Since.ISO(), queues)
			}
		}
	}
	t.Flush()

	var on, paused, off []string
	for _, queue := range slices.Sorted(maps.Keys(resp.Options)) {
		o := resp.Options[queue]
		isPaused := func(r sinkstate.Registration) bool { return resp.Relations[r.Name][queue] == sinkstate.Paused }
		switch {
		case slices.ContainsFunc(resp.Sinks, isPaused):
			option := "sinkEnabled=false"
			if o.Enabled == nil {
				option = "no sinkEnabled"
			}
			paused = append(paused, fmt.Sprintf("queue %q has %s since %s (paused)", queue, option, o.Since.ISO()))
		case o.Enabled != nil && *o.Enabled:
			on = append(on, fmt.Sprintf("queue %q has sinkEnabled=true since %s", queue, o.Since.ISO()))
		case o.Enabled != nil:
			off = append(off, fmt.Sprintf("queue %q has sinkEnabled=false since %s (excluded)", queue, o.Since.ISO()))
		case o.ByNameOnly:
			off = append(off, fmt.Sprintf("queue %q was created as a compacted Kafka topic, so no pattern selects it",
				queue))
		}
	}
	cli.PrintLines(cmd, w, on, "queues with sinkEnabled=true")
	cli.PrintLines(cmd, w, paused, "paused queues")
	cli.PrintLines(cmd, w, off, "queues that are excluded, or that no pattern selects")
}
