package queue

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const suggestColumnsHelp = `Propose typed columns from up to 2,000 recent records of a queue, by the rules of
automatic columns. The command changes nothing, and does not affect consumers.

Standard output gets a JSON list of the new columns, for "queen queue columns add --file".
Standard error says how full each column would be, and which fields need care in queries.

Each column costs storage and CPU time, so keep only the columns that your queries need.`

const addColumnsHelp = `Add typed columns to a queue. The queue is created if it does not exist. A column that the queue
already has is skipped, so the command can be repeated.

TYPE is string, long, double, boolean, timestamptz, date or decimal(P,S). PATH has the names of
nested fields with dots between them, or is a JSON list such as ["a.b","c"]. It is NAME by default.
A path cannot select an element of an array.

A date is YYYY-MM-DD. A decimal has P digits, at most 18, and is rounded to S places.

In a Kafka record, a path begins at the value. But key, keyBase64, text, timestamp, value and
valueBase64 mean the parts of the record's envelope, unless you add --from value.

A timestamptz column accepts text with an offset. To accept numbers too, state the unit in which
they count from 1970: timestamptz/s, timestamptz/ms, timestamptz/us or timestamptz/ns.
timestamptz/utc also accepts a time without an offset, such as 2024-09-17 15:00:00, as UTC.

The command first tries the new columns on up to 2,000 recent records, and a decimal or a date on as
many as it can read in ten seconds. It warns of a path that matches nothing and of values that would
be NULL or rounded, and asks. With --yes, it adds the columns despite any warning.

If the queue's Iceberg table has records, the command also requests "queen queue columns fill" for
them. That fill begins a minute after the last add, so that several adds share it.`

const listColumnsHelp = `List the typed columns of a queue, and the fields whose values are not all in an automatic
column with their name.

FIRST WINDOW is the start of the first window that has the column. Earlier objects have NULL there.
TABLE says whether all files of the queue's Iceberg table have the column: see "queen queue columns fill".
MISMATCHES counts values that the column does not accept, in the windows and the filled files. A
decimal or date column counts such a value unless another decimal or date column accepts it. Other
columns count it only if no column accepts it.`

func newColumnsCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:     "columns",
		Short:   "Suggest, add, fill, drop and list the typed columns that the lake has beside the payload",
		Example: "  queen queue columns suggest orders\n  queen queue columns add orders total:double",
	}

	suggest := cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:   "suggest QUEUE",
		Short: "Propose typed columns from recent records",
		Long:  suggestColumnsHelp,
		Example: "  queen queue columns suggest orders > columns.json\n" +
			"  queen queue columns suggest orders | queen queue columns add orders --file - --yes",
		Args: cli.ExactArgs(0, "QUEUE"),
	}))

	add := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:   "add QUEUE [NAME:TYPE[:PATH]...]",
		Short: "Add typed columns",
		Long:  addColumnsHelp,
		Example: "  queen queue columns add orders status:string total:double:order.total\n" +
			"  queen queue columns add orders 'amount:decimal(18,2):total' due:date\n" +
			"  queen queue columns add orders --file columns.json",
		Args: cli.ExactArgs(cli.AnyNumber, "QUEUE"),
	})))
	add.Flags().String("file", "", "read a JSON list of columns from this `file`, or from standard input for -")
	add.Flags().Bool("no-fill", false, "leave the columns NULL for the earlier records of the Iceberg table")
	add.Flags().String("from", "", "begin the paths at this `root` of a Kafka record: value or envelope")

	list := cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:     "list QUEUE",
		Aliases: []string{"ls"},
		Short:   "List the typed columns, which records have them, and their mismatches",
		Long:    listColumnsHelp,
		Example: "  queen queue columns list orders",
		Args:    cli.ExactArgs(0, "QUEUE"),
	}))

	parent.AddCommand(
		cli.WithBroker(environ, suggest, suggestColumns),
		cli.WithBroker(environ, add, addColumns),
		newFillCommand(environ),
		newDropCommand(environ),
		cli.WithBroker(environ, list, listColumns),
	)
	return parent
}

func suggestColumns(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	payloads, err := samplePayloads(ctx, c, args[0])
	if err != nil {
		return err
	}
	if len(payloads) == 0 {
		return fmt.Errorf(`queue %q has no records: push some, or name the columns in "queen queue columns add"`,
			args[0])
	}
	detail, err := readQueueDetail(ctx, c, args[0])
	if err != nil {
		return err
	}

	trials, notices := inferColumns(payloads, detail)
	explainSuggestion(cmd.ErrOrStderr(), trials, len(payloads))
	printNotices(cmd.ErrOrStderr(), notices)

	proposed := []typed.Column{}
	var lines []string // one per column, so that a column is easy to delete
	for _, p := range trials {
		line, _ := sinkapi.MarshalEntry(p.Column) // encoding strings cannot fail
		lines = append(lines, "\n  "+string(line))
		proposed = append(proposed, p.Column)
	}
	return cli.Report(cmd, proposed, func(w io.Writer) { fmt.Fprintf(w, "[%s\n]\n", strings.Join(lines, ",")) })
}

func explainSuggestion(w io.Writer, proposed []columnTrial, records int) {
	fmt.Fprintf(w, "sampled %s, and found %s\n",
		human.Count(records, "record"), human.Count(len(proposed), "new column"))
	if len(proposed) == 0 {
		return
	}

	fmt.Fprintln(w)
	t := terminal.NewTable(w, "COLUMN", "TYPE", "PATH", "VALUES")
	for _, p := range proposed {
		t.Row(p.Name, console.FormatType(p.Type, p.Unit), formatSource(p.Column),
			fmt.Sprintf("%d%%", 100*p.Filled/records))
	}
	t.Flush()
	fmt.Fprintln(w, "\nEach column costs storage and CPU time. Keep only the columns that your queries need.")
}

func addColumns(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	wanted, err := wantedColumns(cmd, args[1:])
	if err != nil {
		return err
	}

	earlier := newEarlierRecords(cmd, c, args[0])
	result, err := storeColumns(ctx, c, args[0], wanted, func(added []typed.Column, queueExists bool) error {
		change := fmt.Sprintf("add %s to queue %q", human.Count(len(added), "column"), args[0])
		if !queueExists {
			explainTrial(cmd, nil, added, exactScan{})
			return cli.Confirm(ctx, cmd, change+", which does not exist yet")
		}

		detail, scan, err := tryOnQueue(ctx, cmd, c, args[0], added)
		if err != nil {
			return err
		}
		earlier.noteUnchecked(detail, added, scan)
		if earlier.announce(ctx, detail, added) {
			change += ", and fill its table"
		}
		return cli.Confirm(ctx, cmd, change)
	})
	if err != nil {
		return err
	}

	if result.QueueCreated { // only now does the broker show what the lake has kept from a deleted queue
		detail, _ := readQueueDetail(ctx, c, args[0]) // the columns are added, so the command succeeds
		warnOfReplacedColumns(cmd, detail, nil)
	}
	if len(result.Added) > 0 {
		warnOfJSONL(ctx, cmd, c, args[0])
		result.Fill = earlier.request(ctx)
	}
	if earlier.isSkipped {
		earlier.acknowledge(ctx, wanted)
	}
	if result.Fill == nil {
		for _, warning := range earlier.unchecked {
			fmt.Fprintln(cmd.ErrOrStderr(), warning)
		}
	}
	warnAboutOptions(cmd, result.Warnings)
	return cli.Report(cmd, result, func(w io.Writer) {
		queue := terminal.Escape(result.Queue)
		if len(result.Added) == 0 {
			fmt.Fprintf(w, "no new columns for queue %s: nothing was changed\n", queue)
			return
		}

		if result.QueueCreated {
			fmt.Fprintf(w, "created queue %s, which did not exist\n", queue)
		}
		var names []string
		for _, column := range result.Added {
			names = append(names, column.Name)
		}
		fmt.Fprintf(w, "added %s to queue %s: %s\n",
			human.Count(len(names), "column"), queue, strings.Join(names, ", "))
		fmt.Fprintln(w, `to query the new columns, run "queen lake ddl" with --broker`)
		if result.Fill != nil {
			fmt.Fprintln(w, earlier.describeFill(result.Fill))
		}
	})
}

// tryOnQueue tries new columns on the records of a queue that exists, and prints what the user has to know.
func tryOnQueue(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client, queue string, added []typed.Column,
) (detail console.QueueDetail, scan exactScan, _ error) {
	payloads, err := samplePayloads(ctx, c, queue)
	if err != nil {
		return detail, scan, err
	}
	if detail, err = readQueueDetail(ctx, c, queue); err != nil {
		return detail, scan, err
	}
	if scan, err = scanExactly(ctx, c, queue, added, payloads, exactTrialTime); err != nil {
		return detail, scan, err
	}

	explainTrial(cmd, payloads, added, scan)
	suggestUTC(cmd, detail, payloads, added)
	warnOfReplacedColumns(cmd, detail, added)
	return detail, scan, nil
}

// warnOfJSONL warns if the sink writes JSONL. The broker tells that only for a queue that has columns.
func warnOfJSONL(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, queue string) {
	detail, _ := readQueueDetail(ctx, c, queue) // the columns are added, so the command succeeds
	isJSONL := func(column console.Column) bool { return column.State == console.ColumnJSONL }
	if slices.ContainsFunc(detail.Columns, isJSONL) {
		cli.Warnf(cmd, "the sink writes JSONL, so only views have the columns")
	}
}

// warnOfReplacedColumns names the columns that leave the lake if columns are added to a queue. They are
// automatic, or the lake has kept them from an earlier queue of that name.
func warnOfReplacedColumns(cmd *cobra.Command, detail console.QueueDetail, added []typed.Column) {
	before, declared := existingColumns(detail)
	after := typed.NextColumns(before, slices.Concat(declared, added), 0)
	for _, old := range detail.Columns {
		if slices.ContainsFunc(after, func(c typed.LakeColumn) bool { return c.Equal(old.Column) }) {
			continue
		}

		kind := "earlier queue's"
		if old.Automatic {
			kind = "automatic"
		}
		cli.Warnf(cmd, "the %s column %s (%s) will be removed from the table. There, your column is NULL for the "+
			`earlier records until it is filled. Generate your views again with "queen lake ddl", because an old view `+
			"may fail, or show NULL or your column's values", kind, old.Name, console.FormatType(old.Type, old.Unit))
	}
}

// explainTrial says what new columns would hold for a sample of payloads, and for the records of a scan.
func explainTrial(cmd *cobra.Command, payloads [][]byte, added []typed.Column, scan exactScan) {
	trials := tryColumns(payloads, added, scan.trials)
	if len(payloads) == 0 {
		cli.Warnf(cmd, "the queue has no records, so the paths and types cannot be checked")
	} else {
		sampled := "sampled " + human.Count(len(payloads), "record")
		if scan.records > int64(len(payloads)) {
			sampled += fmt.Sprintf(", and tried decimals and dates on %d", scan.records)
		}
		fmt.Fprintln(cmd.ErrOrStderr(), sampled)
		t := terminal.NewTable(cmd.ErrOrStderr(), "COLUMN", "TYPE", "PATH", "VALUES", "MISMATCHES")
		for _, trial := range trials {
			t.Row(trial.Name, console.FormatType(trial.Type, trial.Unit), formatSource(trial.Column),
				trial.Filled, trial.Mismatches)
		}
		t.Flush()
	}

	for _, trial := range trials {
		for _, warning := range trial.Warnings {
			cli.Warnf(cmd, "column %s: %s", trial.Name, warning)
		}
	}
}

// wantedColumns returns the columns that the arguments or --file name.
func wantedColumns(cmd *cobra.Command, args []string) (wanted []typed.Column, err error) {
	path := cmd.Flag("file").Value.String()
	if (path == "") == (len(args) == 0) {
		return nil, cli.Usagef("name the columns either as NAME:TYPE[:PATH] or with --file")
	}

	if path != "" {
		if wanted, err = cli.ReadColumnsFile(cmd, "--file", path); err != nil {
			return nil, err
		}
	}
	for _, arg := range args {
		column, err := parseColumn(arg)
		if err != nil {
			return nil, cli.Usagef("%q: %w", arg, err)
		}
		wanted = append(wanted, column)
	}

	for i, c := range wanted {
		wanted[i].From = cmp.Or(c.From, typed.Root(cmd.Flag("from").Value.String()))
	}
	if err := typed.CheckColumns(wanted); err != nil {
		return nil, cli.Usagef("%w", err)
	}
	return wanted, nil
}

// readQueueDetail returns what the console shows of a queue.
func readQueueDetail(ctx context.Context, c *adminclient.Client, queue string) (detail console.QueueDetail, _ error) {
	err := c.ConsoleQueue(ctx, queue, &detail)
	if brokerhttp.HasStatus(err, http.StatusNotFound) {
		err = adminclient.QueueNotFound(queue)
	}
	return detail, err
}

func listColumns(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	detail, err := readQueueDetail(ctx, c, args[0])
	if err != nil {
		return err
	}
	if cli.WantsJSON(cmd) {
		printNotices(cmd.ErrOrStderr(), detail.Notices)
	}
	list := append([]console.Column{}, detail.Columns...)
	return cli.Report(cmd, list, func(w io.Writer) {
		printColumns(w, list)
		printFillHint(cmd, w, list, askFillStatus(ctx, c, args[0]))
		printUnchecked(w, list)
		printNotices(w, detail.Notices)
	})
}

func printColumns(w io.Writer, list []console.Column) {
	if len(list) == 0 {
		fmt.Fprintln(w, `no typed columns: "queen docs columns" says how to get them`)
		return
	}
	t := terminal.NewTable(w, "COLUMN", "TYPE", "PATH", "MISMATCHES", "FIRST WINDOW", "TABLE")
	for _, column := range list {
		t.Row(column.Name, console.FormatType(column.Type, column.Unit), formatSource(column.Column),
			cli.Cell(column.Mismatches), firstWindow(column), tableCell(column))
	}
	t.Flush()
}

func printNotices(w io.Writer, notices []console.Notice) {
	for _, n := range notices {
		fmt.Fprintf(w, "\n%s\n  %s\n", terminal.Escape(n.Detail), terminal.Escape(n.Advice))
	}
}

func firstWindow(c console.Column) string {
	if c.Automatic {
		return c.Since + " (automatic)"
	}
	switch c.State {
	case console.ColumnPending:
		return "the next window"
	case console.ColumnKept:
		return c.Since + " (the lake keeps this column from an earlier queue)"
	case console.ColumnJSONL:
		return `only in the views of "queen lake ddl": the sink writes JSONL`
	case console.ColumnUnmirrored:
		return "no sink mirrors the queue yet"
	default:
		return c.Since
	}
}
