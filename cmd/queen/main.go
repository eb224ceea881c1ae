// Command queen runs the broker and its S3 sink, and is the command line for both.
//
// Without arguments it runs the broker, with settings from the environment. This package only
// handles arguments, output, signals and exit codes; command.go has what all commands share. The
// work is done in packages under internal: node runs the broker and the sink, config reads the
// settings, and lake reads lakes. The packages under internal/cli talk to a broker, format the
// output and measure a backfill.
package main

import (
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"queen/internal/config"
	"queen/internal/node"
)

const rootHelp = `Queen is a message broker with an exactly-once S3 sink.

To try it, start a broker with a local lake, and use it from a second terminal:

  queen dev
  queen push orders '{"total": 42}'
  queen sink flush
  queen lake cat queen-dev/lake

To use your own bucket, set the variables that "queen docs deploy connect-a-bucket" explains, test
them with "queen check", and run "queen serve". Without a command, queen also serves.`

func main() {
	if err := dropPrivileges(os.Args[1:], os.Environ(), os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "queen:", err)
		os.Exit(exitConfig)
	}
	// Every file that Queen creates holds user data, so files get mode 0600 and directories 0700.
	// The umask enforces that, because pebble and raft-wal have no option for the mode.
	syscall.Umask(0o077)
	trimExternalSettings()
	os.Exit(run(os.Args[1:], os.Environ(), os.Stdout, os.Stderr))
}

// trimExternalSettings trims white space from the environment variables that libraries read, as
// package config does for Queen's own variables. A secret that was created from a file often ends
// with a newline.
func trimExternalSettings() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); config.IsExternal(name) {
			_ = os.Setenv(name, strings.TrimSpace(os.Getenv(name))) // cannot fail for an existing variable
		}
	}
}

// run executes a command line and returns the exit code.
func run(args, environ []string, stdout, stderr io.Writer) int {
	root := newRootCommand(environ)
	root.SetArgs(append([]string{}, args...)) // cobra reads os.Args if given nil
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error { return rejectRepeatedFlags(cmd, args) }
	addBuiltinCommands(root)
	cmd, err := root.ExecuteC()
	if err != nil {
		return printError(cmd, err)
	}
	return exitOK
}

func newRootCommand(environ []string) *cobra.Command {
	var showVersion bool
	root := &cobra.Command{
		Use:           "queen",
		Long:          rootHelp,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if showVersion {
				return printVersion(cmd, args)
			}
			return exitWith(serve(environ, cmd.ErrOrStderr(), serveOptions{}))
		},
	}
	root.Flags().BoolVarP(&showVersion, "version", "v", false, "print the version")

	addGroup(root, "Run a broker",
		newDevCommand(environ),
		newServeCommand(environ),
		newStatusCommand(environ),
		newHealthCommand(environ),
	)
	addGroup(root, "Push and read records",
		newPushCommand(environ),
		newTailCommand(environ),
		newConsumeCommand(environ),
	)
	addGroup(root, "Work with the lake",
		newLakeCommand(environ),
		newSinkCommand(environ),
	)
	addGroup(root, "Manage queues and consumers",
		newQueueCommand(environ),
		newGroupCommand(environ),
		newDLQCommand(environ),
	)
	addGroup(root, "Configure and tune",
		newSettingsCommand(environ),
		newCheckCommand(environ),
		newBenchCommand(environ),
	)
	addGroup(root, "Operate a cluster",
		newBackupCommand(environ),
		newRestoreCommand(),
		newClusterCommand(environ),
		newTenantCommand(environ),
		newTokenCommand(environ),
	)

	root.AddCommand(
		&cobra.Command{Use: "exit-codes", Short: "What each exit code means", Long: exitCodesHelp},
		newDocsCommand(),
		newRolloutCommand(),
		newVersionCommand(),
	)
	return root
}

// addGroup adds commands to parent, whose help lists them in alphabetical order under a title.
func addGroup(parent *cobra.Command, title string, commands ...*cobra.Command) {
	parent.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	parent.AddCommand(commands...)
}

// addBuiltinCommands adds cobra's help and completion commands, and makes all commands reject
// unknown subcommands. The output of root must already be set.
func addBuiltinCommands(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	rejectUnknownCommands(root)
	// This cannot fail, because InitDefaultHelpCmd has just added the command.
	help, _, _ := root.Find([]string{"help"})
	help.Args = func(_ *cobra.Command, args []string) error {
		topic, rest, err := root.Find(args)
		if err != nil {
			return err
		}
		return unknownCommand(topic, rest)
	}
}

func newVersionCommand() *cobra.Command {
	return withJSON(&cobra.Command{
		Use:     "version",
		Short:   "Print the version",
		Example: "  queen version",
		Args:    cobra.NoArgs,
		RunE:    printVersion,
	})
}

func printVersion(cmd *cobra.Command, _ []string) error {
	return report(cmd, map[string]string{"version": node.Version, "build": version()}, func(w io.Writer) {
		fmt.Fprintln(w, "queen "+version())
	})
}

// commit is set by the linker. The builder of the container image has no repository from which Go could
// record the commit.
var commit string

// version returns the version, followed by the commit hash if the build recorded one.
func version() string {
	hash := commit
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				hash = s.Value
			}
		}
	}
	if hash == "" {
		return node.Version
	}
	return fmt.Sprintf("%s (%.12s)", node.Version, hash)
}
