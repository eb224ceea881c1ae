package queue

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/stages/typed"
)

// This file has what "columns add" and "columns list" say about the queue's Iceberg table.

// asideTimeout limits a request whose answer a command can do without, for example while the bucket hangs.
const asideTimeout = 5 * time.Second

// tableState says whether the files of a table have a column.
type tableState string

const (
	tableFilled   tableState = "filled"
	tableUnfilled tableState = "unfilled"
	tableUnknown  tableState = "unknown"
)

// listedColumn is a row of "columns list".
type listedColumn struct {
	console.Column
	// Table is empty if the queue has no table, or if the column is about to be replaced.
	Table         tableState `json:"table,omitempty"`
	UnfilledFiles int64      `json:"unfilledFiles,omitempty"`
}

func (c listedColumn) tableCell() string {
	if c.Table == tableUnfilled {
		return "NULL in " + human.Count(c.UnfilledFiles, "file")
	}
	return string(c.Table)
}

// checkTable returns the columns of a queue, each with its state in the table, and the table's fill.
func checkTable(
	ctx context.Context, c *adminclient.Client, queue string, detail console.QueueDetail,
) ([]listedColumn, protocol.FillResponse) {
	list := []listedColumn{}
	if len(detail.Columns) == 0 {
		return list, protocol.FillResponse{}
	}

	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	resp, err := c.CountUnfilled(ctx, queue, "")

	next, _ := existingColumns(detail)
	for _, column := range detail.Columns {
		row := listedColumn{Column: column}
		stays := slices.ContainsFunc(next, func(c typed.LakeColumn) bool { return c.Equal(column.Column) })
		switch {
		case !stays || (err == nil && !resp.HasTable):
		case err != nil || resp.Unfilled == nil:
			row.Table = tableUnknown
		case resp.Unfilled.Columns[column.Name] == 0:
			row.Table = tableFilled
		default:
			row.Table = tableUnfilled
			row.UnfilledFiles = resp.Unfilled.Columns[column.Name]
		}
		list = append(list, row)
	}
	return list, resp
}

// printFillHint says how the table gets the values that it lacks. An automatic column is no reason for a fill: it
// appears with the first value of its field, so earlier records usually have none.
func printFillHint(cmd *cobra.Command, w io.Writer, list []listedColumn, resp protocol.FillResponse) {
	lacksValues := func(c listedColumn) bool { return c.Table == tableUnfilled && !c.Automatic }
	switch {
	case resp.Fill.Running() && resp.Refusal != "":
		fmt.Fprintf(w, "\nA fill is waiting: %s\n", terminal.Escape(resp.Refusal))
	case resp.Fill.Running():
		fmt.Fprintf(w, "\n%s\n", cli.FormatFill(resp.Fill))
	case slices.ContainsFunc(list, lacksValues):
		fmt.Fprintf(w, "\nThe table lacks values of earlier records. %s\n", fillAdvice(cmd, resp))
	}
}

func fillAdvice(cmd *cobra.Command, resp protocol.FillResponse) string {
	if resp.Refusal != "" {
		return "They cannot be filled in: " + terminal.Escape(resp.Refusal)
	}
	return "To fill them in, run: " + fillCommandLine(cmd, protocol.FillRequest{Queue: resp.Queue})
}

// adviseFill says how the queue's table, if it has one, gets the values of new columns for earlier records.
func adviseFill(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, queue string) {
	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	resp, _ := c.FillStatus(ctx, queue) // the columns are added, so the command succeeds
	if resp.HasTable {
		fmt.Fprintln(cmd.ErrOrStderr(), "In the Iceberg table, the new columns are NULL for earlier records.",
			fillAdvice(cmd, resp))
	}
}
