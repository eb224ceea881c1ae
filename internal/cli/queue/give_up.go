package queue

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

const giveUpHelp = `Give up the records of a queue that no node can read. This cannot be undone.

Sinks and consumers wait at a damaged record until a node has a good copy. The command first tries
to repair the queue, and lists the records that are damaged on every node. It gives up only those,
and it fails if a member of the cluster cannot be asked. It also fails if a node can still be rebuilt
from its raft log, which loses nothing.

Consumers and fetches then pass over the records, and the lake lists them as lost. A sink that was
stuck first waits about two and a half minutes for requests that are still on their way. See
"queen docs operations records-that-no-node-can-read".

` + cli.AdminTenantHelp

func newGiveUpCommand(environ []string) *cobra.Command {
	var req protocol.GiveUpRequest
	cmd := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "give-up QUEUE",
		Short:   "Give up the records of a queue that no node can read",
		Long:    giveUpHelp,
		Example: "  queen queue give-up orders --dry-run\n  queen queue give-up orders",
		Args:    cli.ExactArgs(0, "QUEUE"),
	})))
	cli.AddTenantFlag(cmd, &req.Tenant, "use the queue of the tenant with this `UUID`, not the default tenant's")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "list the records, and give up nothing")
	cmd.Flags().BoolVar(&req.Force, "force", false, "give up the records even if a node's raft log still has them")

	run := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		req.Queue = args[0]
		first := req
		first.DryRun = req.DryRun || !cli.IsConfirmed(cmd)
		resp, err := c.GiveUp(ctx, first)
		if err != nil {
			return err
		}

		if first.DryRun && !req.DryRun && resp.Records > 0 {
			printUnreadable(cmd.ErrOrStderr(), resp)
			change := fmt.Sprintf("give up %s of queue %q", human.Count(resp.Records, "record"), req.Queue)
			if err := cli.Confirm(ctx, cmd, change); err != nil {
				return err
			}
			req.Records = resp.Records
			if resp, err = c.GiveUp(ctx, req); err != nil {
				return err
			}
		}

		return cli.Report(cmd, resp, func(w io.Writer) {
			if resp.Records == 0 {
				fmt.Fprintf(w, "queue %q has no record to give up\n", req.Queue)
				return
			}

			if req.Records == 0 { // otherwise the question has shown the table
				printUnreadable(w, resp)
			}
			verb := "gave up"
			if resp.DryRun {
				verb = "dry run: would give up"
			}
			fmt.Fprintf(w, "%s %s of queue %q\n", verb, human.Count(resp.Records, "record"), req.Queue)
		})
	}
	return cli.WithBroker(environ, cmd, run)
}

func printUnreadable(w io.Writer, resp protocol.GiveUpResponse) {
	t := terminal.NewTable(w, "PARTITION", "FROM", "TO", "RECORDS")
	for _, r := range resp.Ranges {
		t.Row(r.Partition, r.From, r.To, r.To-r.From+1)
	}
	t.Flush()
}
