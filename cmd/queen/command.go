package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"queen/internal/base/privileges"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/stages/record"
)

// This file has what all commands share: exit codes, errors, output, flags and suggestions.

// Exit codes. They follow sysexits.h where it has a suitable code.
const (
	exitOK      = 0
	exitFailed  = 1
	exitTimeout = 2  // only "lake wait"
	exitLoss    = 3  // only "lake wait"
	exitUsage   = 64 // EX_USAGE
	exitData    = 65 // EX_DATAERR
	exitConfig  = config.ExitCode
)

const exitCodesHelp = `Exit codes:
    0  success
    1  the command failed or was interrupted, or it found a problem
    2  queen lake wait or queen sink flush has timed out
    3  queen lake wait or queen sink flush has found that records may be lost
   64  invalid arguments
   65  invalid input: a bad record or file in queen push, or a bad file of columns
   78  missing or invalid setting
  130  a second SIGINT ended the command at once (143 for SIGTERM)`

// exitError ends a command with an exit code. The function run prints err, unless err is nil.
type exitError struct {
	code int
	err  error
}

func (e exitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.code, e.err) }

var errInterrupted = errors.New("interrupted")

// exitWith ends a command with an exit code and no error message. It is for commands that have
// already printed their outcome.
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

// action wraps do as the RunE of a command. An error from do ends the process with exitFailed,
// unless the error is an exitError. The first signal cancels the context, so that the command can
// clean up; the second signal ends the process.
func action(do func(context.Context, *cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := rejectEmptyFlags(cmd); err != nil {
			return err
		}

		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		context.AfterFunc(ctx, stop)

		err := do(ctx, cmd, args)
		if err == nil || errors.As(err, new(exitError)) {
			return err
		}
		if errors.Is(err, context.Canceled) && ctx.Err() != nil {
			err = errInterrupted
		}
		return exitError{code: exitFailed, err: err}
	}
}

// rejectEmptyFlags fails if a flag was given with an empty value. Otherwise a script that passes
// --queue "$Q" with Q unset would act on all queues, and --id "$ID" would push duplicates.
func rejectEmptyFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() == "string" && f.Value.String() == "" {
			err = usagef("--%s must not be empty", f.Name)
		}
	})
	return err
}

// rejectRepeatedFlags fails if a command line gives two values to a flag that is not a list.
// Otherwise "lake verify --queue a --queue b" would say ok without a look at queue a.
func rejectRepeatedFlags(cmd *cobra.Command, commandLine []string) error {
	if cmd.DisableFlagParsing { // shell completion
		return nil
	}

	values := map[string]string{}
	return cmd.Flags().ParseAll(commandLine, func(f *pflag.Flag, value string) error {
		_, isList := f.Value.(pflag.SliceValue)
		earlier, repeated := values[f.Name]
		if repeated && earlier != value && !isList {
			return usagef("--%s is given twice, but takes only one value", f.Name)
		}
		values[f.Name] = value
		return nil
	})
}

// rejectConnectionFlags is for a command that runs without a broker, and would ignore these flags.
func rejectConnectionFlags(cmd *cobra.Command) error {
	for _, name := range []string{"token", "token-file", "ca-file"} {
		if cmd.Flags().Changed(name) {
			return usagef("--%s needs --broker or QUEEN_BROKER", name)
		}
	}
	return nil
}

// printError reports the error that ended cmd and returns the exit code. An error that is not an
// exitError comes from cobra's argument parsing, so it is a usage error.
func printError(cmd *cobra.Command, err error) int {
	exit, ok := errors.AsType[exitError](err)
	if !ok {
		exit = exitError{code: exitUsage, err: err}
	}
	switch stderr := terminal.NewWriter(cmd.ErrOrStderr()); {
	// A full page of help would bury the error, so only point to --help.
	case exit.code == exitUsage:
		fmt.Fprintf(stderr, "queen: %v (see %s --help)\n", exit.err, cmd.CommandPath())
	case exit.err != nil:
		fmt.Fprintf(stderr, "queen: %v\n", privileges.Explain(exit.err))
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

// report prints the result of a command. With --json it prints value as one JSON document.
// Otherwise it calls the function text to write the output. Control characters are escaped in both
// cases.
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

// payloadOutput returns the writer for payloads. Control characters are escaped if standard output
// is a terminal; a pipe or a file gets the bytes unchanged.
func payloadOutput(cmd *cobra.Command) io.Writer {
	if terminal.Is(cmd.OutOrStdout()) {
		return terminal.NewWriter(cmd.OutOrStdout())
	}
	return cmd.OutOrStdout()
}

func warnf(cmd *cobra.Command, format string, args ...any) {
	terminal.ClearLine(cmd.ErrOrStderr())
	fmt.Fprintln(cmd.ErrOrStderr(), "queen: warning:", terminal.Escape(fmt.Sprintf(format, args...)))
}

// cell returns *p for a table cell, or "" if p is nil.
func cell[T any](p *T) any {
	if p == nil {
		return ""
	}
	return *p
}

// orEmpty returns a non-nil copy of list, so that an empty list is [] in JSON instead of null.
func orEmpty[T any](list []T) []T { return append([]T{}, list...) }

// openInput opens a file, or standard input if path is -. size is 0 if it is not known.
func openInput(cmd *cobra.Command, path string) (in io.ReadCloser, size int64, err error) {
	// In the container image, the pipe behind /dev/stdin belongs to root, and cannot be opened again.
	if path == "-" || path == "/dev/stdin" {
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

// withConfirmation adds --yes to a command that calls confirm.
func withConfirmation(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return cmd
}

// isConfirmed reports whether --yes was given.
func isConfirmed(cmd *cobra.Command) bool {
	yes, _ := cmd.Flags().GetBool("yes")
	return yes
}

// confirm asks the user before a change that cannot be undone. It returns nil if the change may go
// ahead.
func confirm(ctx context.Context, cmd *cobra.Command, change string) error {
	if isConfirmed(cmd) {
		return nil
	}
	if !terminal.Is(cmd.InOrStdin()) {
		return usagef("add --yes to %s", change)
	}

	fmt.Fprintf(cmd.ErrOrStderr(), "Really %s? [y/N] ", change)
	answer := make(chan string, 1)
	// A read of standard input cannot be cancelled, so this goroutine may run until the process
	// exits.
	go func() {
		line, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()

	select {
	case text := <-answer:
		if text == "y" || text == "yes" {
			return nil
		}
	case <-ctx.Done():
	}
	return errors.New("nothing was changed")
}

const adminHelp = `Connect to the client port (6632 by default), not to the proxy. If authentication is on, you need
the admin role.`

const adminTenantHelp = `Connect to the client port (6632 by default), not to the proxy, even if you use --tenant. If
authentication is on, you need the admin role.`

const timeHelp = `A time can be a timestamp with a zone (2026-10-02T10:00:00Z, 2026-10-02T12:00:00+02:00), a date
(2026-10-02, meaning midnight UTC), an age (90s, 15m, 6h, 7d), or the word "start".`

// timeFlag is a flag that takes a time in one of the forms that timeHelp lists.
type timeFlag struct {
	at  *record.Micros // nil if the flag was not given
	age *time.Duration // nil unless the flag is an age
}

func (*timeFlag) String() string { return "" }
func (*timeFlag) Type() string   { return "time" }

func (f *timeFlag) Set(text string) error {
	f.age = nil
	if text == "start" {
		f.at = new(record.Micros(0))
		return nil
	}

	// "0" and "+2h" are not accepted as ages. The user may mean offset 0, or a time in the future.
	if ago, err := parseDuration(text); err == nil && text != "0" && text[0] != '+' {
		f.age = new(ago.Abs())
		f.countFrom(record.MicrosOf(time.Now()))
		return nil
	}

	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			f.at = new(record.MicrosOf(t))
			return nil
		}
	}

	// Reject a timestamp without a zone. The user may mean UTC or local time, and a wrong guess
	// would be off by hours.
	if t, err := time.Parse(time.DateTime, strings.Replace(text, "T", " ", 1)); err == nil {
		return fmt.Errorf("add a time zone: %[1]sZ for UTC, or an offset as in %[1]s+02:00",
			t.Format("2006-01-02T15:04:05.999999"))
	}
	return errors.New("use a date (2026-10-02), a timestamp (2026-10-02T10:00:00Z), an age (15m) or start")
}

// parseDuration is like time.ParseDuration, and also accepts whole days, such as 7d.
func parseDuration(text string) (time.Duration, error) {
	if number, ok := strings.CutSuffix(text, "d"); ok {
		if days, err := strconv.ParseUint(number, 10, 16); err == nil {
			return time.Duration(days) * 24 * time.Hour, nil
		}
	}
	return time.ParseDuration(text)
}

// countFrom makes an age count back from now. It does not change a time of another form.
func (f *timeFlag) countFrom(now record.Micros) {
	if f.age != nil {
		f.at = new(now.Add(-*f.age))
	}
}

func (f *timeFlag) or(otherwise record.Micros) record.Micros { return *cmp.Or(f.at, &otherwise) }

// timeRange holds the flags --from and --to. The range includes its start, but not its end.
type timeRange struct{ from, to timeFlag }

// register adds the flags to cmd. usage is the start of each flag's help text, such as "print the
// records".
func (r *timeRange) register(cmd *cobra.Command, usage string) {
	cmd.Flags().Var(&r.from, "from", usage+" from this time on")
	cmd.Flags().Var(&r.to, "to", usage+" before this time")
}

// check fails if the range is empty.
func (r *timeRange) check() error {
	if r.to.at != nil && r.from.or(record.Beginning) >= *r.to.at {
		return usagef("--from must be before --to")
	}
	return nil
}

// anyNumber tells exactArgs to allow any number of optional arguments.
const anyNumber = 1 << 20

// exactArgs requires one non-empty argument for each name. optional is how many more arguments may
// follow.
func exactArgs(optional int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		for i, name := range names {
			if i >= len(args) || args[i] == "" {
				return fmt.Errorf("%s needs %s", strings.TrimPrefix(cmd.CommandPath(), "queen "), name)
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
// subcommand. By itself, cobra rejects an unknown command only at the top level. Below that level,
// it prints the help and succeeds.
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
	// For "queen pusj --partition a", report the unknown command, not the unknown flag.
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
