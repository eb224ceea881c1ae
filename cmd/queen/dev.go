package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"queen/internal/cli/dev"
	"queen/internal/config"
	"queen/internal/node"
)

const devHelp = `Try Queen on this machine: run the broker, its Kafka listener, the sink and a local S3 store.

Every queue is mirrored as Parquet with an Iceberg table, in windows of two seconds. The log and the
lake are kept in one directory; delete that directory to start over. Each object of the lake is an
ordinary file below DIR/lake, which DuckDB can read while Queen runs.

The variables of "queen settings" override these defaults. PORT and QUEEN_KAFKA_PORT choose other
ports. The command refuses to start if the variables name another bucket or data directory. For your
own bucket, and for production, use "queen serve".`

const devExamples = `  queen dev
  queen dev --demo
  QUEEN_S3_FORMAT=jsonl queen dev --dir jsonl-test
  PORT=6732 QUEEN_KAFKA_PORT=9192 queen dev --s3-port 6739 --dir second`

func newDevCommand(environ []string) *cobra.Command {
	var (
		dir       string
		storePort uint16
		demo      bool
	)
	environ, defaultDir := devDefaults(environ)
	cmd := &cobra.Command{
		Use:        "dev",
		SuggestFor: []string{"demo", "local", "try"},
		Short:      "Try Queen: run a broker with a local S3 store, without any settings",
		Long:       devHelp,
		Example:    devExamples,
		Args:       cobra.NoArgs,
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "`directory` for the log and the lake")
	cmd.Flags().Uint16Var(&storePort, "s3-port", dev.DefaultStorePort, "`port` of the S3 store; 0 picks a free one")
	cmd.Flags().BoolVar(&demo, "demo", false, "also push and consume the records of a small shop, for an hour")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := rejectEmptyFlags(cmd); err != nil {
			return err
		}
		options := dev.Options{Dir: dir, StorePort: int(storePort), Environ: environ}
		return runDev(cmd, options, demo)
	}
	return cmd
}

func runDev(cmd *cobra.Command, options dev.Options, demo bool) error {
	env, err := dev.Open(options)
	if errors.As(err, new(*config.Error)) {
		return exitError{code: exitConfig, err: err}
	}
	if err != nil {
		return exitError{code: exitFailed, err: err}
	}
	defer env.Close()

	o := serveOptions{lakeDir: env.LakeDir, maySleep: true}
	// Stop when the terminal is closed, unless nohup has started this process.
	if !signal.Ignored(syscall.SIGHUP) {
		o.stopSignals = []os.Signal{syscall.SIGHUP}
	}

	o.whileOpen = func(ctx context.Context, n *node.Node) {
		env.PrintBanner(cmd.OutOrStdout(), dev.Node{URL: n.URL(), Kafka: n.KafkaAddr().String()}, demo)
		if demo {
			if err := dev.RunDemo(ctx, n.URL()); err != nil && ctx.Err() == nil {
				warnf(cmd, "the demo has stopped: %v", err)
			}
		}
		<-ctx.Done()
		fmt.Fprintln(cmd.OutOrStdout(), "\nStopping. Records that the lake lacks get there after the next start.")
	}
	return exitWith(serve(env.Environ, cmd.ErrOrStderr(), o))
}
