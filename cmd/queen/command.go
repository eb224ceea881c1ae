package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"queen/internal/config"
	"queen/internal/terminal"
)

// This file has what all commands share: exit codes, errors, reports and suggestions.

// Exit codes, following sysexits.h where it has a suitable one.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 64 // EX_USAGE
	exitData   = 65 // EX_DATAERR
	exitConfig = config.ExitCode
)

const exitCodesHelp = `Exit codes:
    0  success
    1  the command failed or was interrupted, or it found a problem
   64  invalid arguments
   65  invalid input: a bad line in queen push
   78  missing or invalid setting
  130  a second SIGINT ended it at once (143 for SIGTERM)`

// exitError ends a command with an exit code. run prints err, unless it is nil.
type exitError struct {
	code int
	err  error
}

func (e exitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.code, e.err) }

// exitWith is the result of a command that has already reported its outcome.
func exitWith(code int) error {
	if code == exitOK {
		return nil
	}
	return exitError{code: code}
}

// usagef returns an error about the arguments.
func usagef(format string, args ...any) error {
	return exitError{code: exitUsage, err: fmt.Errorf(format, args...)}
}

// action returns the RunE of a command. An error of do ends the process with exitFailed, unless it
// is an exitError. The first signal cancels ctx, so that the command can clean up; the second ends
// the process.
func action(do func(ctx context.Context, cmd *cobra.Command, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		context.AfterFunc(ctx, stop)
		err := do(ctx, cmd, args)
		if err == nil || errors.As(err, new(exitError)) {
			return err
		}
		return exitError{code: exitFailed, err: err}
	}
}

// printError reports the error that ended cmd and returns the exit code. Errors that did not pass
// through action are cobra's, about arguments.
func printError(cmd *cobra.Command, err error) int {
	exit, ok := errors.AsType[exitError](err)
	if !ok {
		exit = exitError{code: exitUsage, err: err}
	}
	switch stderr := terminal.NewWriter(cmd.ErrOrStderr()); {
	case exit.code == exitUsage: // only point to the help: a full page of it would bury the error
		fmt.Fprintf(stderr, "queen: %v (see %s --help)\n", exit.err, cmd.CommandPath())
	case exit.err != nil:
		fmt.Fprintf(stderr, "queen: %v\n", exit.err)
	}
	return exit.code
}

// withJSON adds --json to a command that calls report.
func withJSON(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("json", false, "print JSON instead of text")
	return cmd
}

func wantsJSON(cmd *cobra.Command) bool {
	on, _ := cmd.Flags().GetBool("json") // false if the command has no such flag
	return on
}

// report prints the result of a command: with --json, value as one document, and otherwise what
// text writes. Both have their control characters escaped.
func report(cmd *cobra.Command, value any, text func(w io.Writer)) error {
	out := terminal.NewWriter(cmd.OutOrStdout())
	if wantsJSON(cmd) {
		enc := json.NewEncoder(out)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", "  ")
		return enc.Encode(value)
	}
	var b strings.Builder
	text(&b)
	_, err := io.WriteString(out, b.String())
	return err
}

// openInput opens a file, or standard input if path is -. size is 0 if it is not known.
func openInput(cmd *cobra.Command, path string) (in io.ReadCloser, size int64, err error) {
	if path == "-" {
		return io.NopCloser(cmd.InOrStdin()), 0, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		size = info.Size()
	}
	return f, size, nil
}

// exactArgs accepts one non-empty argument for each name, followed by up to optional more.
func exactArgs(optional int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		for i, name := range names {
			if i >= len(args) || args[i] == "" {
				return fmt.Errorf("%s needs a %s", strings.TrimPrefix(cmd.CommandPath(), "queen "), name)
			}
		}
		return cobra.MaximumNArgs(len(names)+optional)(cmd, args)
	}
}

// completeFlag registers the values that shell completion offers for a flag.
func completeFlag(cmd *cobra.Command, name string, values []string) {
	complete := cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	if err := cmd.RegisterFlagCompletionFunc(name, complete); err != nil {
		panic(err) // the flag is not defined
	}
}

// rejectUnknownCommands makes cmd and all commands below it fail for an unknown or missing
// subcommand. cobra suggests names only at the top level, and otherwise prints help and succeeds.
func rejectUnknownCommands(cmd *cobra.Command) {
	if !cmd.HasSubCommands() {
		return
	}
	var names []string
	for _, sub := range cmd.Commands() {
		rejectUnknownCommands(sub)
		names = append(names, sub.Name())
	}
	cmd.SuggestionsMinimumDistance = 2
	cmd.Args = unknownCommand
	// In "queen pusj --partition a", the mistake is not the flag.
	cmd.SetFlagErrorFunc(func(failed *cobra.Command, err error) error {
		if args := failed.Flags().Args(); failed.HasSubCommands() && len(args) > 0 {
			return unknownCommand(failed, args)
		}
		return err
	})
	if !cmd.Runnable() {
		cmd.RunE = func(*cobra.Command, []string) error {
			return fmt.Errorf("%s requires a command: %s", cmd.Name(), strings.Join(names, ", "))
		}
	}
}

func unknownCommand(parent *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	err := fmt.Errorf("unknown command %q for %q", args[0], parent.CommandPath())
	if similar := parent.SuggestionsFor(args[0]); len(similar) > 0 {
		return fmt.Errorf("%w: did you mean %s?", err, strings.Join(similar, " or "))
	}
	return err
}
