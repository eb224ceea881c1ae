package queue

import (
	"fmt"
	"io"

	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
)

// receipt is the outcome of an erasure. Like the erasure, it names no record.
type receipt struct {
	Queue   string                    `json:"queue"`
	Erasure sinkstate.ErasureProgress `json:"erasure"`

	Gone       []string `json:"gone"`
	GoesLater  []string `json:"goesLater"`
	NotReached []string `json:"notReached"`
}

func newReceipt(queue string, erasure sinkstate.ErasureProgress) receipt {
	found := erasure.Found
	r := receipt{
		Queue:   queue,
		Erasure: erasure,
		Gone: []string{
			fmt.Sprintf("%s from %s (%s) in %s; %d already erased, %d expired", human.Count(found.Records, "record"),
				human.Count(found.Files, "file"), human.Bytes(found.Bytes), terminal.Escape(erasure.Lake),
				found.AlreadyErased, found.Expired),
			fmt.Sprintf("%s from the log, %d of them named", human.Count(erasure.Log.Leaving, "record"),
				erasure.Log.Named),
			human.Count(erasure.DeadLetters, "dead letter"),
		},
		GoesLater: []string{
			"the payloads on the nodes' disks: within QUEEN_ERASE_DEADLINE_SECONDS, a day by default",
		},
		NotReached: []string{
			"backups: after a restore, repeat this command",
			"old versions in a versioned bucket",
			"the old lake of a sink that was moved",
			"replays of the records, and consumers' copies",
			"hashes of the transaction IDs, within the deduplication window",
			"the names of partitions and columns",
		},
	}

	if found.Table {
		r.GoesLater = append(r.GoesLater,
			fmt.Sprintf("replaced compacted files: when you run `%s` a day from now", gcCommandLine(erasure)),
			"the bounds of typed columns in older snapshots: once those have expired, and gc has run")
	}
	return r
}

// gcCommandLine returns the command that cleans up the lake of an erasure. It needs no broker.
func gcCommandLine(erasure sinkstate.ErasureProgress) string {
	return "queen lake gc " + terminal.Escape(shell.Quote(erasure.Lake)) + " --delete"
}

func (e *eraser) printReceipt(erasure sinkstate.ErasureProgress) error {
	r := newReceipt(e.queue, erasure)
	return cli.Report(e.cmd, r, func(w io.Writer) {
		fmt.Fprintf(w, "The erasure of %s of queue %q finished at %s.\n",
			human.Count(erasure.Named, "record"), e.queue, erasure.FinishedAt.ISO())
		printList(w, "Gone", r.Gone)
		printList(w, "Goes later", r.GoesLater)
		printList(w, "Not reached", r.NotReached)
	})
}

func printList(w io.Writer, title string, items []string) {
	fmt.Fprintf(w, "%s:\n", title)
	for _, item := range items {
		fmt.Fprintf(w, "  - %s\n", item)
	}
}
