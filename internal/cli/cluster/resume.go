package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/cli"
	"queen/internal/console"
	"queen/internal/health"
	"queen/stages/record"
)

const (
	// resumeTimeout limits the resumes of all sinks together, because a bucket may hang.
	resumeTimeout        = 2 * time.Minute
	maxConcurrentResumes = 16
)

// sinkResume is the outcome of the resume that follows a confirmation, for one tenant's sink.
type sinkResume struct {
	Tenant  record.TenantID `json:"tenant"`
	Checked int             `json:"checked"` // number of queues
	Resumed []string        `json:"resumed,omitempty"`
	Pending []pendingResume `json:"pending,omitempty"`
}

// pendingResume is a resume that is left to the operator.
type pendingResume struct {
	Queue   string `json:"queue,omitempty"` // empty means the whole sink
	Reason  string `json:"reason"`
	Command string `json:"command"`
}

// resumeSinks resumes each queue whose lake is ahead, unless that could lose a record. All failures are in the result.
// tenant is a UUID, or "" for the sinks of all tenants.
func resumeSinks(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, tenant string) []sinkResume {
	ctx, cancel := context.WithTimeoutCause(ctx, resumeTimeout, fmt.Errorf("no result within %v", resumeTimeout))
	defer cancel()

	// Unlike GET /status, the overview also lists the sinks that have not started yet.
	var overview console.Overview
	if err := c.ConsoleOverview(ctx, nil, &overview); err != nil {
		id, _ := record.ParseTenantID(cmp.Or(tenant, record.DefaultTenant.String()))
		return []sinkResume{{Tenant: id, Pending: []pendingResume{{
			Reason:  fmt.Sprintf("cannot list the sinks: %v", err),
			Command: cli.CommandLine(cmd, "cluster confirm --original-stopped") + tenantFlag(id),
		}}}}
	}
	sinks := slices.CompactFunc(overview.Sinks, func(a, b health.Sink) bool { return a.Tenant == b.Tenant })
	sinks = slices.DeleteFunc(sinks, func(s health.Sink) bool { return tenant != "" && s.Tenant.String() != tenant })

	results := make([]sinkResume, len(sinks))
	var group errgroup.Group
	group.SetLimit(maxConcurrentResumes)
	for i, sink := range sinks {
		command := cli.CommandLine(cmd, "lake resume") + tenantFlag(sink.Tenant)
		group.Go(func() error {
			results[i] = resumeSink(ctx, c, sink, command)
			return nil
		})
	}
	_ = group.Wait() // errors are in the results
	return results
}

func tenantFlag(tenant record.TenantID) string {
	if tenant == record.DefaultTenant {
		return ""
	}
	return " --tenant " + tenant.String()
}

// resumeSink resumes one sink. command is the command line that does the same.
func resumeSink(ctx context.Context, c *adminclient.Client, sink health.Sink, command string) sinkResume {
	result := sinkResume{Tenant: sink.Tenant}
	addPending := func(queue, reason string) {
		p := pendingResume{Queue: queue, Reason: reason, Command: command}
		if queue != "" {
			p.Command += " --queue " + shell.Quote(queue)
		}
		result.Pending = append(result.Pending, p)
	}

	if sink.Paused {
		addPending("", "the sink is paused: first enable it, or activate its tenant")
		return result
	}
	resp, err := c.Resume(ctx, protocol.ResumeRequest{Tenant: sink.Tenant.String()})
	if err != nil {
		addPending("", cmp.Or(context.Cause(ctx), err).Error())
		return result
	}

	result.Checked = resp.Checked
	for _, q := range resp.Queues {
		if q.Error != "" {
			addPending(q.Queue, q.Error)
		} else {
			result.Resumed = append(result.Resumed, q.Queue)
		}
	}
	for _, queue := range resp.Absent {
		addPending(queue, "it is in the lake, but not in this cluster; resume it to reuse its name, or to audit it")
	}
	if resp.AbsentError != "" {
		addPending("", "cannot list the queues that only the lake contains: "+resp.AbsentError)
	}
	return result
}

func printResumes(w io.Writer, sinks []sinkResume) {
	if len(sinks) == 0 {
		fmt.Fprintln(w, "the cluster has no sink, so there is no lake to resume")
	}

	for _, s := range sinks {
		name := "the lake"
		if s.Tenant != record.DefaultTenant {
			name += " of tenant " + s.Tenant.String()
		}
		if len(s.Pending) == 0 {
			fmt.Fprintf(w, "%s continues, with %s\n", name, human.Count(s.Checked, "queue"))
		} else {
			fmt.Fprintf(w, "%s needs another step\n", name)
		}

		for _, queue := range s.Resumed {
			fmt.Fprintf(w, "  queue %q: resumed after the lake's last window\n", queue)
		}
		for _, p := range s.Pending {
			var subject string
			if p.Queue != "" {
				subject = fmt.Sprintf("queue %q: ", p.Queue)
			}
			fmt.Fprintf(w, "  %sNOT resumed: %s\n    next: %s\n", subject, p.Reason, p.Command)
		}
	}
}
