// Package lake has the command "queen lake", and "queen sink flush", which waits like "lake wait".
//
// Tests: go test ./internal/cli/root ./internal/cli/lake
package lake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/dev"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/console"
	"queen/internal/hints"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/lake/sql"
	"queen/internal/sink"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload/s3client"
)

// TargetHelp explains the argument TARGET.
const TargetHelp = `TARGET is s3://BUCKET[/PREFIX], or a local directory with the contents of a bucket, such as the
queen-dev/lake of "queen dev". The default is the bucket in QUEEN_S3_BUCKET. A bucket is accessed
with QUEEN_S3_ENDPOINT, QUEEN_S3_REGION, QUEEN_S3_ACCESS_KEY, QUEEN_S3_SECRET_KEY and
QUEEN_S3_PATH_STYLE.`

const verifyHelp = `Audit a lake, and exit with code 1 if it has errors or is empty.

With --broker or QUEEN_BROKER, the command also compares each record with the broker's log. It
reports how many records are not mirrored yet, and how old the oldest of them is. Such records are
normally not an error. With --wait, the command waits until the lake and its Iceberg tables have the
records that the sink owes now, and fails if they do not arrive in time. To wait without an audit,
use "queen lake wait".`

const ddlHelp = `Print SQL statements that define a view or table for each queue.

The views have the typed columns of each queue's newest window. With --broker or QUEEN_BROKER, they
also have the columns that were added since, and compute those from the payload. If the broker does
not answer, the command prints a warning and leaves those columns out.

Comments say how to query each field that is split over several columns, or hidden by another
column. With --broker, they also have the other notices of "queen queue columns list".

With --iceberg and --broker, the statements use the broker's catalog. For the directory of "queen dev",
--iceberg prints the address and the public keys of its store, which must run during the queries.

The command warns of each queue that gets no table, and of each Iceberg table that lacks records of
the lake. It exits with code 1 if the lake is empty, or if the engine cannot read a queue: Athena and
Trino cannot read one that has both JSONL and Parquet. Run the command again after a change of the
sink's alignment, or the views miss the new objects, and after a change from Parquet to JSONL.`

const statsHelp = `Print the windows, records, bytes, gaps and losses of each queue, and the mismatches of each column.

Erased records are counted separately. For the mismatches of JSONL windows, see "queen queue columns list".

A queue gets no windows while it is idle, so an old last window does not mean that records are
missing. Only the broker knows how far the lake lags: see "queen status".`

const catHelp = `Print the records of a lake as uncompressed JSON lines. If several queues are selected, each line
also has the fields "queue" and "tenant".

With --from or --to, the command downloads only the windows that overlap that range. If the lake has
the per-partition layout, --partition also limits the download to the objects of that partition.

` + cli.TimeHelp

// NewCommand returns the command "queen lake".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:   "lake",
		Short: "Inspect, verify, replay and maintain a lake",
		Long:  "Inspect, verify, replay and maintain a lake.\n\n" + TargetHelp,
		Example: "  queen lake stats\n  queen lake ls queen-dev/lake\n" +
			"  queen lake verify s3://lake --broker 127.0.0.1:6632",
	}

	var flags lakeFlags
	add := func(cmd *cobra.Command, do func(context.Context, *cobra.Command, *openLake) error) *cobra.Command {
		cmd.Long = cmp.Or(cmd.Long, cmd.Short+".") + "\n\n" + TargetHelp
		cmd.RunE = cli.Action(func(ctx context.Context, cmd *cobra.Command, args []string) error {
			l, err := flags.open(cmd, environ, args)
			if err != nil {
				return err
			}
			err = do(ctx, cmd, l)
			if e, ok := errors.AsType[*fs.PathError](err); ok && e.Path == l.target {
				return fmt.Errorf("%s: %w: name the lake's directory, which `queen dev` prints when it starts, "+
					"or a bucket as s3://BUCKET", l.location.Dir, e.Err)
			}
			return err
		})

		flags.register(cmd)
		parent.AddCommand(cmd)
		return cmd
	}

	ls := add(cli.WithJSON(&cobra.Command{
		Use:     "ls [TARGET]",
		Aliases: []string{"list"},
		Short:   "List the windows of a lake",
		Example: "  queen lake ls\n  queen lake ls s3://lake --queue orders",
	}), listLake)
	cli.WithAll(ls)

	var catOptions catFlags
	cat := add(&cobra.Command{
		Use:   "cat [TARGET]",
		Short: "Print the records of a lake as uncompressed JSON lines",
		Long:  catHelp,
		Example: "  queen lake cat s3://lake --queue orders | jq .payload\n" +
			"  queen lake cat s3://lake --queue orders --partition cust-1 --from 2026-10-01 --to 2026-10-02",
	}, catOptions.cat)
	cat.Flags().StringVarP(&catOptions.partition, "partition", "p", "", "print only the partition with this `name`")
	catOptions.times.Register(cat, "print the records")

	stats := add(cli.WithJSON(&cobra.Command{
		Use:     "stats [TARGET]",
		Short:   "Print the windows, records, bytes, gaps and losses of each queue",
		Long:    statsHelp,
		Example: "  queen lake stats s3://lake\n  queen lake stats ./copy-of-the-bucket --json",
	}), lakeStats)
	cli.WithAll(stats)

	var broker cli.BrokerFlags
	ddl := add(cli.WithJSON(&cobra.Command{
		Use:   "ddl [TARGET]",
		Short: "Print SQL statements that define a view or table for each queue",
		Long:  ddlHelp,
		Example: "  queen lake ddl s3://lake --for duckdb --broker 127.0.0.1:6632 > views.sql\n" +
			"  queen lake ddl queen-dev/lake --for duckdb --iceberg\n" +
			"  queen lake ddl s3://lake --for spark --iceberg --broker 127.0.0.1:6632",
	}), func(ctx context.Context, cmd *cobra.Command, l *openLake) error {
		if err := l.takeColumnsFrom(ctx, cmd, broker); err != nil {
			return err
		}
		return lakeDDL(ctx, cmd, l)
	})
	broker.Register(ddl)
	ddl.Flag("broker").Usage = "ask the broker or proxy at this `address` for new columns (default: QUEEN_BROKER)"
	ddl.Flags().String("for", "", "query `engine` (required): "+strings.Join(sql.Engines(), ", "))
	cli.CompleteFlag(ddl, "for", append(sql.Engines(), "pyiceberg"))
	ddl.Flags().Bool("iceberg", false, "open the Iceberg tables instead, in "+strings.Join(sql.IcebergReaders(), ", "))

	var from cli.TimeFlag
	verify := add(cli.WithJSON(&cobra.Command{
		Use:   "verify [TARGET]",
		Short: "Audit a lake, and exit with code 1 if it has errors",
		Long:  verifyHelp,
		Example: "  queen lake verify s3://lake\n  queen lake verify s3://lake --from 25h\n" +
			"  queen lake verify s3://lake --broker 127.0.0.1:6632 --wait 10m",
	}), func(ctx context.Context, cmd *cobra.Command, l *openLake) error {
		if err := l.compareWith(ctx, cmd, broker); err != nil {
			return fmt.Errorf("read the broker's log: %w", err)
		}
		l.audit.From = from.Or(record.Beginning)
		return verifyLake(ctx, cmd, l)
	})
	broker.Register(cli.WithAll(verify))
	verify.Flag("broker").Usage = "compare with the broker or proxy at this `address` (default: QUEEN_BROKER)"
	verify.Flags().Duration("wait", 0, "wait this `long` for the broker's records to be mirrored, and fail otherwise")
	verify.Flags().Var(&from, "from", "skip the windows that were last written before this time, except the last")
	verify.Flags().String("align", "", "set to none if the lake was written with QUEEN_S3_ALIGN=none")
	cli.CompleteFlag(verify, "align", []string{"none"})

	parent.AddCommand(newWaitCommand(environ), newReplayCommand(environ), newResumeCommand(environ))
	parent.AddCommand(newGCCommand(environ), newDropCommand(environ), newLifecycleCommand(environ))
	return parent
}

func listLake(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	entries := []lake.Entry{}
	bar := l.showProgress(cmd, outputDelay)
	out := terminal.NewWriter(bar.giveWayTo(cmd, cmd.OutOrStdout()))
	short := cli.Shortens(cmd)
	summary, err := lake.List(ctx, l.store, l.options, func(e lake.Entry) {
		if cli.WantsJSON(cmd) || short {
			entries = append(entries, e)
		} else {
			fmt.Fprintln(out, e)
		}
	})
	bar.Close()
	if err != nil {
		return err
	}

	if short {
		printNewestEntries(out, entries)
	}
	return l.finish(ctx, cmd, summary, map[string]any{"entries": entries}, out)
}

// printNewestEntries prints the result of lake.List. A long list is shortened to the newest entries of
// some queues.
func printNewestEntries(w io.Writer, entries []lake.Entry) {
	hasProblem := func(e lake.Entry) bool { return e.Kind == "gap" || e.Problem != "" || e.Lost > 0 }
	var queues [][]lake.Entry // each begins with the queue's heading
	for _, e := range entries {
		if e.Kind == "queue" {
			queues = append(queues, nil)
		}
		queues[len(queues)-1] = append(queues[len(queues)-1], e)
	}

	var omittedQueues terminal.Omitted
	perQueue := len(entries)
	if len(entries) > cli.LongList {
		queues, omittedQueues = terminal.Shorten(queues, cli.ShortList/2, func(q []lake.Entry) bool {
			return slices.ContainsFunc(q, hasProblem)
		})
		perQueue = cli.ShortList / len(queues)
	}

	for _, q := range queues {
		fmt.Fprintln(w, q[0])
		slices.Reverse(q[1:])
		newest, omitted := terminal.Shorten(q[1:], perQueue, hasProblem)
		for _, e := range slices.Backward(newest) {
			fmt.Fprintln(w, e)
		}
		if omitted.Items > 0 {
			fmt.Fprint(w, "  ")
		}
		cli.PrintOmitted(w, omitted, "of this queue", "with gaps, losses or errors")
	}
	cli.PrintOmitted(w, omittedQueues, "queue(s)", "with gaps, losses or errors")
}

// catFlags select the records that lake cat prints.
type catFlags struct {
	partition string
	times     cli.TimeRange
}

func (f *catFlags) cat(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	if err := f.times.Check(); err != nil {
		return err
	}

	filter := lake.Filter{Partition: f.partition, From: f.times.From.At, To: f.times.To.At}
	bar := l.showProgress(cmd, 0)
	summary, err := lake.Cat(ctx, l.store, l.options, filter, bar.giveWayTo(cmd, cli.PayloadOutput(cmd)))
	bar.Close()
	if err != nil {
		return cmp.Or(ctx.Err(), err)
	}

	// The summary goes to standard error, so that standard output has only records.
	return l.finish(ctx, cmd, summary, map[string]any{}, cmd.ErrOrStderr())
}

func lakeStats(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	bar := l.showProgress(cmd, 0)
	queues, summary, err := lake.Stats(ctx, l.store, l.options)
	bar.Close()
	if err != nil {
		return err
	}
	if !cli.WantsJSON(cmd) && len(queues) > 0 {
		shown, omitted := cli.Shorten(cmd, queues, func(q lake.QueueStats) bool {
			return q.Gaps > 0 || q.Lost > 0 || len(q.Mismatches) > 0
		})
		fmt.Fprint(cmd.OutOrStdout(), lake.StatsTable(shown))
		cli.PrintOmitted(cmd.OutOrStdout(), omitted, "queues", "with gaps, losses or mismatches")
	}
	return l.finish(ctx, cmd, summary, map[string]any{"queues": queues}, cmd.OutOrStdout())
}

func lakeDDL(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	engine := cmd.Flag("for").Value.String()
	if iceberg, _ := cmd.Flags().GetBool("iceberg"); iceberg || engine == "pyiceberg" {
		return attachTables(ctx, cmd, l)
	}
	if !slices.Contains(sql.Engines(), engine) {
		return cli.Usagef("--for must be one of %s", strings.Join(sql.Engines(), ", "))
	}

	var text strings.Builder
	warnings := l.collectWarnings(cmd)
	bar := l.showProgress(cmd, 0)
	l.sql.Options = l.options
	summary, err := sql.DDL(ctx, l.store, l.sql, engine, l.location, &text)
	bar.Close()
	if lake.IsAccessDenied(err) && l.options.Queue != "" {
		return fmt.Errorf("%w. If these keys are limited to the queue's Iceberg table, add --iceberg", err)
	}
	if err != nil {
		return err
	}

	l.ifEmpty = errors.New("printed no SQL, because a view needs at least one window of its queue")
	if text.Len() == 0 {
		summary.WithoutTable = summary.Queues
	}
	if !cli.WantsJSON(cmd) {
		fmt.Fprint(cli.PayloadOutput(cmd), text.String())
	}
	return l.finish(ctx, cmd, summary, map[string]any{"sql": text.String(), "warnings": warnings}, cmd.ErrOrStderr())
}

func verifyLake(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	align := cmd.Flag("align").Value.String()
	if align != "" && align != "none" {
		return cli.Usagef("--align must be none, not %q: leave it out for hour and day, which the object keys show",
			align)
	}
	l.audit.Unaligned = align == "none"
	l.audit.Wait, _ = cmd.Flags().GetDuration("wait")
	switch {
	case !cmd.Flags().Changed("wait"):
	case l.audit.Wait <= 0:
		return cli.Usagef("--wait must be positive, such as 10m")
	case l.audit.Log == nil:
		return cli.Usagef("--wait needs --broker or QUEEN_BROKER")
	}

	l.audited = true
	l.ifEmpty = errors.New("nothing was verified")
	if l.audit.Log != nil {
		l.ifEmpty = errors.New("nothing was compared with the broker")
	}

	problems := []lake.Problem{}
	warnings := l.collectWarnings(cmd)
	bar := l.showProgress(cmd, 0)
	found := 0
	var omitted terminal.Omitted
	l.audit.Options = l.options
	l.audit.Now = time.Now()
	summary, err := audit.Verify(ctx, l.store, l.audit, func(p lake.Problem) {
		found++
		switch {
		case cli.WantsJSON(cmd):
			problems = append(problems, p)
		case found > cli.LongList && cli.Shortens(cmd):
			omitted.Items++
		default:
			terminal.ClearLine(cmd.ErrOrStderr())
			fmt.Fprintln(cmd.OutOrStdout(), terminal.Escape(p.String()))
		}
	})
	bar.Close()
	cli.PrintOmitted(cmd.OutOrStdout(), omitted, "fault(s)", "")
	if err != nil {
		return err
	}

	if summary.Broker != nil && !cli.WantsJSON(cmd) {
		var lines []string
		for _, earlier := range summary.Broker.EarlierWindows {
			lines = append(lines, fmt.Sprintf("queue %q: %s", earlier.Queue, earlier))
		}
		cli.PrintLines(cmd, cmd.OutOrStdout(), lines, "queues with earlier windows that are not in this lake")
	}

	// Print the queues that are behind. With --wait, they have already been printed as problems.
	if summary.Broker != nil && l.audit.Wait == 0 && !cli.WantsJSON(cmd) {
		var lines []string
		for _, backlog := range summary.Broker.NotMirrored {
			lines = append(lines, fmt.Sprintf("queue %q: %s", backlog.Queue, backlog))
		}
		cli.PrintLines(cmd, cmd.ErrOrStderr(), lines, "queues with records that are not mirrored yet")
	}
	return l.finish(ctx, cmd, summary, map[string]any{"problems": problems, "warnings": warnings}, cmd.OutOrStdout())
}

// lakeFlags select a lake, and a part of it.
type lakeFlags struct{ prefix, tenant, queue string }

// register adds the flags to cmd, which takes TARGET as its optional argument.
func (f *lakeFlags) register(cmd *cobra.Command) {
	cmd.Args = cobra.MaximumNArgs(1)
	flags := cmd.Flags()
	flags.StringVar(&f.prefix, "prefix", "", "root of the object keys (default: QUEEN_S3_PREFIX, or queen)")
	flags.StringVar(&f.queue, "queue", "", "read only this queue")
	cli.AddTenantFlag(cmd, &f.tenant, "read only the tenant with this `UUID`")
}

// openLake is the lake that a command reads.
type openLake struct {
	target   string
	store    *lake.ReadAhead
	deleter  lake.Deleter // the same store
	options  lake.Options
	location sql.Location
	// The command that uses audit or sql copies options into it.
	audit audit.Options
	sql   sql.Options
	// ifEmpty is set by a command that cannot do its job on an empty lake. The command then fails
	// with this error.
	ifEmpty error
	// audited is set by "lake verify". No other command checks enough to call a lake ok.
	audited bool
	// broker and environ name the broker that may know why the lake is empty.
	broker  cli.BrokerFlags
	environ []string
}

// lakeTarget returns the TARGET in args, or else the bucket that the environment names. An empty
// TARGET is an error, because a script with an unset variable must not get the default.
func lakeTarget(cmd *cobra.Command, environ, args []string) (string, error) {
	if len(args) > 0 {
		target := strings.TrimSpace(args[0])
		if target == "" || strings.Trim(target, "/") == "s3:" {
			return "", cli.Usagef("TARGET is %q: name s3://BUCKET, or a directory with the contents of a bucket",
				target)
		}
		return target, nil
	}
	if bucket := config.ClientBucket(environ); bucket != "" {
		return "s3://" + bucket, nil
	}
	_, devDir := dev.Defaults(environ)
	return "", cli.Usagef("QUEEN_S3_BUCKET is not set, so name the lake: `%[1]s s3://BUCKET`, "+
		"or `%[1]s %[2]s/lake` for the lake of `queen dev`", cmd.CommandPath(), devDir)
}

// open returns the lake that args or the environment name. A directory needs no settings; a bucket's
// settings come from the environment.
func (f *lakeFlags) open(cmd *cobra.Command, environ, args []string) (*openLake, error) {
	target, err := lakeTarget(cmd, environ, args)
	if err != nil {
		return nil, err
	}

	l := &openLake{target: target, environ: environ, options: lake.Options{Tenant: f.tenant, Queue: f.queue}}
	path, remote := strings.CutPrefix(l.target, "s3://")
	bucket, inTarget, _ := strings.Cut(path, "/")
	prefix := strings.TrimSpace(f.prefix)
	inTarget = strings.Trim(inTarget, "/")
	if remote && inTarget != "" {
		if prefix != "" && strings.Trim(prefix, "/") != inTarget {
			return nil, cli.Usagef("conflicting prefixes: %s in TARGET, %s in --prefix", inTarget, prefix)
		}
		prefix = inTarget
	}

	// The bucket and the prefix from the command line must override the environment. They go first
	// in the list, because the first occurrence of a variable wins.
	var env []string
	load := config.PrefixFromEnv
	if remote {
		env = append(env, "QUEEN_S3_BUCKET="+bucket)
		load = config.BucketFromEnv
	}
	if prefix != "" {
		env = append(env, "QUEEN_S3_PREFIX="+prefix)
	}

	c, err := load(append(env, environ...))
	if err != nil {
		_, devDir := dev.Defaults(environ)
		if at, found := dev.FindStore(devDir + "/lake"); found && at.Bucket == bucket && remote {
			err = fmt.Errorf("%w\nFor the lake of `queen dev`, name its directory instead: %s/lake", err, devDir)
		}
		return nil, cli.ExitError{Code: cli.ExitConfig, Err: err}
	}
	for _, warning := range c.Warnings {
		cli.Warnf(cmd, "%s", warning)
	}

	l.options.Prefix = c.Sink.Prefix
	if !remote {
		l.setStore(lake.Dir(l.target))
		l.location.Dir, err = filepath.Abs(l.target)
		return l, err
	}

	client, err := s3client.New(sink.BucketOptions(c.Sink))
	if err != nil {
		return nil, cli.ExitError{Code: cli.ExitConfig, Err: fmt.Errorf("%s: %w", l.target, err)}
	}
	l.setStore(lake.Bucket{Client: client})
	l.audit.Location = sinkapi.NewLocation(c.Sink.Endpoint, bucket, c.Sink.Prefix)
	l.location = sql.Location{Bucket: bucket, Endpoint: c.Sink.Endpoint, Region: c.Sink.Region}
	l.location.PathStyle = c.Sink.UsesPathStyle()
	return l, nil
}

func (l *openLake) setStore(store lake.Deleter) {
	l.store = lake.NewReadAhead(store)
	l.deleter = store
}

// compareWith sets l.audit.Log and l.options.Tenant, so that the audit compares the lake with the
// broker's log. It does nothing unless --broker or QUEEN_BROKER is set.
func (l *openLake) compareWith(ctx context.Context, cmd *cobra.Command, broker cli.BrokerFlags) error {
	l.broker = broker
	if !broker.IsSet(l.environ) {
		return cli.RejectConnectionFlags(cmd)
	}
	broker.Tenant = l.options.Tenant
	c, err := broker.NewClient(l.environ)
	if err != nil {
		return err
	}
	l.audit.Log = audit.NewLog(c)
	l.options.Tenant, err = c.ResolveTenant(ctx)
	return err
}

// takeColumnsFrom sets l.sql.QueueColumns and QueueNotices, if --broker or QUEEN_BROKER is set. The views
// are correct without the broker's columns, and a lake must stay readable while the broker is down. So
// the first failed request only causes a warning, and no further request is sent.
func (l *openLake) takeColumnsFrom(ctx context.Context, cmd *cobra.Command, broker cli.BrokerFlags) error {
	l.broker = broker
	if !broker.IsSet(l.environ) {
		return cli.RejectConnectionFlags(cmd)
	}
	c, err := broker.NewClient(l.environ)
	if err != nil {
		return err
	}

	resolveTenant := sync.OnceValues(func() (string, error) { return c.ResolveTenant(ctx) })
	failed := false
	l.sql.QueueColumns = func(tenant, queue string) (options typed.Options) {
		if failed {
			return options
		}
		served, err := resolveTenant()
		if err == nil && tenant == served { // another tenant may have a queue of the same name
			options, _, err = cli.QueueColumns(ctx, c, queue)
		}
		if err != nil {
			failed = true
			cli.Warnf(cmd, "the views may lack typed columns that were added after a queue's newest window: %v", err)
			return typed.Options{}
		}
		return options
	}

	notices := noticesFrom(ctx, cmd, c)
	l.sql.QueueNotices = func(tenant, queue string) []hints.Hint {
		served, _ := resolveTenant() // QueueColumns reports the error
		if failed || tenant != served {
			return nil
		}
		return notices(queue)
	}
	return nil
}

// collectWarnings prints the warnings about the lake from now on, and adds them to the list that it
// returns.
func (l *openLake) collectWarnings(cmd *cobra.Command) *[]lake.Problem {
	warnings := []lake.Problem{}
	l.options.Warn = func(p lake.Problem) {
		warnings = append(warnings, p)
		cli.Warnf(cmd, "%s", p)
	}
	return &warnings
}

// finish ends a command that has read the lake. With --json, it prints document with the summary
// added. Otherwise it prints the summary to out.
func (l *openLake) finish(
	ctx context.Context, cmd *cobra.Command, summary lake.Summary, document map[string]any, out io.Writer,
) error {
	text := summary.String()
	var failure error
	switch {
	case summary.Queues == 0 && summary.Tables == 0:
		when, expected := l.explainEmpty(ctx, cmd)
		if err := l.checkEmpty(ctx, summary, when, expected); err != nil {
			return err
		}
		failure = l.ifEmpty
		text = fmt.Sprintf("the lake is empty: no window has been written under %s/ in %s", l.options.Prefix, l.target)
		if summary.OtherQueues {
			text = fmt.Sprintf("queue %q has no window yet", l.options.Queue)
		}
		if summary.Broker != nil {
			text += "; " + summary.Broker.String()
		}
		text += ". " + when
	case summary.Problems > 0:
		text = fmt.Sprintf("FAULTS: %d in %s", summary.Problems, summary)
		failure = explainProblems(summary)
		if l.audited {
			failure = cli.ExitWith(cli.ExitFailed)
		}
	case summary.WithoutTable > 0:
		failure = fmt.Errorf("no table for %s", human.Count(summary.WithoutTable, "queue"))
	case l.audited:
		text = "ok: " + text
	}

	document["ok"] = failure == nil
	document["empty"] = summary.Queues == 0
	document["summary"] = summary
	if err := cli.Report(cmd, document, func(io.Writer) { fmt.Fprintln(out, terminal.Escape(text)) }); err != nil {
		return err
	}
	return failure
}

// explainProblems returns the error of a command that has met problems, but is no audit. An audit has no
// details to add about a gap, and even passes if the broker says that the sink had moved away.
func explainProblems(summary lake.Summary) error {
	gaps := summary.Gaps
	var sentences []string
	if gaps.Windows > 0 {
		sentences = append(sentences,
			fmt.Sprintf("the lake lacks %s between others: %s", human.Count(gaps.Windows, "window"), lake.GapCauses))
	}
	if gaps.After != 0 {
		sentences = append(sentences, gaps.Advice(""))
	}

	switch {
	case gaps.Windows == 0:
		sentences = append(sentences, "the lake has errors: run queen lake verify for details")
	case gaps.Windows < summary.Problems:
		sentences = append(sentences, "It also has other errors: run queen lake verify for details")
	}
	return errors.New(strings.Join(sentences, ". "))
}

// checkEmpty is called when a command has found no queue. It returns nil if the lake is simply
// empty, and an error if the arguments seem to be wrong, such as a mistyped prefix or queue. when
// and expected are the results of explainEmpty.
func (l *openLake) checkEmpty(ctx context.Context, summary lake.Summary, when string, expected bool) error {
	where := fmt.Sprintf("under %s/ in %s", l.options.Prefix, l.target)
	// If the broker has records that are not mirrored yet, the first window may still be on its
	// way.
	awaited := summary.Broker != nil && (len(summary.Broker.NotMirrored) > 0 || summary.Broker.DuringAudit > 0)
	switch other, found := lake.FindPrefix(ctx, l.store); {
	case awaited && (!found || other == l.options.Prefix):
		return nil
	case summary.OtherTenants > 0:
		return fmt.Errorf("found only tenants other than %s %s: check --tenant and the token", l.options.Tenant, where)
	case expected && summary.Problems == 0:
		return nil
	case l.options.Queue != "" && summary.OtherQueues:
		return fmt.Errorf("no queue %q %s. %s", l.options.Queue, where, when)
	case summary.Problems > 0:
		return fmt.Errorf("no lake %s, only other objects: use --prefix to select another key prefix", where)
	case found && other == "":
		return fmt.Errorf("no lake %s: TARGET is itself a prefix, so name the directory above it", where)
	case found && other != l.options.Prefix:
		return fmt.Errorf("the lake %s is empty, but there is one under %s/: select it with --prefix. %s",
			where, other, when)
	}
	return nil
}

// noticesFrom returns a function that reads the notices of a queue. After a failed request, it prints a
// warning and sends no further request.
func noticesFrom(ctx context.Context, cmd *cobra.Command, c *adminclient.Client) func(queue string) []hints.Hint {
	failed := false
	return func(queue string) (notices []hints.Hint) {
		if failed {
			return nil
		}

		var detail console.QueueDetail
		err := c.ConsoleQueue(ctx, queue, &detail)
		if err != nil && !brokerhttp.HasStatus(err, http.StatusNotFound) { // a lake outlives its queue
			failed = true
			cli.Warnf(cmd, "the comments may lack the broker's notices about columns: %v", err)
		}
		for _, n := range detail.Notices {
			notices = append(notices, hints.Hint{Path: n.Path, Reason: n.Reason, Text: n.Detail + " " + n.Advice})
		}
		return notices
	}
}
