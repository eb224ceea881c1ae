package lake

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli"
)

const resumeHelp = `Continue mirroring after the last window of the lake.

After a restore or a loss of data, the bucket may hold windows that the broker does not know. The
sink then stops mirroring the queue, so that it overwrites nothing. This command moves the queue's
commit pointer to the lake's last window. "queen cluster confirm --original-stopped" does the same,
and names the queues that still need this command.

Records in the broker that are older than the end of that window are skipped, and never mirrored. So
the command first looks for these records in the lake: in the manifests, and if necessary in the
data objects. It resumes a queue only if the lake has all of them. Otherwise it lists the records
that may not be in the bucket. Save those records, and then repeat the command with --accept-loss.

A queue with sinkHistoryDays keeps its history, apart from the records that another cluster has added
to the lake, because this cluster repeats their offsets.

Make sure that no other broker writes to the same prefix. The command can be repeated, because it
changes a queue only if the lake is ahead of the broker. See
"queen docs recovery resume-the-lake".

` + cli.AdminTenantHelp

func newResumeCommand(environ []string) *cobra.Command {
	var req protocol.ResumeRequest
	cmd := cli.WithJSON(&cobra.Command{
		Use:     "resume",
		Short:   "Continue mirroring after the last window of the lake",
		Long:    resumeHelp,
		Example: "  queen lake resume --dry-run\n  queen lake resume --broker 10.0.0.1:6632 --queue orders",
		Args:    cobra.NoArgs,
	})
	cli.AddTenantFlag(cmd, &req.Tenant, "resume the sink of the tenant with this `UUID`, not the default tenant's")
	cmd.Flags().StringVar(&req.Queue, "queue", "", "resume only this queue")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "show which records would be skipped, and change nothing")
	cmd.Flags().BoolVar(&req.AcceptLoss, "accept-loss", false, "also skip records that may not be in the bucket")

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
		result, err := c.Resume(ctx, req)
		if err != nil {
			return err
		}
		err = cli.Report(cmd, result, func(w io.Writer) { printResume(w, result) })
		if slices.ContainsFunc(result.Queues, func(q protocol.ResumedQueue) bool { return q.Error != "" }) {
			return errors.New("some queues cannot be resumed")
		}
		return err
	}
	return cli.WithBroker(environ, cmd, do)
}

// printResume prints the result for each queue.
func printResume(w io.Writer, resp protocol.ResumeResponse) {
	resumed, skipped := "resumed", "skipped"
	if resp.DryRun {
		resumed, skipped = "would resume", "would skip"
	}
	presence := map[protocol.Presence]string{
		protocol.Present: "in the lake",
		protocol.Absent:  "NOT in the lake",
		protocol.Unknown: "may not be in the lake",
	}

	for _, q := range resp.Queues {
		if q.Error != "" {
			fmt.Fprintf(w, "queue %q: cannot resume: %s\n", q.Queue, q.Error)
		} else {
			fmt.Fprintf(w, "queue %q: the broker's last window is %d; %s after the lake's window %d, at %s\n",
				q.Queue, q.BrokerK, resumed, q.LakeK, q.TEnd)
			fmt.Fprintf(w, "  %s %d record(s) from before that time\n", skipped, q.SkippedRecords)
		}

		for _, r := range q.Skipped {
			fmt.Fprintf(w, "    partition %q: offsets %d to %d: %s\n", r.Partition, r.From, r.To, presence[r.InLake])
		}
		if more := q.SkippedRanges - len(q.Skipped); more > 0 {
			fmt.Fprintf(w, "    and %d more range(s)\n", more)
		}
	}

	for _, name := range resp.Absent {
		fmt.Fprintf(w, "queue %q: is in the lake, but not in this broker\n", name)
	}
	if len(resp.Absent) > 0 {
		fmt.Fprintln(w, "to continue such a queue's lake, create the queue and resume again, or resume it with "+
			"--queue NAME; to get its records back, see `queen docs operations start-again-without-the-data-directory`")
	}
	if resp.AbsentError != "" {
		fmt.Fprintf(w, "cannot name all queues that only the lake has (`queen lake stats` lists them): %s\n",
			resp.AbsentError)
	}

	switch {
	case len(resp.Queues) == 0 && len(resp.Absent) == 0:
		fmt.Fprintf(w, "nothing to resume: checked %d queue(s), and none is behind its lake\n", resp.Checked)
	case resp.DryRun:
		fmt.Fprintln(w, "dry run: nothing was changed")
	}
}
