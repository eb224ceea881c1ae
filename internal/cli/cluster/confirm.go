package cluster

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli"
)

const confirmHelp = `Say whether a restored or recovered cluster replaces the original, or is a copy of it.

A cluster is unconfirmed after a restore or a forced recovery, and after it has started empty and
continued from another cluster's lake. It serves clients, but no sink runs, and retention removes
nothing. This command ends that, with one of two answers.

After a restore or a forced recovery, tenants' API keys from before it are locked. Either answer
unlocks them, so first repeat the revocations, suspensions and deletions that the recovery has undone.

--original-stopped: the original is stopped for good. The sinks continue. If the original does
still run, both clusters write to one lake and ruin it.
The answer is refused if the original has written its roster after this cluster began, and in the
last 90 seconds. Only an original with a history does that, every 45 seconds.
Once the answer is accepted, the command does what "queen lake resume" does, for the sinks of all
tenants and for at most two minutes. It never accepts a loss. For each queue or sink that is left,
it prints the reason and the command to run. The exit code is 0 even then, because the cluster is
confirmed.

--copy: the original goes on running, as in a drill. All sinks are removed from this cluster, with
the settings and secrets of tenants' sinks. The copy may then get a lake of its own, but never a lake
or a Glue database of the original.

After either answer, retention removes the expired records that no sink waits for. That may be all
records of an old backup, so first raise the retention of the queues that you want to keep.

A single sink is unconfirmed if its lake has windows before it has written any. It copies every
queue that it selects once you answer --original-stopped, so first follow the advice of
"queen status". A tenant's sink needs --tenant.

An answer can be repeated, but not changed. Repeating --original-stopped repeats the resume. See
"queen docs recovery confirm-the-cluster".

` + cli.AdminHelp

// confirmReport is the output of --json.
type confirmReport struct {
	protocol.ConfirmResponse
	Sinks []sinkResume `json:"sinks,omitempty"`
}

func newConfirmCommand(environ []string) *cobra.Command {
	var originalStopped, isCopy bool
	var tenant string
	cmd := cli.WithJSON(&cobra.Command{
		Use:     "confirm --original-stopped | --copy",
		Short:   "Say whether a restored cluster replaces the original, or is a copy",
		Long:    confirmHelp,
		Example: "  queen cluster confirm --original-stopped\n  queen cluster confirm --copy --broker drill:6632",
		Args:    cobra.NoArgs,
	})
	cmd.Flags().BoolVar(&originalStopped, "original-stopped", false, "the original is stopped, so the sinks continue")
	cmd.Flags().BoolVar(&isCopy, "copy", false, "this is a copy, so all its sinks are removed")
	cli.AddTenantFlag(cmd, &tenant, "confirm only the sink of the tenant with this `UUID`")

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
		if originalStopped == isCopy {
			return cli.Usagef("give one answer: --original-stopped if this cluster replaces the original, " +
				"or --copy if the original goes on running")
		}

		req := protocol.ConfirmRequest{Answer: protocol.AnswerOriginalStopped, Tenant: tenant}
		if isCopy {
			req.Answer = protocol.AnswerCopy
		}
		resp, err := c.Confirm(ctx, req)
		if err != nil {
			return err
		}

		if !cli.WantsJSON(cmd) { // at once, because the resume may take minutes
			fmt.Fprintln(cmd.OutOrStdout(), describeConfirmation(resp))
		}
		report := confirmReport{ConfirmResponse: resp}
		if isCopy {
			return cli.Report(cmd, report, func(io.Writer) {})
		}
		report.Sinks = resumeSinks(ctx, cmd, c, resp.Tenant)
		return cli.Report(cmd, report, func(w io.Writer) { printResumes(w, report.Sinks) })
	}
	return cli.WithBroker(environ, cmd, do)
}

func describeConfirmation(resp protocol.ConfirmResponse) string {
	switch {
	case resp.Tenant != "" && resp.Repeated:
		return "the sink is already confirmed"
	case resp.Tenant != "":
		return "confirmed: the sink continues its lake"
	case resp.Repeated:
		return "the cluster is already confirmed with --" + string(resp.Answer)
	case resp.Answer == protocol.AnswerCopy:
		return "confirmed as a copy: the original's sinks are removed, and retention resumes"
	}
	return "confirmed: the sinks continue, and retention resumes"
}
