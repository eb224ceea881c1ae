package lake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/stages/record"
)

const replayHelp = `Push the records of a lake, or of one queue or time range, into a broker.

Records keep their partition, their order within it, their payload and their transaction ID. They
get new offsets and timestamps. If a record's transaction ID would make it a duplicate, the record
gets a new ID. In a queue with dedupWindowSeconds=0, all records keep their IDs. In a Kafka topic,
the partition Default means 0, as in a push. Erased records are left out.

The broker stores the progress atomically with the records. So the command can be killed and run
again at any time, from any machine, even concurrently, and adds no duplicate. It pushes only what
the target queue has not received from this lake yet, such as the rest of an interrupted run, new
windows, or another time range. If the target queue was deleted, the replay starts over.

To protect the target queue, the command refuses to mix the lake's records with records from another
source, to leave a gap after the last replay, or to push older records after newer ones. --append
allows all three. A copied or moved lake counts as the same source, because a lake is recognized by
its windows.

An age such as --from 6h means a later time in each run. If that would leave a gap, the command
prints the time to continue from.

A replay restores neither queue options, nor the partition counts and configs of Kafka topics. To
set them, create the queue or the topic first. A queue that the replay creates has no retention, not
even the broker's default.

If a queue cannot be replayed completely, the command goes on with the others, lists the incomplete
queues, and exits with code 1.

If the broker knows that the source queue is or was encrypted, --into creates an encrypted queue,
and refuses an unencrypted one. If a sink would mirror the queue of --into, that queue must exist
and have sinkEnabled: false if only consumers will use it, or true if producers will. The command
prints both ways to set it. A copy that no sink would mirror gets sinkEnabled=false if its source
has that option or is a compacted topic.

A replay is refused if the broker mirrors the target queue into the same lake, because the lake
would then have every record twice. This also applies to a queue that was deleted. Replay such a
queue under another name with --into, or first move the sink to another prefix. A replay from any
other lake, such as an older copy, is refused if the sink has already mirrored the target's name
under its current prefix, unless the replay continues an earlier one or has --append.

` + cli.TimeHelp + "\n\n" + TargetHelp

const replayExamples = `  queen lake replay s3://lake --broker 10.0.1.1:6632
  queen queue create orders-again sinkEnabled=false retentionEnabled=false
  queen lake replay s3://lake --queue orders --from 2026-10-01 --to 2026-10-02 --into orders-again
  queen lake replay s3://lake --queue orders --from 6h --dry-run`

// settingsAdvice follows a dry run, and a replay that has created a queue.
const settingsAdvice = `A replay restores neither queue options, such as retention, encryption and typed columns,
nor the partition count and the configs of a Kafka topic. With too few partitions, producers send
keys to other partitions. To set them first, run one of these before the replay:
  queen queue create NAME OPTION=VALUE
  kafka-topics.sh --bootstrap-server HOST:PORT --create --topic NAME --partitions N [--config cleanup.policy=compact]
After the replay, use "queen queue configure", kafka-configs.sh, and before producers start:
  kafka-topics.sh --bootstrap-server HOST:PORT --alter --topic NAME --partitions N
If the records have named partitions, such as cust-1, set the partition count only after the replay.
Kafka consumers do not see those partitions.
`

func newReplayCommand(environ []string) *cobra.Command {
	var source lakeFlags
	var r replayer
	var times cli.TimeRange
	var dryRun bool
	cmd := cli.WithJSON(&cobra.Command{
		Use:     "replay [TARGET]",
		Short:   "Push the records of a lake into a broker, exactly once",
		Long:    replayHelp,
		Example: replayExamples,
	})

	source.register(cli.WithAll(cmd))
	times.Register(cmd, "replay the records")
	flags := cmd.Flags()
	flags.StringVar(&r.Into, "into", "", "push to the queue with this `name`; needs --queue")
	flags.BoolVar(&r.Append, "append", false,
		"replay even if that mixes sources, leaves a gap, breaks the order or may repeat records in the lake")
	flags.BoolVar(&dryRun, "dry-run", false, "show what the lake has for the range, and push nothing")

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		if err := times.Check(); err != nil {
			return err
		}
		if r.Into != "" && source.queue == "" {
			return cli.Usagef("--into needs --queue")
		}

		r.From = times.From.Or(record.Beginning)
		r.To = times.To.Or(math.MaxInt64)
		l, err := source.open(cmd, environ, args)
		if err != nil {
			return err
		}

		bar := l.showProgress(cmd, 0)
		queues, summary, err := lake.Windows(ctx, l.store, l.options, r.From, r.To)
		bar.Close()
		switch {
		case err != nil:
			return err
		case len(queues) == 0:
			l.ifEmpty = errors.New("nothing was replayed")
			return l.finish(ctx, cmd, summary, map[string]any{"queues": []any{}}, cmd.OutOrStdout())
		case slices.ContainsFunc(queues, func(q lake.Queue) bool { return q.Tenant != queues[0].Tenant }):
			return cli.Usagef("the lake has several tenants, such as %s: select one with --tenant", queues[0].Tenant)
		}

		for _, q := range queues {
			warnIncomplete(cmd, q)
		}
		if dryRun {
			return reportRange(cmd, queues)
		}

		r.Store = l.store
		r.Lake = l.options
		r.Broker = c
		r.CommandLine = func(command string) string { return cli.CommandLine(cmd, command) }
		if err := c.Retry(ctx, func() error { return r.readSinks(ctx) }); err != nil {
			return err
		}
		if err := c.Retry(ctx, func() error { return r.checkNotMirrored(ctx, l, queues) }); err != nil {
			return err
		}
		return runReplay(ctx, cmd, &r, queues)
	}
	return cli.WithBroker(environ, cmd, do)
}

// readSinks sets r.Tenant and r.Sinks.
func (r *replayer) readSinks(ctx context.Context) (err error) {
	if r.Tenant, err = r.Broker.ResolveTenant(ctx); err != nil {
		return err
	}
	registered, err := r.Broker.Sinks(ctx)
	r.Sinks = registered.Sinks
	return err
}

// checkNotMirrored fails if the broker's sink would write the replayed records back into the part
// of the lake that they came from, which would duplicate them. A replay into another queue name or
// tenant is safe, because the sink writes those records under other object keys.
func (r *replayer) checkNotMirrored(ctx context.Context, l *openLake, queues []lake.Queue) error {
	for _, q := range queues {
		if q.Tenant != r.Tenant || cmp.Or(r.Into, q.Name) != q.Name || len(q.Windows) == 0 {
			continue
		}
		sink, err := q.MirroredBy(ctx, audit.NewLog(r.Broker), l.location.Bucket, l.location.Endpoint)
		if err != nil {
			return err
		}
		if sink != "" {
			return fmt.Errorf("the broker's sink %q mirrors queue %q into this lake, which would get every record "+
				"again: replay it under another name, with %s, "+
				"or give the sink another prefix (QUEEN_S3_PREFIX) first", sink, q.Name, intoFlags(q.Name, q.Name))
		}
	}
	return nil
}

// intoFlags returns the flags that replay a queue under a name other than the refused one.
func intoFlags(queue, refused string) string {
	return "--queue " + shell.Quote(queue) + " --into " + shell.Quote(refused+"-restored")
}

// warnIncomplete warns if some records in the selected time range cannot be replayed.
func warnIncomplete(cmd *cobra.Command, q lake.Queue) {
	if q.Expired {
		cli.Warnf(cmd, "the oldest windows of queue %q have expired or are stored elsewhere", q.Name)
	}
	if q.Lost > 0 {
		cli.Warnf(cmd, "the lake lists %s of queue %q as lost", human.Count(q.Lost, "record"), q.Name)
	}
	if q.Uncommitted > 0 {
		cli.Warnf(cmd, "leaving out %s of queue %q after its last manifest: an upload is in progress, "+
			"or manifests are missing", human.Count(q.Uncommitted, "data object"), q.Name)
	}
}

func countRecords(queues ...lake.Queue) (n int64) {
	for _, q := range queues {
		for _, w := range q.Windows {
			n += w.LiveRecords()
		}
	}
	return n
}

// reportRange prints the result of --dry-run. The number of records is an upper bound, because the
// first and the last window may have records outside the time range.
func reportRange(cmd *cobra.Command, queues []lake.Queue) error {
	var rows []map[string]any
	var failure error
	for _, q := range queues {
		row := map[string]any{"queue": q.Name, "windows": len(q.Windows), "maxRecords": countRecords(q)}
		if q.Err != nil {
			row["error"] = q.Err.Error()
			failure = errors.Join(failure, q.Err)
		}
		rows = append(rows, row)
	}

	fmt.Fprint(cmd.ErrOrStderr(), settingsAdvice)
	return errors.Join(failure, cli.Report(cmd, map[string]any{"queues": rows}, func(w io.Writer) {
		t := terminal.NewTable(w, "QUEUE", "WINDOWS", "RECORDS AT MOST")
		shown, omitted := cli.Shorten(cmd, queues, nil)
		for _, q := range shown {
			t.Row(q.Name, len(q.Windows), countRecords(q))
		}
		t.Flush()
		cli.PrintOmitted(w, omitted, "queues", "")
		fmt.Fprintln(w, "dry run: nothing was pushed")
	}))
}

// runReplay replays the queues one by one. A failure of one queue does not stop the others, unless they
// would fail in the same way.
func runReplay(ctx context.Context, cmd *cobra.Command, r *replayer, queues []lake.Queue) error {
	bar := terminal.NewProgress(cmd.ErrOrStderr(), "replaying", countRecords(queues...), "records")
	r.Advance = bar.Add
	defer lake.Expect(r.Store, lake.PlanEach(queues, lake.Queue.Plan))()

	var results []replayResult
	var failures []error
	var created int64
	stopped := false
	for _, q := range queues {
		if stopped {
			results = append(results, replayResult{Queue: q.Name, Into: q.Name, Lost: q.Lost, Error: "not started"})
			continue
		}

		result, err := r.Replay(ctx, q)
		if result.Created {
			created++
		}
		if result.Created && result.unmirrored && len(r.Sinks) > 0 {
			cli.Warnf(cmd, "no sink mirrors queue %q. If producers will write to it, run `%s`", result.Into,
				r.optionsCommand("configure", result.Into, map[string]any{"sinkEnabled": true}))
		}
		if result.NewIDs > 0 {
			cli.Warnf(cmd,
				"%s of queue %q got a new transaction ID, because the partition already had the original one",
				human.Count(result.NewIDs, "record"), q.Name)
		}
		if err != nil {
			stopped = mayBeTemporary(ctx, r, err)
			err = explainReplay(ctx, r, q.Name, err)
			result.Error = err.Error()
			failures = append(failures, fmt.Errorf("replay queue %q: %w", q.Name, err))
		}
		results = append(results, result)
	}
	bar.Close()

	if created > 0 {
		cli.Warnf(cmd, "created %s without a retention, even if the broker has a default",
			human.Count(created, "queue"))
		fmt.Fprint(cmd.ErrOrStderr(), settingsAdvice)
	}
	return errors.Join(append(failures, cli.Report(cmd, map[string]any{"queues": results}, func(w io.Writer) {
		t := terminal.NewTable(w, "QUEUE", "INTO", "PUSHED", "ALREADY THERE", "COMPLETE")
		for _, result := range results {
			complete := "yes"
			if result.Error != "" {
				complete = "NO"
			}
			t.Row(result.Queue, result.Into, result.Pushed, result.Skipped, complete)
		}
		t.Flush()
	}))...)
}

// mayBeTemporary reports whether the same command may succeed later.
func mayBeTemporary(ctx context.Context, r *replayer, err error) bool {
	return ctx.Err() != nil || r.Broker.IsTemporary(ctx, err) ||
		brokerhttp.HasStatus(err, http.StatusInsufficientStorage)
}

// explainReplay says how to continue after an error that may be temporary, an unreadable object, or a
// partition that a Kafka topic refuses. It returns any other error unchanged.
func explainReplay(ctx context.Context, r *replayer, queue string, err error) error {
	target := cmp.Or(r.Into, queue)
	partialCopy := fmt.Sprintf("Topic %q keeps any records that were replayed before this request", target)
	unreadable, isUnreadable := errors.AsType[*unreadableError](err)
	switch {
	case ctx.Err() != nil:
		err = cli.ErrInterrupted
	case mayBeTemporary(ctx, r, err):
	case isUnreadable:
		w := unreadable.Window
		return fmt.Errorf("%w\nRestore the object, and run the command again. Or give up window %d, with %s: "+
			"run it with --queue %s --from %s --append",
			err, w.K, human.Count(w.LiveRecords(), "record"), shell.Quote(queue), (w.MaxTS + 1).ISO())
	case strings.Contains(err.Error(), protocol.HiddenPartitionText):
		return fmt.Errorf("%w\n%s. It cannot get the rest, because a replay keeps the names of partitions.\n"+
			"For a complete copy, replay into a queue that is not a topic yet, with %s, "+
			"and add partitions afterwards, with kafka-topics.sh --alter. "+
			"Kafka consumers will see only its partitions named 0 to 1023: read the others over HTTP",
			err, partialCopy, intoFlags(queue, target))
	case strings.Contains(err.Error(), protocol.RaisesCountText):
		err = fmt.Errorf("%w\n%s. It can get the rest after you raise the count", err, partialCopy)
	default:
		return err
	}

	// Print absolute times, because an age such as 6h would mean a later time in the next run.
	var times string
	if r.From != record.Beginning {
		times += " --from " + r.From.ISO()
	}
	if r.To != math.MaxInt64 {
		times += " --to " + r.To.ISO()
	}
	if times != "" {
		times = " with" + times
	}
	return fmt.Errorf("%w\nTo continue, run the command again%s", err, times)
}
