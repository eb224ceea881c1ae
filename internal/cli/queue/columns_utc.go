package queue

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/encode/infer"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/cli"
	"queen/internal/console"
	"queen/stages/typed"
)

// suggestUTC warns of each new timestamptz column that lacks the unit utc for some times of a sample.
//
// The user may still add the column as it is. So the suggested command uses a name that is free in either case.
func suggestUTC(cmd *cobra.Command, detail console.QueueDetail, payloads [][]byte, added []typed.Column) {
	existing, declared := existingColumns(detail)
	columns := typed.NextColumns(existing, slices.Concat(declared, added), 0) // that the queue would have
	for _, column := range added {
		n := countTimesWithoutOffset(payloads, column)
		if n == 0 {
			continue
		}

		utc := column
		utc.Name = infer.FreeName(column.Name+"_utc", columns)
		utc.Unit = typed.UTC

		advice := "If that means UTC, use the type timestamptz/utc"
		i := slices.IndexFunc(columns, func(other typed.LakeColumn) bool { return other.Duplicates(utc) })
		if i >= 0 {
			advice = "The column " + columns[i].Name + " reads such times as UTC"
		} else if utc.Check() == nil {
			advice += ": `" + addCommandLine(cmd, detail.Queue.Name, utc) + "`"
		}
		cli.Warnf(cmd, "column %s: the sample has %s without an offset. %s",
			column.Name, human.Count(n, "time"), advice)
	}
}

// countTimesWithoutOffset returns how many values a timestamptz column would accept only with the unit utc.
func countTimesWithoutOffset(payloads [][]byte, c typed.Column) int {
	if c.Type != typed.Timestamp || c.Unit == typed.UTC {
		return 0
	}

	plain := c
	plain.Unit = ""
	utc := c
	utc.Unit = typed.UTC
	trials := count(payloads, []typed.Column{plain, utc})
	return trials[1].Filled - trials[0].Filled
}

// addCommandLine returns the line that adds a column to a queue at the broker of cmd.
func addCommandLine(cmd *cobra.Command, queue string, c typed.Column) string {
	arguments := shell.Quote(queue) + " " + shell.Quote(console.FormatColumn(c))
	from := ""
	if c.From != "" {
		from = fmt.Sprint(" --from ", c.From)
	}

	if strings.HasPrefix(queue, "-") { // the name would be read as a flag
		return cli.CommandLine(cmd, "queue columns add"+from) + " -- " + arguments
	}
	return cli.CommandLine(cmd, "queue columns add "+arguments+from)
}
