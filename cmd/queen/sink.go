package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"queen/internal/cli/client"
	"queen/internal/cli/terminal"
	"queen/stages/sinkapi"
)

const listSinksHelp = `List the registered sinks, and since when each has covered its queues.

A sink is registered when it is first configured, and stays so while it is off. Retention and
deletes wait for it, and what they remove before it has read it is listed as lost.`

const unregisterHelp = `End the registration of a sink that is gone for good.

Retention and deletes then no longer wait for it. With --queue, this applies only to a name
that you have taken out of QUEEN_S3_QUEUES, or to '*'. First restart every node with the new
settings: a node registers its sink again when it starts. The lake stays as it is.

A tenant's sink is unregistered by its DELETE in the control plane. This command needs the
client port, and with authentication the admin role.`

func newSinkCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:     "sink",
		Aliases: []string{"sinks"},
		Short:   "List and unregister sinks",
		Example: "  queen sink list",
	}
	list := withJSON(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the registered sinks",
		Long:    listSinksHelp,
		Example: "  queen sink list",
		Args:    cobra.NoArgs,
	})
	unregister := withJSON(&cobra.Command{
		Use:     "unregister SINK",
		Short:   "End the registration of a sink that is gone for good",
		Long:    unregisterHelp,
		Example: "  queen sink unregister default\n  queen sink unregister default --queue clicks",
		Args:    exactArgs(0, "SINK"),
	})
	unregister.Flags().String("queue", "", "end only the registration for the queue with this `NAME`, or for *")
	parent.AddCommand(withBroker(environ, list, listSinks), withBroker(environ, unregister, unregisterSink))
	return parent
}

func listSinks(ctx context.Context, cmd *cobra.Command, c *client.Client, _ []string) error {
	var resp sinkapi.SinksResponse
	if err := c.Get(ctx, sinkapi.SinksPath, &resp); err != nil {
		return err
	}
	return report(cmd, resp.Sinks, func(w io.Writer) { printSinks(w, resp.Sinks) })
}

func unregisterSink(ctx context.Context, cmd *cobra.Command, c *client.Client, args []string) error {
	queue := cmd.Flag("queue")
	if queue.Changed && queue.Value.String() == "" {
		return usagef("--queue is empty: give the name of a queue, or leave the flag out to unregister the whole sink")
	}
	req := sinkapi.UnregisterRequest{Sink: args[0], Queue: queue.Value.String()}
	var resp sinkapi.SinksResponse
	if err := c.Call(ctx, http.MethodPost, sinkapi.UnregisterPath, req, &resp); err != nil {
		return err
	}
	return report(cmd, resp.Sinks, func(w io.Writer) {
		fmt.Fprintln(w, "unregistered")
		printSinks(w, resp.Sinks)
	})
}

func printSinks(w io.Writer, sinks []sinkapi.Registration) {
	if len(sinks) == 0 {
		fmt.Fprintln(w, "no sink is registered")
		return
	}
	t := terminal.NewTable(w, "SINK", "LAKE", "START", "SINCE", "QUEUES")
	for _, r := range sinks {
		for _, s := range r.Selections {
			t.Row(r.Name, r.Lake, s.Start, s.Since.ISO(), strings.Join(s.Names(), ","))
		}
	}
	t.Flush()
}
