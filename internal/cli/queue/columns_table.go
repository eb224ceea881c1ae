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
	"queen/internal/sinkstate"
)

// This file has what "columns list" says about the earlier records of each column.

// asideTimeout limits a request whose answer a command can do without, for example while the bucket hangs.
const asideTimeout = 5 * time.Second

func tableCell(c console.Column) string {
	if c.Table == console.TableUnfilled {
		return "NULL in " + human.Count(c.UnfilledFiles, "file")
	}
	return string(c.Table)
}

// askFillStatus returns the state of a queue's fill, or that of a queue without a table if the broker does not tell.
func askFillStatus(ctx context.Context, c *adminclient.Client, queue string) protocol.FillResponse {
	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	resp, err := c.FillStatus(ctx, queue)
	if err != nil {
		return protocol.FillResponse{Queue: queue}
	}
	return resp
}

// printFillHint says how far the fill has come, and how the table gets the values that it lacks.
func printFillHint(cmd *cobra.Command, w io.Writer, columns []console.Column, resp protocol.FillResponse) {
	switch {
	case resp.Fill.Running() && resp.Refusal != "":
		fmt.Fprintf(w, "\nA fill is waiting: %s\n", terminal.Escape(resp.Refusal))
	case resp.Fill.Running():
		fmt.Fprintf(w, "\n%s\n", cli.FormatFill(resp.Fill))
	case slices.ContainsFunc(columns, func(c console.Column) bool { return c.NeedsFill }):
		var cause string
		if resp.Fill != nil && resp.Fill.State == sinkstate.FillCancelled {
			cause = ", and its last fill was cancelled"
		}
		fmt.Fprintf(w, "\nThe table lacks values of earlier records%s. %s\n", cause, fillAdvice(cmd, resp))
	}
}

func fillAdvice(cmd *cobra.Command, resp protocol.FillResponse) string {
	if resp.Refusal != "" {
		return "They cannot be filled in: " + terminal.Escape(resp.Refusal)
	}
	return "To fill them in, run: " + fillCommandLine(cmd, protocol.FillRequest{Queue: resp.Queue})
}

// printUnchecked names the records in which the sink has not checked a decimal or date column.
func printUnchecked(w io.Writer, columns []console.Column) {
	for _, c := range columns {
		if c.CheckQuery == "" {
			continue
		}

		records := "the records that the lake has so far"
		if c.Since != "" {
			records = "the records before " + c.Since
		}
		fmt.Fprintf(w, "\nThe sink has not checked the column %s in %s. %s\n  %s\n",
			c.Name, records, checkAdvice, terminal.Escape(c.CheckQuery))
	}
}

const checkAdvice = "To find values that it rejects or rounds, run this on the DuckDB view of " +
	`"queen lake ddl --broker":`
