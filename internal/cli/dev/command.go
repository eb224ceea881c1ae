package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"queen/internal/cli"
	"queen/internal/cli/serve"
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

// NewCommand returns the command "queen dev".
func NewCommand(environ []string) *cobra.Command {
	var (
		dir       string
		storePort uint16
		demo      bool
	)
	environ, defaultDir := Defaults(environ)
	cmd := &cobra.Command{
		Use:        "dev",
		SuggestFor: []string{"demo", "local", "try"},
		Short:      "Try Queen: run a broker with a local S3 store, without any settings",
		Long:       devHelp,
		Example:    devExamples,
		Args:       cobra.NoArgs,
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "`directory` for the log and the lake")
	cmd.Flags().Uint16Var(&storePort, "s3-port", defaultStorePort, "`port` of the S3 store; 0 picks a free one")
	cmd.Flags().BoolVar(&demo, "demo", false, "also push and consume the records of a small shop, for an hour")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := cli.RejectEmptyFlags(cmd); err != nil {
			return err
		}
		return runDev(cmd, dir, int(storePort), environ, demo)
	}
	return cmd
}

func runDev(cmd *cobra.Command, dir string, storePort int, environ []string, demo bool) error {
	env, err := openEnvironment(dir, storePort, environ)
	if errors.As(err, new(*config.Error)) {
		return cli.ExitError{Code: cli.ExitConfig, Err: err}
	}
	if err != nil {
		return cli.ExitError{Code: cli.ExitFailed, Err: err}
	}
	defer env.Close()

	o := serve.Options{LakeDir: env.LakeDir, MaySleep: true, NoBallast: true}
	// Stop when the terminal is closed, unless nohup has started this process.
	if !signal.Ignored(syscall.SIGHUP) {
		o.StopSignals = []os.Signal{syscall.SIGHUP}
	}

	o.WhileOpen = func(ctx context.Context, n *node.Node) {
		env.printBanner(cmd.OutOrStdout(), n, demo)
		if demo {
			if err := runDemo(ctx, n.URL()); err != nil && ctx.Err() == nil {
				cli.Warnf(cmd, "the demo has stopped: %v", err)
			}
		}
		<-ctx.Done()
		fmt.Fprintln(cmd.OutOrStdout(), "\nStopping. Any records that are not in the bucket yet will be "+
			"copied after the next start.")
	}
	return cli.ExitWith(serve.Run(env.Environ, cmd.ErrOrStderr(), o))
}

// The volume of the container image, and its default data directory.
const (
	ImageVolume  = "/var/lib/queen"
	ImageDataDir = ImageVolume + "/raft"
)

// Defaults returns the environment and the default directory of "queen dev". That command refuses a
// QUEEN_RAFT_DIR of the user. If the container image has set the variable, the command works below that
// directory instead, so that a mount at either of the image's paths keeps its data.
func Defaults(environ []string) (_ []string, dir string) {
	isRunAs := func(entry string) bool { return strings.HasPrefix(entry, "QUEEN_RUN_AS=") }
	i := slices.Index(environ, "QUEEN_RAFT_DIR="+ImageDataDir)
	if i < 0 || !slices.ContainsFunc(environ, isRunAs) {
		return environ, defaultDirName
	}
	return slices.Concat(environ[:i], environ[i+1:]), filepath.Join(ImageDataDir, defaultDirName)
}
