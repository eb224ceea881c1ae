package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/api"
	"queen/internal/cli/client"
	"queen/internal/cli/columns"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/stages/sinkapi"
)

const suggestColumnsHelp = `Propose typed columns from up to 2,000 recent records of a queue. The command changes
nothing, and does not affect consumers.

Standard output gets a JSON list of the new columns, for "queen queue columns add --file".
Standard error says how full each column would be, and which members were left out.

A column cannot be removed or changed, so keep only the columns that your queries need.`

const addColumnsHelp = `Add typed columns to a queue. The queue is created if it does not exist. A column that the queue
already has is skipped, so the command can be repeated.

TYPE is string, long, double, boolean or timestamptz. PATH has the names of nested members with
dots between them, and is NAME by default. For a member with a dot in its name, use --file. A
path cannot select an element of an array.

A timestamptz column accepts text with an offset. To accept numbers too, state the unit in which
they count from 1970: timestamptz/s, timestamptz/ms, timestamptz/us or timestamptz/ns.

A column cannot be removed or changed. So the command first tries the new columns on up to 2,000
recent records, warns of a path that matches nothing and of values of another type, and asks. With
--yes, it adds the columns despite any warning. To correct a type, add the same path under a new
name.`

const listColumnsHelp = `List the typed columns of a queue, and the members that got no automatic column.

FILLED FROM is the start of the first window that has the column. Earlier objects have NULL there.
MISMATCHES counts the values that became NULL because they had another type, since the node that
mirrors the queue started.`

// maxOmissionsShown limits the members that "suggest" lists as left out.
const maxOmissionsShown = 50

func newColumnsCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:     "columns",
		Short:   "Suggest, add and list the typed columns that the lake has beside the payload",
		Example: "  queen queue columns suggest orders\n  queen queue columns add orders total:double",
	}
	suggest := withJSON(&cobra.Command{
		Use:   "suggest QUEUE",
		Short: "Propose typed columns from recent records",
		Long:  suggestColumnsHelp,
		Example: "  queen queue columns suggest orders > columns.json\n" +
			"  queen queue columns suggest orders | queen queue columns add orders --file - --yes",
		Args: exactArgs(0, "QUEUE"),
	})
	suggest.Flags().Uint("limit", 20, "let the queue have at most this `number` of columns, up to 64")
	add := withConfirmation(withJSON(&cobra.Command{
		Use:   "add QUEUE [NAME:TYPE[:PATH]...]",
		Short: "Add typed columns",
		Long:  addColumnsHelp,
		Example: "  queen queue columns add orders status:string total:double:order.total\n" +
			"  queen queue columns add orders --file columns.json",
		Args: exactArgs(anyNumber, "QUEUE"),
	}))
	add.Flags().String("file", "", "read a JSON list of columns from this `file`, or from standard input for -")
	list := withJSON(&cobra.Command{
		Use:     "list QUEUE",
		Aliases: []string{"ls"},
		Short:   "List the typed columns, from when they are filled, and their mismatches",
		Long:    listColumnsHelp,
		Example: "  queen queue columns list orders",
		Args:    exactArgs(0, "QUEUE"),
	})
	list.Flags().Bool("left-out", false, "list only the members that got no automatic column")
	parent.AddCommand(
		withBroker(environ, suggest, suggestColumns),
		withBroker(environ, add, addColumns),
		withBroker(environ, list, listColumns),
	)
	return parent
}

func suggestColumns(ctx context.Context, cmd *cobra.Command, c *client.Client, args []string) error {
	limit, _ := cmd.Flags().GetUint("limit")
	if limit == 0 || limit > sinkapi.MaxColumns {
		return usagef("--limit must be from 1 to %d", sinkapi.MaxColumns)
	}
	payloads, err := columns.Sample(ctx, c, args[0])
	if err != nil {
		return err
	}
	if len(payloads) == 0 {
		return fmt.Errorf(`queue %q has no records: push some, or name the columns in "queen queue columns add"`,
			args[0])
	}
	existing, _, err := columns.Read(ctx, c, args[0])
	if err != nil {
		return err
	}
	automatic, err := readAutomaticColumns(ctx, c, args[0])
	if err != nil {
		return err
	}
	suggestion := columns.Suggest(payloads, slices.Concat(existing, automatic), int(limit)+len(automatic))
	explainSuggestion(cmd.ErrOrStderr(), suggestion, len(payloads))
	proposed := []sinkapi.Column{}
	var lines []string // one per column, so that a column is easy to delete
	for _, p := range suggestion.Proposed {
		line, _ := sinkapi.MarshalEntry(p.Column) // encoding strings cannot fail
		lines = append(lines, "\n  "+string(line))
		proposed = append(proposed, p.Column)
	}
	return report(cmd, proposed, func(w io.Writer) { fmt.Fprintf(w, "[%s\n]\n", strings.Join(lines, ",")) })
}

func explainSuggestion(w io.Writer, s columns.Suggestion, records int) {
	fmt.Fprintf(w, "sampled %s, and found %s\n",
		terminal.Count(records, "record"), terminal.Count(len(s.Proposed), "new column"))
	if len(s.Proposed) > 0 {
		fmt.Fprintln(w)
		t := terminal.NewTable(w, "COLUMN", "TYPE", "PATH", "FILLED")
		for _, p := range s.Proposed {
			t.Row(p.Name, p.Type, columns.FormatPath(p.Path), fmt.Sprintf("%d%%", 100*p.Filled/records))
		}
		t.Flush()
	}
	if len(s.Omitted) > 0 {
		fmt.Fprintln(w)
		t := terminal.NewTable(w, "LEFT OUT", "REASON")
		for _, o := range s.Omitted[:min(len(s.Omitted), maxOmissionsShown)] {
			t.Row(fmt.Sprintf("%.80s", o.Path), o.Reason)
		}
		t.Flush()
	}
	if len(s.Omitted) > maxOmissionsShown {
		fmt.Fprintf(w, "and %d more\n", len(s.Omitted)-maxOmissionsShown)
	}
	if len(s.Proposed) > 0 {
		fmt.Fprintln(w, "\nA column cannot be removed or changed. Keep only the columns that your queries need,\n"+
			"and use double instead of long for a number that may have a fraction.")
	}
}

func addColumns(ctx context.Context, cmd *cobra.Command, c *client.Client, args []string) error {
	wanted, err := wantedColumns(cmd, args[1:])
	if err != nil {
		return err
	}
	result, err := columns.Add(ctx, c, args[0], wanted, func(added []sinkapi.Column, queueExists bool) (err error) {
		var payloads [][]byte
		change := fmt.Sprintf("add %s that cannot be removed to queue %q",
			terminal.Count(len(added), "column"), args[0])
		if !queueExists {
			change += ", which does not exist yet"
		} else if payloads, err = columns.Sample(ctx, c, args[0]); err != nil {
			return err
		}
		explainTrial(cmd, payloads, added)
		if queueExists {
			if err := warnOfReplacedColumns(ctx, cmd, c, args[0], added); err != nil {
				return err
			}
		}
		return confirm(ctx, cmd, change)
	})
	if err != nil {
		return err
	}
	warnAboutOptions(cmd, result.Warnings)
	return report(cmd, result, func(w io.Writer) {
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
			terminal.Count(len(names), "column"), queue, strings.Join(names, ", "))
		fmt.Fprintln(w, `to query the new columns, run "queen lake ddl" with --broker`)
	})
}

// warnOfReplacedColumns names the automatic columns that leave the lake if columns are added to a queue.
func warnOfReplacedColumns(
	ctx context.Context, cmd *cobra.Command, c *client.Client, queue string, added []sinkapi.Column,
) error {
	detail, err := readQueueDetail(ctx, c, queue)
	var before []sinkapi.LakeColumn
	for _, column := range detail.Columns {
		before = append(before, sinkapi.LakeColumn{Column: column.Definition(), Automatic: column.Automatic})
		if !column.Automatic && column.State != console.ColumnKept {
			added = append(slices.Clip(added), column.Definition())
		}
	}
	after := sinkapi.NextColumns(before, added, 0)
	for _, old := range before {
		stays := slices.ContainsFunc(after, func(c sinkapi.LakeColumn) bool { return c.Equal(old.Column) })
		if old.Automatic && !stays {
			warnf(cmd, "the automatic column %s (%s) will be removed from the table. Its replacement is NULL for the "+
				`earlier records, except in a view. Run "queen lake ddl" again, or the old view shows NULL`,
				old.Name, columns.FormatType(old.Type, old.Unit))
		}
	}
	return err
}

// explainTrial says what new columns would hold for a sample of payloads.
func explainTrial(cmd *cobra.Command, payloads [][]byte, added []sinkapi.Column) {
	if len(payloads) == 0 {
		warnf(cmd, "the queue has no records, so the paths and types cannot be checked")
		return
	}
	trials := columns.Try(payloads, added)
	fmt.Fprintf(cmd.ErrOrStderr(), "sampled %s\n", terminal.Count(len(payloads), "record"))
	t := terminal.NewTable(cmd.ErrOrStderr(), "COLUMN", "TYPE", "PATH", "VALUES", "MISMATCHES")
	for _, trial := range trials {
		t.Row(trial.Name, columns.FormatType(trial.Type, trial.Unit), columns.FormatPath(trial.Path),
			trial.Filled, trial.Mismatches)
	}
	t.Flush()
	for _, trial := range trials {
		if trial.Warning != "" {
			warnf(cmd, "column %s: %s", trial.Name, trial.Warning)
		}
	}
}

// wantedColumns returns the columns that the arguments or --file name.
func wantedColumns(cmd *cobra.Command, args []string) (wanted []sinkapi.Column, _ error) {
	path := cmd.Flag("file").Value.String()
	if (path == "") == (len(args) == 0) {
		return nil, usagef("name the columns either as NAME:TYPE[:PATH] or with --file")
	}
	if path != "" {
		return readColumns(cmd, "--file", path)
	}
	for _, arg := range args {
		column, err := columns.Parse(arg)
		if err != nil {
			return nil, usagef("%q: %w", arg, err)
		}
		wanted = append(wanted, column)
	}
	if err := sinkapi.CheckColumns(wanted); err != nil {
		return nil, usagef("%w", err)
	}
	return wanted, nil
}

func readColumns(cmd *cobra.Command, flag, path string) ([]sinkapi.Column, error) {
	in, _, err := openInput(cmd, path)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	text, err := io.ReadAll(io.LimitReader(in, 1<<20)) // ParseColumns rejects less than this
	if err != nil {
		return nil, err
	}
	wanted, err := sinkapi.ParseColumns(text)
	if err != nil {
		return nil, exitError{code: exitData, err: fmt.Errorf("%s %s: %w", flag, path, err)}
	}
	return wanted, nil
}

// readQueueDetail returns what the console shows of a queue.
func readQueueDetail(ctx context.Context, c *client.Client, queue string) (detail console.QueueDetail, _ error) {
	err := c.Get(ctx, api.ConsolePath+"queue?queue="+url.QueryEscape(queue), &detail)
	if client.HasStatus(err, http.StatusNotFound) {
		err = client.QueueNotFound(queue)
	}
	return detail, err
}

// readAutomaticColumns returns the columns that the sink has chosen for a queue, from the oldest.
func readAutomaticColumns(ctx context.Context, c *client.Client, queue string) (automatic []sinkapi.Column, _ error) {
	detail, err := readQueueDetail(ctx, c, queue)
	for _, column := range detail.Columns {
		if column.Automatic {
			automatic = append(automatic, column.Definition())
		}
	}
	return automatic, err
}

func listColumns(ctx context.Context, cmd *cobra.Command, c *client.Client, args []string) error {
	detail, err := readQueueDetail(ctx, c, args[0])
	if err != nil {
		return err
	}
	if leftOut, _ := cmd.Flags().GetBool("left-out"); leftOut {
		return report(cmd, orEmpty(detail.LeftOut), func(w io.Writer) { printLeftOut(w, detail.LeftOut) })
	}
	return report(cmd, orEmpty(detail.Columns), func(w io.Writer) {
		printColumns(w, detail.Columns)
		if len(detail.LeftOut) > 0 {
			fmt.Fprintln(w)
			printLeftOut(w, detail.LeftOut)
		}
	})
}

func printColumns(w io.Writer, list []console.Column) {
	if len(list) == 0 {
		fmt.Fprintln(w, `no typed columns: "queen docs columns" says how to get them`)
		return
	}
	t := terminal.NewTable(w, "COLUMN", "TYPE", "PATH", "MISMATCHES", "FILLED FROM")
	for _, column := range list {
		t.Row(column.Name, columns.FormatType(column.Type, column.Unit), columns.FormatPath(column.Path),
			cell(column.Mismatches), filledFrom(column))
	}
	t.Flush()
}

func printLeftOut(w io.Writer, members []console.LeftOut) {
	t := terminal.NewTable(w, "LEFT OUT", "REASON")
	for _, m := range members {
		t.Row(columns.FormatPath(m.Path), m.Reason)
	}
	t.Flush()
}

func filledFrom(c console.Column) string {
	if c.SecondOf != "" {
		return c.Since + " (automatic, for values that do not fit " + c.SecondOf + ")"
	}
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
