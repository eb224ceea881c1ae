// Package group has the command "queen group", which manages consumer groups.
//
// Tests: go test ./internal/cli/root
package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/broker/state/consume"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

const seekHelp = `Move a consumer group to a time or to the end. This also ends the group's consumer leases.

The group gets all messages from that time on, even messages that it has already completed. Earlier
messages count as completed. Without --queue, the group is moved in all its queues. The time must
not be in the future.

The command says how many messages the group skips and how many it repeats, and asks before it
moves the group. The numbers are exact if nothing is pushed or consumed meanwhile.

If retention has removed the time, the command fails and does not move the group. It names the
oldest record, and prints the command that replays the removed records from the lake. To move the
group to the oldest record, use --to start.

` + cli.TimeHelp

// NewCommand returns the command "queen group".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:        "group",
		Aliases:    []string{"groups"},
		SuggestFor: []string{"consumer"},
		Short:      "List, move and delete consumer groups",
		Example:    "  queen group list\n  queen group describe billing",
	}
	add := func(cmd *cobra.Command, do cli.BrokerAction) {
		parent.AddCommand(cli.WithBroker(environ, cli.WithJSON(cmd), do))
	}

	add(cli.WithAll(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the consumer groups with their lag",
		Long: "List the consumer groups of each queue. LAG counts the messages that a group has not completed.\n" +
			"MISSED counts the messages that retention removed before the group had completed them.\n" +
			"A Kafka group is listed once it has committed an offset. Only Kafka's tools can move or delete it.",
		Example: "  queen group list",
		Args:    cobra.NoArgs,
	}), listGroups)

	var f groupFlags
	describe := cli.WithArg(cli.GroupArg, &cobra.Command{
		Use:        "describe GROUP",
		SuggestFor: []string{"info", "show"},
		Short:      "Show the position of a group in each partition",
		Example:    "  queen group describe billing",
		Args:       cli.ExactArgs(0, "GROUP"),
	})
	describe.Flags().StringVar(&f.protocol, "protocol", "",
		"show the group with this `protocol`, queen or kafka, if two groups have the name")
	cli.CompleteFlag(describe, "protocol", []string{protocol.ProtocolQueen, protocol.ProtocolKafka})
	add(cli.WithAll(describe), f.describe)

	seek := cli.WithConfirmation(cli.WithArg(cli.GroupArg, &cobra.Command{
		Use:   "seek GROUP --to TIME",
		Short: "Move a group to a time, the start or the end",
		Long:  seekHelp,
		Example: "  queen group seek billing --to 2h --dry-run\n" +
			"  queen group seek billing --queue orders --to end --yes",
		Args: cli.ExactArgs(0, "GROUP"),
	}))
	seek.Flags().BoolVar(&f.dryRun, "dry-run", false, "show what would be skipped and repeated, and change nothing")
	seek.Flags().StringVar(&f.to, "to", "", "the `time` to move to, or \"end\" (required)")
	seek.Flags().StringVar(&f.queue, "queue", "", "move the group only in the queue with this `name`")
	seek.Flags().StringVar(&f.partition, "partition", "", "move the group only in the partition with this `name`")
	cli.CompleteFlag(seek, "to", []string{"start", "end"})
	add(seek, f.seek)

	remove := cli.WithConfirmation(cli.WithArg(cli.GroupArg, &cobra.Command{
		Use:     "delete GROUP",
		Aliases: []string{"rm"},
		Short:   "Delete a group and its positions",
		Example: "  queen group delete billing --queue orders --yes",
		Args:    cli.ExactArgs(0, "GROUP"),
	}))
	remove.Flags().StringVar(&f.queue, "queue", "", "delete the group only from the queue with this `name`")
	add(remove, f.delete)
	return parent
}

func listGroups(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
	groups, err := c.Groups(ctx)
	if err != nil {
		return err
	}
	slices.SortFunc(groups, func(a, b protocol.GroupInfo) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Protocol, b.Protocol),
			cmp.Compare(a.QueueName, b.QueueName))
	})

	return cli.Report(cmd, groups, func(w io.Writer) {
		if len(groups) == 0 {
			fmt.Fprintln(w, "no consumer groups: a group begins with its first pop, or its first Kafka commit")
			return
		}

		t := terminal.NewTable(w, "GROUP", "PROTOCOL", "QUEUE", "STATE", "LEASES", "LAG", "OLDEST", "MISSED")
		shown, omitted := cli.Shorten(cmd, groups, func(g protocol.GroupInfo) bool {
			return g.TotalLag > 0 || g.PartitionsWithUnknownLag > 0 || g.MissedMessages > 0
		})
		for _, g := range shown {
			age := time.Duration(g.MaxTimeLag) * time.Second
			t.Row(g.Name, g.Protocol, g.QueueName, g.State, leaseCell(g.Protocol, g.Members),
				cli.LagCell(g.TotalLag, g.PartitionsWithUnknownLag > 0), age, g.MissedMessages)
		}
		t.Flush()
		cli.PrintOmitted(w, omitted, "groups", "with lag or missed messages")

		if slices.ContainsFunc(shown, func(g protocol.GroupInfo) bool { return g.Name == consume.DefaultGroup }) {
			fmt.Fprintf(w, "\n%s is the group of the consumers that do not name a group\n", consume.DefaultGroup)
		}
	})
}

// leaseCell returns the value for a column about leases, which a Kafka group does not have.
func leaseCell(kind string, value any) any {
	if kind == protocol.ProtocolKafka {
		return "-"
	}
	return value
}

// alsoKafkaGroup ends the output of a command that has changed a Queen group.
const alsoKafkaGroup = "a Kafka group has the same name, and was not changed: use kafka-consumer-groups.sh for it"

func (f *groupFlags) describe(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	queues, err := c.Group(ctx, args[0], f.protocol)
	if err != nil {
		return err
	}

	return cli.Report(cmd, queues, func(w io.Writer) {
		printPositions(cmd, w, queues)
		var g protocol.GroupDetail
		for _, queue := range slices.Sorted(maps.Keys(queues)) {
			g = queues[queue]
			if g.LastMissedAt == nil {
				continue
			}
			fmt.Fprintf(w, "\nmessages of queue %q that retention removed before completion: %d",
				queue, g.MissedMessages)
			if g.Protocol != protocol.ProtocolKafka { // the time of a removal is not known for a Kafka group
				fmt.Fprintf(w, ", last at %s", *g.LastMissedAt)
			}
			fmt.Fprintln(w)
		}

		if g.Protocol == protocol.ProtocolKafka {
			fmt.Fprintln(w, "\nthis is a Kafka group: kafka-consumer-groups.sh shows its members, and changes it")
		} else if g.AlsoKafkaGroup {
			fmt.Fprintln(w, "\na Kafka group has the same name: add --protocol kafka to see it")
		}
	})
}

// printPositions prints the position of a group in each partition of its queues.
func printPositions(cmd *cobra.Command, w io.Writer, queues map[string]protocol.GroupDetail) {
	type row struct {
		cells []any
		lags  bool
	}

	var rows []row
	hasUnknown := false
	for _, queue := range slices.Sorted(maps.Keys(queues)) {
		for _, p := range queues[queue].Partitions {
			if p.TotalConsumed == nil || p.OffsetLag == nil || p.TimeLagSeconds == nil {
				rows = append(rows, row{cells: []any{queue, p.Partition, "-", "unknown", "-", "-"}, lags: true})
				hasUnknown = true
				continue
			}

			age := time.Duration(*p.TimeLagSeconds) * time.Second
			leased := leaseCell(queues[queue].Protocol, p.LeaseActive)
			cells := []any{queue, p.Partition, *p.TotalConsumed, *p.OffsetLag, age, leased}
			rows = append(rows, row{cells: cells, lags: *p.OffsetLag > 0})
		}
	}

	rows, omitted := cli.Shorten(cmd, rows, func(r row) bool { return r.lags })
	t := terminal.NewTable(w, "QUEUE", "PARTITION", "NEXT OFFSET", "LAG", "OLDEST", "LEASED")
	for _, r := range rows {
		t.Row(r.cells...)
	}
	t.Flush()
	cli.PrintOmitted(w, omitted, "partitions", "with lag")
	if hasUnknown {
		fmt.Fprintln(w, "\nthe lag is unknown where the group has committed no offset")
	}
}

// groupFlags are the flags of the commands for one group.
type groupFlags struct {
	queue, partition, to, protocol string
	dryRun                         bool
}

// scope returns a text such as `queue "q"`, which says where the command changes the group.
func (f *groupFlags) scope() string {
	switch {
	case f.partition != "":
		return fmt.Sprintf("partition %q of queue %q", f.partition, f.queue)
	case f.queue != "":
		return fmt.Sprintf("queue %q", f.queue)
	}
	return "all its queues"
}

func (f *groupFlags) seek(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	if f.partition != "" && f.queue == "" {
		return cli.Usagef("--partition needs --queue")
	}

	request := protocol.SeekRequest{ToEnd: f.to == "end"}
	if !request.ToEnd {
		var to cli.TimeFlag
		if err := to.Set(f.to); err != nil {
			return cli.Usagef("--to must be end, or a time: %w", err)
		}
		request.Timestamp = protocol.RawJSON(strconv.Quote(to.At.ISO()))
	}

	var resp protocol.SeekResponse
	send := func(dryRun bool) (err error) {
		request.DryRun = dryRun
		resp, err = c.Seek(ctx, args[0], f.queue, f.partition, request)
		if err == nil && dryRun && resp.Updated {
			return errors.New("the broker is too old for a dry run, and has moved the group")
		}
		return err
	}

	if err := send(true); err != nil {
		return err
	}
	if !f.dryRun && len(resp.Removed) == 0 {
		if err := cli.Confirm(ctx, cmd, "move "+f.describeSeek(resp)); err != nil {
			return err
		}
		if err := send(false); err != nil {
			return err
		}
	}

	err := cli.Report(cmd, resp, func(w io.Writer) {
		printRemoved(cmd, w, resp.Removed)
		if resp.Updated {
			fmt.Fprintln(w, "moved", f.describeSeek(resp))
		} else if len(resp.Removed) == 0 {
			fmt.Fprintf(w, "would move %s\ndry run: nothing was changed\n", f.describeSeek(resp))
		}
		if resp.AlsoKafkaGroup {
			fmt.Fprintln(w, alsoKafkaGroup)
		}
	})

	switch {
	case len(resp.Removed) == 0:
		return err
	case resp.Updated:
		return errors.New("retention has removed that time meanwhile, so the group continues at the oldest record")
	}
	return errors.New("retention has removed that time, so the group was not moved: " +
		"to move it to the oldest record of a queue, use --queue with --to start")
}

func printRemoved(cmd *cobra.Command, w io.Writer, removed []protocol.RemovedRecords) {
	broker := ""
	if flag := cmd.Flag("broker"); flag.Changed {
		broker = " --broker " + flag.Value.String()
	}

	for _, r := range removed {
		oldest := "the queue is empty"
		if r.Oldest != nil {
			oldest = "the oldest record is from " + *r.Oldest
		}
		fmt.Fprintf(w, "queue %q: retention has removed the records before %s, and %s\n", r.Queue, r.Before, oldest)

		if r.ReplayCommand == "" {
			fmt.Fprintln(w, "no sink mirrors this queue")
			continue
		}
		fmt.Fprintf(w, "to copy what the lake has of them into a new queue, run this with the bucket's QUEEN_S3_* "+
			"settings:\n  %s%s\n", terminal.Escape(string(r.ReplayCommand)), broker)
	}
}

// describeSeek returns a text like `group "g" to the end in queue "q", which skips 2 messages and
// repeats 0`.
func (f *groupFlags) describeSeek(resp protocol.SeekResponse) string {
	position := "the " + f.to
	if resp.NewTimestamp != nil && f.to != "start" {
		position = *resp.NewTimestamp
	}
	scope := f.scope()
	if f.queue == "" {
		scope = human.Count(len(resp.Queues), "queue")
	}
	return fmt.Sprintf("group %q to %s in %s, which skips %s and repeats %d, at most",
		resp.ConsumerGroup, position, scope, human.Count(resp.Skipped, "message"), resp.Repeated)
}

func (f *groupFlags) delete(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	change := fmt.Sprintf("delete the Queen group %q and its positions in %s", args[0], f.scope())
	if err := cli.Confirm(ctx, cmd, change); err != nil {
		return err
	}

	resp, err := c.DeleteGroup(ctx, args[0], f.queue)
	if err != nil {
		return err
	}
	if len(resp.Queues) == 0 {
		return fmt.Errorf(`found no group %q: "queen group list" shows the groups of each queue, `+
			"except Kafka groups that have committed no offset", args[0])
	}

	return cli.Report(cmd, resp, func(w io.Writer) {
		fmt.Fprintf(w, "deleted group %s from %s\n",
			terminal.Escape(args[0]), human.Count(len(resp.Queues), "queue"))
		if resp.AlsoKafkaGroup {
			fmt.Fprintln(w, alsoKafkaGroup)
		}
	})
}
