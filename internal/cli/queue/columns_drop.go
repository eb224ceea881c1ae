package queue

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/retry"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/stages/typed"
)

const dropColumnsHelp = `Remove typed columns, declared or automatic, from a queue's later windows, its Iceberg table
and newly generated views. The command says what will break, and asks. It can be repeated.

No file is rewritten, so the payloads and the earlier files keep the values. A field whose last column
was dropped gets no automatic column again, until you add a column for it.

To correct a type, drop the column and add it again under the same name.

If authentication is on, you need an administrator's token.`

// dropWait limits how long the command waits for the sink.
const dropWait = 30 * time.Second

func newDropCommand(environ []string) *cobra.Command {
	cmd := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "drop QUEUE NAME...",
		Short:   "Remove typed columns",
		Long:    dropColumnsHelp,
		Example: "  queen queue columns drop orders payment__card payment__cvv",
		Args:    cli.ExactArgs(cli.AnyNumber, "QUEUE", "NAME"),
	})))
	return cli.WithBroker(environ, cmd, dropColumns)
}

// dropResult is what "columns drop" has done.
type dropResult struct {
	Queue   string         `json:"queue"`
	Dropped []typed.Column `json:"dropped"` // without those that were dropped before
}

func dropColumns(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	result := dropResult{Queue: args[0]}
	detail, err := readQueueDetail(ctx, c, result.Queue)
	if err != nil {
		return err
	}
	if result.Dropped, err = findColumns(detail, args[1:]); err != nil {
		return fmt.Errorf("%w. Nothing was changed", err)
	}

	var names []string
	for _, column := range result.Dropped {
		names = append(names, column.Name)
	}
	if len(names) > 0 {
		explainDrop(cmd, detail, result.Dropped)
		change := fmt.Sprintf("drop %s of queue %q", human.Count(len(names), "column"), result.Queue)
		if err := cli.Confirm(ctx, cmd, change); err != nil {
			return err
		}
		if _, err := c.Configure(ctx, result.Queue, map[string]any{"droppedColumns": result.Dropped}); err != nil {
			return err
		}
		waitForDrop(ctx, cmd, c, result.Queue)
	}

	return cli.Report(cmd, result, func(w io.Writer) {
		queue := terminal.Escape(result.Queue)
		if len(names) == 0 {
			fmt.Fprintf(w, "queue %s has dropped these columns already: nothing was changed\n", queue)
			return
		}
		fmt.Fprintf(w, "dropped %s of queue %s: %s\n",
			human.Count(len(names), "column"), queue, strings.Join(names, ", "))
		fmt.Fprintln(w, `generate your views again with "queen lake ddl" and --broker`)
	})
}

// waitForDrop waits a while for the first window without the dropped columns. Until then, adding the same column
// again would continue the old one, and views without --broker would still have it.
func waitForDrop(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, queue string) {
	ctx, cancel := context.WithTimeout(ctx, dropWait)
	defer cancel()
	for range retry.Ticks(ctx, pollInterval) {
		detail, err := readQueueDetail(ctx, c, queue)
		if err == nil && !detail.IsDropping {
			return
		}
	}
	cli.Warnf(cmd, `the lake keeps the columns until the sink has written its next window: see "queen status"`)
}

// findColumns returns the columns with the given names. A name has two columns while a new one is about to replace
// the lake's. It is no error if the column was dropped before.
func findColumns(detail console.QueueDetail, names []string) ([]typed.Column, error) {
	isNamed := func(name string) func(typed.Column) bool {
		return func(c typed.Column) bool { return typed.IsSameName(c.Name, name) }
	}

	found := []typed.Column{}
	for _, c := range detail.Columns {
		if slices.ContainsFunc(names, func(name string) bool { return typed.IsSameName(c.Name, name) }) {
			found = append(found, c.Column)
		}
	}

	for _, name := range names {
		switch {
		case typed.IsReservedName(name):
			return nil, fmt.Errorf("%q is no typed column, and cannot be dropped", name)
		case !slices.ContainsFunc(found, isNamed(name)) && !slices.ContainsFunc(detail.Dropped, isNamed(name)):
			return nil, fmt.Errorf(`queue %q has no column %q: see "queen queue columns list"`, detail.Queue.Name, name)
		}
	}
	return found, nil
}

// explainDrop says what a drop breaks, and what it leaves behind.
func explainDrop(cmd *cobra.Command, detail console.QueueDetail, dropped []typed.Column) {
	out := cmd.ErrOrStderr()
	t := terminal.NewTable(out, "COLUMN", "TYPE", "PATH")
	for _, c := range dropped {
		t.Row(c.Name, console.FormatType(c.Type, c.Unit), formatSource(c))
	}
	t.Flush()

	fmt.Fprintln(out, "Queries on the Iceberg table that name these columns will fail, and a running stream may "+
		"need a restart.\nA saved view may fail, or show NULL for new records.\n"+
		"The values stay in the payloads, and in the files that are already written.")

	for _, other := range detail.Columns {
		holds := func(c typed.Column) bool { return c.ReadsInside(other.Path) }
		i := slices.IndexFunc(dropped, holds)
		if i >= 0 && other.Type == typed.String && !slices.ContainsFunc(dropped, other.Equal) {
			cli.Warnf(cmd, "the column %s goes on storing the field of %s, as part of its JSON text",
				other.Name, dropped[i].Name)
		}
	}
}
