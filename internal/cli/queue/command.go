// Package queue has the command "queen queue", which manages queues and their typed columns.
//
// Tests: go test ./internal/cli/root ./internal/cli/queue
package queue

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

const deleteQueueHelp = `Delete a queue with its records, consumer groups, timers and dead letters.
The queue's objects in the lake stay.

If the queue is mirrored, the broker first waits up to 20 s for the queue's records to reach the
lake. If a record would still be lost, the command fails and deletes nothing. Then stop the queue's
producers and timers, run "queen sink flush QUEUE", and delete the queue again. For a paused queue,
first set sinkEnabled=true. In an unconfirmed cluster, first run "queen cluster confirm". After the
error lake_emptied, first follow the advice of "queen status".

With --no-wait, the queue is always deleted, and the status reports its unmirrored records as lost.
The lake lists them too, unless the queue was paused.

The next queue with this name inherits encryptionEnabled and sinkEnabled.`

// NewCommand returns the command "queen queue".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:        "queue",
		Aliases:    []string{"queues"},
		SuggestFor: []string{"topic", "stream"},
		Short:      "List, create, configure and delete queues",
		Example:    "  queen queue list\n  queen queue describe orders",
	}
	add := func(cmd *cobra.Command, do cli.BrokerAction) {
		parent.AddCommand(cli.WithBroker(environ, cli.WithJSON(cmd), do))
	}

	add(cli.WithAll(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the queues",
		Long: "List the queues. DEPTH counts the records that the broker has, consumed or not.\n" +
			"PENDING and LEASED refer to the consumer group with the largest lag, if there is a group.\n" +
			"DISK is the approximate size of the queue on the node that responds.",
		Example: "  queen queue list\n  queen queue list --json | jq -r '.[].name'",
		Args:    cobra.NoArgs,
	}), listQueues)
	add(cli.WithAll(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:        "describe QUEUE",
		SuggestFor: []string{"info", "show"},
		Short:      "Show the options and partitions of a queue",
		Example:    "  queen queue describe orders",
		Args:       cli.ExactArgs(0, "QUEUE"),
	})), describeQueue)
	add(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "create QUEUE [OPTION=VALUE...]",
		Short:   "Create a queue",
		Long:    "Create a queue. It is an error if the queue exists.\n\n" + OptionsHelp(),
		Example: "  queen queue create orders\n  queen queue create payments encryptionEnabled=true",
		Args:    cli.ExactArgs(cli.AnyNumber, "QUEUE"),

		ValidArgsFunction: cli.CompleteOptions(optionNames()),
	}), createQueue)
	add(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:        "configure QUEUE OPTION=VALUE...",
		SuggestFor: []string{"alter", "edit", "set", "update"},
		Short:      "Change options of a queue",
		Long:       "Change options of a queue. All other options keep their values.\n\n" + OptionsHelp(),
		Example:    "  queen queue configure orders retentionEnabled=true retentionSeconds=604800",
		Args:       cli.ExactArgs(cli.AnyNumber, "QUEUE", "OPTION=VALUE"),

		ValidArgsFunction: cli.CompleteOptions(optionNames()),
	}), configureQueue)

	remove := cli.WithConfirmation(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "delete QUEUE",
		Aliases: []string{"rm"},
		Short:   "Delete a queue and its records",
		Long:    deleteQueueHelp,
		Example: "  queen queue delete orders --yes",
		Args:    cli.ExactArgs(0, "QUEUE"),
	}))
	remove.Flags().Bool("no-wait", false, "delete at once: what the sink has not mirrored yet is lost")
	add(remove, deleteQueue)

	parent.AddCommand(newColumnsCommand(environ), newEraseCommand(environ), newGiveUpCommand(environ))
	return parent
}

func listQueues(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
	resp, err := c.Queues(ctx)
	if err != nil {
		return err
	}
	slices.SortFunc(resp.Queues, func(a, b protocol.QueueInfo) int { return cmp.Compare(a.Name, b.Name) })

	return cli.Report(cmd, cli.OrEmpty(resp.Queues), func(w io.Writer) {
		if len(resp.Queues) == 0 {
			fmt.Fprintln(w, `no queues: "queen push" and "queen queue create" make one`)
			return
		}

		t := terminal.NewTable(w, "QUEUE", "PARTITIONS", "DEPTH", "PENDING", "LEASED", "DEAD LETTERS", "DISK")
		queues, omitted := cli.Shorten(cmd, resp.Queues, func(q protocol.QueueInfo) bool {
			return q.Messages.DeadLetter > 0
		})
		for _, q := range queues {
			m := q.Messages
			t.Row(q.Name, q.Partitions, m.Total, groupCell(q.NoGroup, cli.LagCell(m.Pending, q.LagPartial)),
				groupCell(q.NoGroup, m.Processing), m.DeadLetter, human.Bytes(q.DiskBytes))
		}
		t.Flush()
		cli.PrintOmitted(w, omitted, "queues", "with dead letters")
	})
}

// groupCell returns the value for a column that means nothing without a consumer group.
func groupCell(noGroup bool, messages any) any {
	if noGroup {
		return "-"
	}
	return messages
}

func describeQueue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	q, err := c.DescribeQueue(ctx, args[0])
	if brokerhttp.HasStatus(err, http.StatusNotFound) {
		return adminclient.QueueNotFound(args[0])
	} else if err != nil {
		return err
	}

	var options map[string]json.RawMessage
	if err := json.Unmarshal(q.Options, &options); err != nil {
		return err
	}
	options["retryDelay"] = strconv.AppendInt(nil, q.EffectiveRetryDelay, 10)
	if options["columns"] == nil {
		options["columns"] = []byte("[]")
	}

	// Print the warnings after the tables, which may be long.
	defer warnAboutOptions(cmd, q.Warnings)
	return cli.Report(cmd, q, func(w io.Writer) {
		t := terminal.NewTable(w)
		t.Row("Queue:", q.Name)
		t.Row("Created:", q.CreatedAt)
		t.Row("Partitions:", len(q.Partitions))
		if q.Topic != nil {
			t.Row("Kafka topic:", topicFlags(q.Topic))
		}
		t.Row("Depth:", q.Totals.Total)
		t.Row("Pending:", groupCell(q.NoGroup, q.Totals.Pending))
		t.Row("Leased:", groupCell(q.NoGroup, q.Totals.Processing))
		t.Row("Dead letters:", q.Totals.DeadLetter)
		t.Row("Disk:", human.Bytes(q.DiskBytes))
		if b := q.OldestUncompleted; b != nil {
			t.Row("Oldest pending:", fmt.Sprintf("%s, for group %s in partition %s", b.Since, b.Group, b.Partition))
		}
		t.Flush()

		fmt.Fprintln(w)
		t = terminal.NewTable(w, "OPTION", "VALUE")
		for _, name := range optionNames() {
			t.Row(name, cmp.Or(string(options[name]), state.UnsetMeaning(name)))
		}
		t.Flush()

		if len(q.Partitions) == 0 {
			return
		}
		fmt.Fprintln(w)
		t = terminal.NewTable(w, "PARTITION", "DEPTH", "PENDING", "LEASED", "OLDEST", "NEWEST")
		partitions, omitted := cli.Shorten(cmd, q.Partitions, nil)
		for _, p := range partitions {
			t.Row(p.Name, p.Messages, groupCell(q.NoGroup, cli.LagCell(p.Stats.Pending, p.LagPartial)),
				groupCell(q.NoGroup, p.Stats.Processing), cli.Cell(p.OldestMessage), cli.Cell(p.NewestMessage))
		}
		t.Flush()
		cli.PrintOmitted(w, omitted, "partitions", "")
	})
}

// topicFlags returns the flags with which "kafka-topics.sh --create" makes such a topic.
func topicFlags(topic *protocol.TopicInfo) string {
	flags := fmt.Sprint("--partitions ", topic.Partitions)
	for _, name := range slices.Sorted(maps.Keys(topic.Configs)) {
		flags += " --config " + shell.Quote(name+"="+topic.Configs[name])
	}
	return flags
}

func createQueue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	return setOptions(ctx, cmd, c, args, true)
}

func configureQueue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	return setOptions(ctx, cmd, c, args, false)
}

// setOptions implements "queue create" and "queue configure", which send the same request.
func setOptions(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string, create bool) error {
	name := args[0]
	options, err := parseOptions(args[1:])
	if err != nil {
		return err
	}

	if _, hasColumns := options["columns"]; hasColumns && !create {
		return cli.Usagef(`use "queen queue columns add" or "queen queue columns drop", which check the change first`)
	}
	if options["droppedColumns"] != nil && !create {
		return cli.Usagef(`use "queen queue columns drop", which says what a drop breaks`)
	}
	switch existing, err := c.Queue(ctx, name); {
	case err != nil:
		return err
	case existing != nil && create:
		return fmt.Errorf(`queue %q already exists: "queen queue configure" changes its options`, name)
	case existing == nil && !create:
		return adminclient.QueueNotFound(name)
	}

	resp, err := c.Configure(ctx, name, options)
	if err != nil {
		return err
	}
	warnAboutOptions(cmd, resp.Warnings)
	return cli.Report(cmd, resp, func(w io.Writer) {
		fmt.Fprintf(w, "%sd queue %s\n", cmd.Name(), terminal.Escape(name))
	})
}

func warnAboutOptions(cmd *cobra.Command, warnings []protocol.Text) {
	for _, warning := range warnings {
		cli.Warnf(cmd, "%s", warning)
	}
}

// optionTypes returns the type of every queue option, by name. It includes the options that Queen
// accepts but does not implement, so that a user can set them back to their defaults.
func optionTypes() map[string]command.OptionType {
	types := map[string]command.OptionType{"namespace": command.TypeString, "task": command.TypeString}
	for _, spec := range state.OptionSpecs() {
		types[spec.Name] = spec.Type
	}
	return types
}

// optionNames returns the sorted names of the options that Queen implements.
func optionNames() []string {
	types := optionTypes()
	for _, spec := range state.OptionSpecs() {
		if spec.Ignored {
			delete(types, spec.Name)
		}
	}
	return slices.Sorted(maps.Keys(types))
}

// OptionsHelp returns the help that lists the options of a queue.
func OptionsHelp() string {
	text := "The command rejects an option that would have no effect, such as retentionSeconds without\n" +
		"retentionEnabled=true. An empty VALUE restores the default. The options are:"
	for names := range slices.Chunk(optionNames(), 4) {
		text += "\n  " + strings.Join(names, ", ")
	}
	return text
}

// parseOptions parses OPTION=VALUE arguments. The broker checks whether the values work together.
func parseOptions(args []string) (map[string]any, error) {
	options := map[string]any{}
	for _, arg := range args {
		name, value, hasValue := strings.Cut(arg, "=")
		_, repeated := options[name]
		var err error
		switch kind, known := optionTypes()[name]; {
		case !hasValue:
			return nil, cli.Usagef("%q is not of the form OPTION=VALUE", arg)
		case !known:
			return nil, cli.Usagef("unknown option %q: use %s", name, strings.Join(optionNames(), ", "))
		case repeated:
			return nil, cli.Usagef("%s is given twice", name)
		case value == "":
			options[name] = nil
		case name == "columns" || name == "droppedColumns":
			if !json.Valid([]byte(value)) {
				return nil, cli.Usagef(`%s must be a JSON list: "queen queue columns" is easier to use`, name)
			}
			options[name] = json.RawMessage(value)
		case kind == command.TypeString:
			options[name] = value
		case kind == command.TypeBool:
			if options[name], err = strconv.ParseBool(value); err != nil {
				return nil, cli.Usagef("%s must be true or false, not %q", name, value)
			}
		default:
			if options[name], err = strconv.ParseUint(value, 10, 63); err != nil {
				return nil, cli.Usagef("%s must be an integer of 0 or more, not %q", name, value)
			}
		}
	}
	return options, nil
}

func deleteQueue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	cli.WarnAboutHistory(cmd, cli.HistoryQueues(ctx, c, "", args[0]),
		"its history ends, also for a new queue of this name")
	change := fmt.Sprintf("delete queue %q and its records", args[0])
	if err := cli.Confirm(ctx, cmd, change); err != nil {
		return err
	}

	noWait, _ := cmd.Flags().GetBool("no-wait")
	resp, err := c.DeleteQueue(ctx, args[0], !noWait)
	if err != nil {
		return err
	}
	if !resp.Existed {
		return adminclient.QueueNotFound(args[0])
	}

	return cli.Report(cmd, resp, func(w io.Writer) {
		var lake string
		if resp.HasLake {
			lake = ": its lake stays"
		}
		fmt.Fprintf(w, "deleted queue %s%s\n", terminal.Escape(args[0]), lake)
		for _, p := range resp.Pending {
			fmt.Fprintf(w, "%d record(s) are not in the lake yet: sink %q is still writing their window\n",
				p.Records, p.Sink)
		}
		for _, l := range resp.Lost {
			fmt.Fprintf(w, "%d record(s) were not mirrored by sink %q: the status reports them as lost\n",
				l.Records, l.Sink)
		}
	})
}

// commandLine returns the line that runs a command against the broker of cmd. flags is empty, or begins with a space.
func commandLine(cmd *cobra.Command, name, flags string, args ...string) string {
	var quoted string
	for _, arg := range args {
		quoted += " " + terminal.Escape(shell.Quote(arg))
	}

	looksLikeFlag := func(arg string) bool { return arg != "-" && strings.HasPrefix(arg, "-") }
	if slices.ContainsFunc(args, looksLikeFlag) {
		return cli.CommandLine(cmd, name+flags) + " --" + quoted
	}
	return cli.CommandLine(cmd, name+quoted+flags)
}
