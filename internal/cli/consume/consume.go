// Package consume has the two commands that print the records of a queue.
//
// "queen tail" reads by offset, which leaves no state in the broker and does not affect consumers.
//
// "queen consume" reads as a member of a consumer group. Delivery is at least once: a batch is
// acked only after its handler has succeeded. If the process dies in between, the group gets the
// batch again when the lease has expired.
//
// Tests: go test ./internal/cli/root ./internal/cli/consume
package consume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
)

const consumeHelp = `Print the records of a queue that a consumer group has not completed, and ack them.

The command ends when no record is available, or after --limit records. With --follow, it waits for
new records. The next run continues where this one ended. Commands with the same --group share the
records. A new group starts at the oldest record; "queen group seek" moves a group, and "queen group
delete" removes it. The output is that of "queen tail", which prints records without consuming them.
The command fails if the queue does not exist, or is deleted meanwhile.

A record is acked only after it has been written. Ctrl-C finishes the current batch first, unless the
output is blocked. If a write fails or the command is killed, the group gets that batch again.

A pipe counts as written before its reader has seen the data. So take a few records with --limit, not
with "| head".`

const consumeExamples = `  queen consume orders
  queen consume orders --group billing --limit 1 --raw
  queen consume orders --group audit --follow --json >> orders.jsonl`

// NewCommand returns the command "queen consume".
func NewCommand(environ []string) *cobra.Command {
	var opts Options
	cmd := cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:        "consume QUEUE",
		SuggestFor: []string{"pop", "receive", "subscribe"},
		Short:      "Print and ack the records of a queue, in a consumer group",
		Long:       consumeHelp,
		Example:    consumeExamples,
		Args:       cli.ExactArgs(0, "QUEUE"),
	})

	flags := cmd.Flags()
	// The broker's default group is not used, because the command would take an application's records.
	flags.StringVarP(&opts.Group, "group", "g", "queen-cli", "`name` of the consumer group")
	flags.IntVarP(&opts.Limit, "limit", "n", 0, "end after `N` records")
	flags.BoolVarP(&opts.Follow, "follow", "f", false, "wait for new records until interrupted")
	flags.StringVarP(&opts.Partition, "partition", "p", "", "read only the partition with this `name`")
	addRecordFormatFlags(cmd)

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		if flags.Changed("limit") && opts.Limit < 1 {
			return cli.Usagef("--limit is %d: it must be at least 1", opts.Limit)
		}
		opts.Queue = args[0]
		return consumeQueue(ctx, cmd, c, opts)
	}
	return cli.WithBroker(environ, cmd, do)
}

func consumeQueue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, opts Options) error {
	// A closed pipe must fail the write instead of ending the process, so that the lease is released.
	signal.Ignore(syscall.SIGPIPE)

	printed := 0
	err := Run(ctx, c, opts, func(records []Record) error {
		err := printRecords(cmd, records)
		if err == nil {
			err = syncIfFile(cmd.OutOrStdout())
		}
		if err != nil {
			return fmt.Errorf("%w: group %q will get the last %s again",
				err, opts.Group, human.Count(len(records), "record"))
		}
		printed += len(records)
		return nil
	})

	switch {
	case opts.Follow && errors.Is(err, context.Canceled):
		return nil
	case err != nil || (opts.Limit > 0 && printed == opts.Limit):
		return err
	}
	return explainEnd(ctx, cmd, c, opts, printed)
}

// explainEnd says why the group has no record available, unless the reason is obvious.
func explainEnd(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, opts Options, printed int) error {
	queues, err := c.Group(ctx, opts.Group, protocol.ProtocolQueen)
	isKnown := err == nil // needs a role
	var selected, leased int
	for _, p := range queues[opts.Queue].Partitions {
		if opts.Partition != "" && opts.Partition != string(p.Partition) {
			continue
		}
		selected++
		if p.LeaseActive {
			leased++
		}
	}

	switch {
	case leased > 0:
		cli.Warnf(cmd, "skipped %s that another consumer of group %q has leased: add --follow to wait",
			human.Count(leased, "partition"), opts.Group)
	case printed > 0:
	case isKnown && opts.Partition != "" && selected == 0:
		return adminclient.PartitionNotFound(opts.Queue, opts.Partition)
	default:
		fmt.Fprintf(cmd.ErrOrStderr(), "no new records for group %q: add --follow to wait for some\n", opts.Group)
	}
	return nil
}

// syncIfFile makes the output durable if it goes to a file. Otherwise a power loss could take records
// that the group has completed.
func syncIfFile(w io.Writer) error {
	if f, ok := w.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return f.Sync()
		}
	}
	return nil
}
