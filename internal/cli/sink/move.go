package sink

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
)

const moveHelp = `Move a sink to another lake.

From its first commit on, a sink's name belongs to one bucket and prefix. To change them, restart
every node with the new QUEEN_S3_ENDPOINT, QUEEN_S3_BUCKET and QUEEN_S3_PREFIX. The nodes then serve
clients but mirror nothing, until you say what the new lake gets:

  --continue   only the records that are not in the old lake
  --again      also the records of the old lake that the log still has

Window numbers continue in both cases, and the old lake stays as it is. A tenant's sink needs no
command: it continues in the lake of its new settings. See "queen docs operations change-the-lake".

` + cli.AdminHelp

const remirrorHelp = `Mirror a queue again, for example in another format.

The command first says how many records exist only in the lake. Those records are not mirrored
again, so copy them elsewhere if you need them. It then stops the queue and its table, and lists
their directories in the lake. Empty these directories yourself, because the sink deletes nothing.

The sink waits about two and a half minutes for requests that are still on their way. Once the
directories are empty, it mirrors what the log still has, from the sink's start position on, with
the current settings. An explicit QUEEN_S3_START=earliest adds the records that "latest" skipped.
Window numbers continue. Retention keeps the records until they are mirrored, unless the queue sets a
limit. See "queen docs operations mirror-a-queue-again".

` + cli.AdminTenantHelp

// newViews begins the advice for the saved views of a lake that the sink writes again.
const newViews = `when the sink has caught up, generate your SQL views again with "queen lake ddl", because `

func newMoveCommand(environ []string) *cobra.Command {
	var req protocol.MoveRequest
	var continuing, again bool
	cmd := cli.WithConfirmation(cli.WithJSON(&cobra.Command{
		Use:     "move SINK",
		Short:   "Move a sink to the lake in the nodes' settings",
		Long:    moveHelp,
		Example: "  queen sink move default --again --dry-run\n  queen sink move default --continue",
		Args:    cli.ExactArgs(0, "SINK"),
	}))
	cmd.Flags().BoolVar(&continuing, "continue", false, "mirror only the records that are not in the old lake")
	cmd.Flags().BoolVar(&again, "again", false, "mirror again what the log still has")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "show what the new lake would lack, and change nothing")

	run := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		if continuing == again {
			return cli.Usagef("give either --continue (only new records go to the new lake) or --again " +
				"(all records that the log still has)")
		}

		req.Sink = args[0]
		req.Mode = protocol.MoveContinue
		if again {
			req.Mode = protocol.MoveAgain
		}

		cli.WarnAboutHistory(cmd, cli.HistoryQueuesOf(ctx, c, req.Sink, ""), cli.HistoryBeginsAgain)
		if !req.DryRun && !cli.IsConfirmed(cmd) {
			trial := req
			trial.DryRun = true
			resp, err := c.MoveSink(ctx, trial)
			if err != nil {
				return err
			}
			printLeftBehind(cmd.ErrOrStderr(), resp)
			change := fmt.Sprintf("move sink %q to %s", req.Sink, resp.To.Describe())
			if err := cli.Confirm(ctx, cmd, change); err != nil {
				return err
			}
			req.To = resp.To.Lake
		}

		resp, err := c.MoveSink(ctx, req)
		if err != nil {
			return err
		}

		return cli.Report(cmd, resp, func(w io.Writer) {
			printLeftBehind(w, resp)
			if resp.DryRun {
				fmt.Fprintf(w, "dry run: sink %q would move to %s\n", req.Sink, resp.To.Describe())
			} else {
				fmt.Fprintf(w, "sink %q has moved to %s\n", req.Sink, resp.To.Describe())
				fmt.Fprintln(w, newViews+"saved views still read the old lake")
			}
		})
	}
	return cli.WithBroker(environ, cmd, run)
}

func printLeftBehind(w io.Writer, resp protocol.MoveResponse) {
	for _, q := range resp.Queues {
		printContents(w, q, resp.From.Lake)
	}
}

func printContents(w io.Writer, q protocol.QueueContents, lake string) {
	if q.UncountedWindows > 0 {
		fmt.Fprintf(w, "queue %q: an unknown number of records (at least %d) only in %s, because windows 1 to %d "+
			"are from before a move, a resume or the current pause\n", q.Queue, q.OnlyInLake, lake, q.UncountedWindows)
		return
	}
	fmt.Fprintf(w, "queue %q: %s only in %s, and %d to be mirrored again\n",
		q.Queue, human.Count(q.OnlyInLake, "record"), lake, q.Again)
}

func newRemirrorCommand(environ []string) *cobra.Command {
	var req protocol.RemirrorRequest
	cmd := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "remirror QUEUE",
		Short:   "Mirror a queue again, once its part of the lake is empty",
		Long:    remirrorHelp,
		Example: "  queen sink remirror orders --dry-run\n  queen sink remirror orders",
		Args:    cli.ExactArgs(0, "QUEUE"),
	})))
	cli.AddTenantFlag(cmd, &req.Tenant, "use the sink of the tenant with this `UUID`, not the default tenant's")
	cmd.Flags().StringVar(&req.Sink, "sink", "", "the `NAME` of the sink, if several are registered")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "count the records, and change nothing")

	run := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		req.Queue = args[0]
		cli.WarnAboutHistory(cmd, cli.HistoryQueues(ctx, c, req.Tenant, req.Queue), cli.HistoryBeginsAgain)
		if !req.DryRun && !cli.IsConfirmed(cmd) {
			trial := req
			trial.DryRun = true
			resp, err := c.Remirror(ctx, trial)
			if err != nil {
				return err
			}
			printContents(cmd.ErrOrStderr(), resp.QueueContents, "the lake")
			change := fmt.Sprintf("stop mirroring queue %q until its part of the lake is empty", req.Queue)
			if err := cli.Confirm(ctx, cmd, change); err != nil {
				return err
			}
		}

		resp, err := c.Remirror(ctx, req)
		if err != nil {
			return err
		}

		return cli.Report(cmd, resp, func(w io.Writer) {
			printContents(w, resp.QueueContents, "the lake")
			if resp.DryRun {
				fmt.Fprintln(w, "dry run: nothing was changed; you would have to empty these directories:")
			} else {
				fmt.Fprintln(w, "the queue is paused, and is mirrored again once you have emptied these directories:")
			}
			for _, dir := range resp.Directories {
				fmt.Fprintln(w, "  "+dir)
			}
			if !resp.DryRun {
				fmt.Fprintln(w, newViews+"the queue's automatic columns may change")
			}
		})
	}
	return cli.WithBroker(environ, cmd, run)
}
