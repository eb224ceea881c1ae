package queue

import (
	"context"
	"fmt"
	"io"

	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
)

// ask says what a checked erasure will change, and asks. It does neither if all records are erased already. The
// erasure is still needed then, because it finishes one that was interrupted, and deletes dead letters.
func (e *eraser) ask(ctx context.Context, erasure sinkstate.ErasureProgress) error {
	if erasure.Found.AlreadyErased == erasure.Named && erasure.Log.Named == 0 {
		return nil
	}

	out := e.cmd.ErrOrStderr()
	fmt.Fprintf(out, "The input names %s of queue %q, from %s to %s.\n",
		human.Count(erasure.Named, "record"), e.queue, erasure.First.ISO(), erasure.Last.ISO())
	t := terminal.NewTable(out)
	t.Row("  to erase:", fmt.Sprintf("%d, by rewriting %s (%s) in %s", erasure.Found.Records,
		human.Count(erasure.Found.Files, "file"), human.Bytes(erasure.Found.Bytes), erasure.Lake))
	t.Row("  already erased:", erasure.Found.AlreadyErased)
	t.Row("  expired:", erasure.Found.Expired)
	t.Flush()

	printLogImpact(out, erasure.Log)
	if erasure.Found.Files > 0 {
		e.printExpiry(ctx, out, erasure)
		printReaderImpact(out, erasure.Found.Table)
	}
	return cli.Confirm(ctx, e.cmd, fmt.Sprintf("erase %s of queue %q", human.Count(erasure.Named, "record"), e.queue))
}

func printLogImpact(w io.Writer, log sinkstate.LogImpact) {
	if log.Named == 0 {
		fmt.Fprintln(w, "Log: it has none of these records, and stays as it is.")
		return
	}

	fmt.Fprintf(w, "Log: %s will leave it: %d of the named ones, the rest of their pushes, and all earlier ones.\n",
		human.Count(log.Leaving, "record"), log.Named)
	if log.NotInLake > 0 {
		fmt.Fprintf(w, "  The lake lacks %d of them (skipped or expired). THOSE ARE THEN GONE FOR GOOD.\n",
			log.NotInLake)
	} else if log.Leaving > log.Named {
		fmt.Fprintln(w, "  The other records stay in the lake, but consumers can read them only from a history.")
	}
}

func (e *eraser) printExpiry(ctx context.Context, w io.Writer, erasure sinkstate.ErasureProgress) {
	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	detail, _ := readQueueDetail(ctx, e.broker, e.queue) // without the options, the first sentence is still true

	fmt.Fprintln(w, "Expiry: a lifecycle rule counts from the upload, so it starts again for the rewritten files.")
	if days := tableDays(detail); days != "" && erasure.Found.Table {
		fmt.Fprintf(w, "  With sinkTableDays=%s, a daily `%s` deletes them once their day is dropped.\n",
			days, gcCommandLine(erasure))
	}
}

func printReaderImpact(w io.Writer, hasTable bool) {
	if !hasTable {
		fmt.Fprintln(w, "Queries: a running query may fail on a changed file.")
		return
	}
	fmt.Fprint(w, "Queries: a running query, and time travel to an earlier snapshot, may fail on a changed file.\n"+
		"Streams: Spark needs the option streaming-skip-overwrite-snapshots=true.\n"+
		"  A stream that has not yet read a changed window must catch up first.\n")
}
