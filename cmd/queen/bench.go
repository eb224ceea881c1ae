package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/cli/bench"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/node"
	"queen/upload/s3client"
)

const benchHelp = `Measure how fast this machine backfills a bucket, and recommend a QUEEN_S3_FETCH_CONCURRENCY.

The command starts a broker of its own, in a temporary directory and on a free loopback port, and
pushes a backlog. It then mirrors the backlog several times, while a producer pushes to another
queue. It tries a concurrency of 1, 2, 4 and so on, up to the number of cores. For each value it
shows the MB/s of the backfill, the p99 latency of the pushes, and what limits the backfill. Run it
on an idle machine.

The sink uses the QUEEN_S3_* settings of this environment, but publishes no Iceberg table. Without
QUEEN_S3_BUCKET and QUEEN_S3_ENDPOINT, the bucket is simulated. Your data directory, cluster and
lake are not touched: all objects go under a new prefix, queen-bench-DATE-TIME-RANDOM/. The objects
are deleted at the end, even after an interrupt. If the bucket denies the deletes, a warning names
the prefix.

The size of the backlog is chosen so that each value can run three times within --time.`

const benchExamples = `  queen bench
  queen bench --payloads orders.jsonl --rate 5000
  QUEEN_S3_FORMAT=parquet queen bench --rate 0 --json`

func newBenchCommand(environ []string) *cobra.Command {
	var o bench.Options
	var limit time.Duration
	var parent string
	cmd := withJSON(&cobra.Command{
		Use:        "bench",
		SuggestFor: []string{"benchmark", "tune"},
		Short:      "Measure a backfill, and recommend a fetch concurrency",
		Long:       benchHelp,
		Example:    benchExamples,
		Args:       cobra.NoArgs,
	})
	flags := cmd.Flags()
	flags.StringVar(&o.Payloads, "payloads", "",
		"a `file` with one JSON payload per line (default: synthetic events of 300 bytes)")
	flags.IntVar(&o.PushRate, "rate", 20_000, "records per second to push during a backfill; 0 for none")
	flags.DurationVar(&limit, "time", bench.DefaultTuneTime, "about how long to measure")
	flags.IntVar(&o.SizeMB, "max-mb", 2000, "the largest backlog, in MB of payload")
	flags.StringVar(&o.Dir, "dir", "", "keep the temporary data in this `directory` (default: $TMPDIR or /tmp)")
	flags.StringVar(&parent, "prefix", "", "create the new prefix below this `prefix` (default: the bucket's root)")
	cmd.RunE = action(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
		switch {
		case limit <= 0 || o.SizeMB <= 0:
			return usagef("--time and --max-mb must be positive")
		case o.PushRate < 0:
			return usagef("--rate must not be negative")
		}
		o.Prefix = bench.ScratchPrefix(parent)
		o.Dir = cmp.Or(o.Dir, os.TempDir())
		return runBench(ctx, cmd, environ, o, limit)
	})
	return cmd
}

func runBench(ctx context.Context, cmd *cobra.Command, environ []string, o bench.Options, limit time.Duration) error {
	// Clean up on SIGHUP too, so that closing the terminal does not leave a broker and gigabytes of
	// data behind. Under nohup, SIGHUP is ignored and the benchmark continues.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}

	setup, err := bench.ReadSetup(environ, o.Prefix)
	if err == nil {
		err = s3client.CheckCABundle()
	}
	if err != nil {
		return exitError{code: exitConfig, err: err}
	}
	for _, warning := range setup.Config.Warnings {
		warnf(cmd, "%s", warning)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	o.Builds = []bench.Build{{Name: "queen", Path: self, Environ: environ, Settings: setup.Settings}}
	o.Bucket = setup.Bucket
	o.Progress = terminal.NewWriter(cmd.ErrOrStderr())
	if o.Bucket != nil {
		if err := checkBenchBucket(ctx, setup.Config); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		defer deleteScratch(ctx, cmd, setup.Config.Sink)
	}
	result, err := bench.Tune(ctx, o, limit)
	if err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return report(cmd, result, func(w io.Writer) { fmt.Fprint(w, result.Text()) })
}

// checkBenchBucket runs the bucket check of "queen check". It fails if the sink that c configures
// cannot write to its bucket.
func checkBenchBucket(ctx context.Context, c config.Config) error {
	for _, check := range node.Check(ctx, c, time.Now) {
		if check.Name == "bucket" && check.Failed() {
			return errors.New(check.Detail)
		}
	}
	return nil
}

// deleteScratch deletes the objects of a benchmark, even if ctx has ended. A failure is only a
// warning, because a sink's credentials often lack the permission to list or delete.
func deleteScratch(ctx context.Context, cmd *cobra.Command, sink *config.Sink) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	location := fmt.Sprintf("s3://%s/%s/", sink.Bucket, sink.Prefix)
	client, err := s3client.New(node.BucketOptions(sink))
	if err == nil {
		defer client.Close()
		err = bench.DeleteObjects(ctx, client, sink.Prefix)
	}
	if err != nil {
		warnf(cmd, "the benchmark's objects are left under %s, and you can delete all of them: %v", location, err)
		return
	}
	fmt.Fprintln(terminal.NewWriter(cmd.ErrOrStderr()), "Deleted the benchmark's objects under", location)
}
