// Package cli has what the commands share: exit codes, errors, output, flags and the connection to
// a broker. Each command has a package below this one. Package root joins them, and has the tests
// of the shared parts.
package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"queen/internal/base/human"
	"queen/internal/base/jsonlines"
	"queen/internal/base/textfile"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// Exit codes. They follow sysexits.h where it has a suitable code.
const (
	ExitOK      = 0
	ExitFailed  = 1
	ExitTimeout = 2  // only "lake wait"
	ExitLoss    = 3  // only "lake wait"
	ExitUsage   = 64 // EX_USAGE
	ExitData    = 65 // EX_DATAERR
	ExitConfig  = config.ExitCode
)

// ExitCodesHelp explains the exit codes.
const ExitCodesHelp = `Exit codes:
    0  success
    1  the command failed or was interrupted, or it found a problem
    2  queen lake wait or queen sink flush has timed out
    3  queen lake wait or queen sink flush has found that records may be lost
   64  invalid arguments
   65  invalid input: a bad record or file in queen push, or a bad file of columns
   78  missing or invalid setting
  130  a second SIGINT ended the command at once (143 for SIGTERM)`

// ExitError ends a command with an exit code. Err is printed, unless it is nil.
type ExitError struct {
	Code int
	Err  error
}

func (e ExitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.Code, e.Err) }

// ErrInterrupted means that a signal has ended a command.
var ErrInterrupted = errors.New("interrupted")

// ExitWith ends a command with an exit code and no error message. It is for commands that have
// already printed their outcome.
func ExitWith(code int) error {
	if code == ExitOK {
		return nil
	}
	return ExitError{Code: code}
}

// Usagef returns an error about the arguments.
func Usagef(format string, args ...any) error {
	return ExitError{Code: ExitUsage, Err: fmt.Errorf(format, args...)}
}

// Action wraps do as the RunE of a command. An error from do ends the process with ExitFailed,
// unless the error is an ExitError. The first signal cancels the context, so that the command can
// clean up, and fails a write that waits for a pipe. The second signal ends the process.
func Action(do func(context.Context, *cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := RejectEmptyFlags(cmd); err != nil {
			return err
		}

		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		signalled := make(chan struct{})
		defer context.AfterFunc(ctx, func() {
			stop()
			close(signalled)
		})()
		cmd.SetOut(interruptible(cmd.OutOrStdout(), signalled))
		cmd.SetErr(interruptible(cmd.ErrOrStderr(), signalled))

		err := do(ctx, cmd, args)
		if err == nil || errors.As(err, new(ExitError)) {
			return err
		}
		if errors.Is(err, context.Canceled) && ctx.Err() != nil {
			err = ErrInterrupted
		}
		return ExitError{Code: ExitFailed, Err: err}
	}
}

// RejectEmptyFlags fails if a flag was given with an empty value. Otherwise a script that passes
// --queue "$Q" with Q unset would act on all queues, and --id "$ID" would push duplicates.
func RejectEmptyFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() == "string" && f.Value.String() == "" {
			err = Usagef("--%s must not be empty", f.Name)
		}
	})
	return err
}

// RejectConnectionFlags is for a command that runs without a broker, and would ignore these flags.
func RejectConnectionFlags(cmd *cobra.Command) error {
	for _, name := range []string{"token", "token-file", "ca-file"} {
		if cmd.Flags().Changed(name) {
			return Usagef("--%s needs --broker or QUEEN_BROKER", name)
		}
	}
	return nil
}

// WithJSON adds --json to a command that calls Report.
func WithJSON(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("json", false, "print JSON instead of text")
	return cmd
}

// WantsJSON reports whether --json was given.
func WantsJSON(cmd *cobra.Command) bool {
	on, _ := cmd.Flags().GetBool("json") // false if the command has no such flag
	return on
}

// Report prints the result of a command. With --json it prints value as one JSON document.
// Otherwise it calls the function text to write the output. Control characters are escaped in both
// cases.
func Report(cmd *cobra.Command, value any, text func(w io.Writer)) error {
	out := terminal.NewWriter(cmd.OutOrStdout())
	if WantsJSON(cmd) {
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

// PayloadOutput returns the writer for payloads. Control characters are escaped if standard output
// is a terminal; a pipe or a file gets the bytes unchanged.
func PayloadOutput(cmd *cobra.Command) io.Writer {
	if terminal.Is(cmd.OutOrStdout()) {
		return terminal.NewWriter(cmd.OutOrStdout())
	}
	return cmd.OutOrStdout()
}

// Warnf prints a warning to standard error.
func Warnf(cmd *cobra.Command, format string, args ...any) {
	terminal.ClearLine(cmd.ErrOrStderr())
	fmt.Fprintln(cmd.ErrOrStderr(), "queen: warning:", terminal.Escape(fmt.Sprintf(format, args...)))
}

// Cell returns *p for a table cell, or "" if p is nil.
func Cell[T any](p *T) any {
	if p == nil {
		return ""
	}
	return *p
}

// OrEmpty returns a non-nil copy of list, so that an empty list is [] in JSON instead of null.
func OrEmpty[T any](list []T) []T { return append([]T{}, list...) }

// OpenInput opens a file, or standard input if path is -. size is 0 if it is not known.
func OpenInput(cmd *cobra.Command, path string) (in io.ReadCloser, size int64, err error) {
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

// WithConfirmation adds --yes to a command that calls Confirm.
func WithConfirmation(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return cmd
}

// IsConfirmed reports whether --yes was given.
func IsConfirmed(cmd *cobra.Command) bool {
	yes, _ := cmd.Flags().GetBool("yes")
	return yes
}

// Confirm asks the user before a change that cannot be undone. It returns nil if the change may go
// ahead.
func Confirm(ctx context.Context, cmd *cobra.Command, change string) error {
	if IsConfirmed(cmd) {
		return nil
	}
	if !terminal.Is(cmd.InOrStdin()) {
		return Usagef("add --yes to %s", change)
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

// AdminHelp ends the help of a command for administrators.
const AdminHelp = `Connect to the client port (6632 by default), not to the proxy. If authentication is on, you need
the admin role.`

// AdminTenantHelp is AdminHelp for a command with --tenant.
const AdminTenantHelp = `Connect to the client port (6632 by default), not to the proxy, even if you use --tenant. If
authentication is on, you need the admin role.`

// TimeHelp ends the help of a command with a TimeFlag.
const TimeHelp = `A time can be a timestamp with a zone (2026-10-02T10:00:00Z, "2026-10-02 12:00:00+02",
"2026-10-02 10:00 UTC"), a date (2026-10-02, meaning midnight UTC), an age (90s, 15m, 6h, 7d), or the
word "start".`

// TimeFlag is a flag that takes a time in one of the forms that TimeHelp lists.
type TimeFlag struct {
	At  *record.Micros // nil if the flag was not given
	Age *time.Duration // nil unless the flag is an age
}

func (*TimeFlag) String() string { return "" }

// Type implements pflag.Value.
func (*TimeFlag) Type() string { return "time" }

// Set implements pflag.Value.
func (f *TimeFlag) Set(text string) error {
	f.Age = nil
	if text == "start" {
		f.At = new(record.Micros(0))
		return nil
	}

	// "0" and "+2h" are not accepted as ages. The user may mean offset 0, or a time in the future.
	if ago, err := ParseDuration(text); err == nil && text != "0" && text[0] != '+' {
		f.Age = new(ago.Abs())
		f.CountFrom(record.MicrosOf(time.Now()))
		return nil
	}

	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			f.At = new(record.MicrosOf(t))
			return nil
		}
	}

	if micros, ok := typed.ParseTime([]byte(text), typed.LatestRules); ok {
		f.At = new(record.Micros(micros))
		return nil
	}

	// Reject a timestamp without a zone. The user may mean UTC or local time, and a wrong guess
	// would be off by hours.
	if t, err := time.Parse(time.DateTime, strings.Replace(text, "T", " ", 1)); err == nil {
		return fmt.Errorf("add a time zone: %[1]sZ for UTC, or an offset as in %[1]s+02:00",
			t.Format("2006-01-02T15:04:05.999999"))
	}
	return errors.New("use a date (2026-10-02), a timestamp (2026-10-02T10:00:00Z), an age (15m) or start")
}

// ParseDuration is like time.ParseDuration, and also accepts whole days, such as 7d.
func ParseDuration(text string) (time.Duration, error) {
	if number, ok := strings.CutSuffix(text, "d"); ok {
		if days, err := strconv.ParseUint(number, 10, 16); err == nil {
			return time.Duration(days) * 24 * time.Hour, nil
		}
	}
	return time.ParseDuration(text)
}

// CountFrom makes an age count back from now. It does not change a time of another form.
func (f *TimeFlag) CountFrom(now record.Micros) {
	if f.Age != nil {
		f.At = new(now.Add(-*f.Age))
	}
}

// Or returns the time, or otherwise if the flag was not given.
func (f *TimeFlag) Or(otherwise record.Micros) record.Micros { return *cmp.Or(f.At, &otherwise) }

// TimeRange holds the flags --from and --to. The range includes its start, but not its end.
type TimeRange struct{ From, To TimeFlag }

// Register adds the flags to cmd. usage is the start of each flag's help text, such as "print the
// records".
func (r *TimeRange) Register(cmd *cobra.Command, usage string) {
	cmd.Flags().Var(&r.From, "from", usage+" from this time on")
	cmd.Flags().Var(&r.To, "to", usage+" before this time")
}

// Check fails if the range is empty.
func (r *TimeRange) Check() error {
	if r.To.At != nil && r.From.Or(record.Beginning) >= *r.To.At {
		return Usagef("--from must be before --to")
	}
	return nil
}

// AnyNumber tells ExactArgs to allow any number of optional arguments.
const AnyNumber = 1 << 20

// ExactArgs requires one non-empty argument for each name. optional is how many more arguments may
// follow.
func ExactArgs(optional int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		for i, name := range names {
			if i >= len(args) || args[i] == "" {
				return fmt.Errorf("%s needs %s", strings.TrimPrefix(cmd.CommandPath(), "queen "), name)
			}
		}
		return cobra.MaximumNArgs(len(names)+optional)(cmd, args)
	}
}

// CompleteFlag registers the values that shell completion offers for a flag.
func CompleteFlag(cmd *cobra.Command, name string, values []string) {
	complete := cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	if err := cmd.RegisterFlagCompletionFunc(name, complete); err != nil {
		panic(err) // the flag is not defined
	}
}

// ReadColumnsFile reads a JSON list of typed columns from path, which is the value of flag.
func ReadColumnsFile(cmd *cobra.Command, flag, path string) ([]typed.Column, error) {
	in, _, err := OpenInput(cmd, path)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	const limit = 1 << 20 // ParseColumns rejects less than this
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(in), limit))
	if err != nil {
		return nil, err
	}

	wanted, err := typed.ParseColumns(text)
	if err != nil {
		if len(text) < limit { // or it was cut off
			err = cmp.Or(jsonlines.CheckDocument(text), err)
		}
		return nil, ExitError{Code: ExitData, Err: fmt.Errorf("%s %s: %w", flag, path, err)}
	}
	return wanted, nil
}

// FormatDue returns a text like "in 4m12s", or "now" for 0.
func FormatDue(seconds float64) string {
	if seconds == 0 {
		return "now"
	}
	return "in " + FormatSeconds(new(math.Ceil(seconds)))
}

// FormatFill describes a running fill, as in "filling columns: 3 of 20 files, 1.2 MB of 8.0 MB".
func FormatFill(f *sinkstate.FillProgress) string {
	if f.NotBefore != 0 {
		return "filling columns: begins at " + f.NotBefore.Time().UTC().Format(time.TimeOnly) + " UTC"
	}
	if f.Column == 0 {
		return "filling columns: waiting for the table to get them"
	}
	return fmt.Sprintf("filling columns: %d of %s, %s of %s",
		f.Files, human.Count(f.TotalFiles, "file"), human.Bytes(f.Bytes), human.Bytes(f.TotalBytes))
}

// LagCell returns a consumer lag. A partial lag leaves out some partitions or groups.
func LagCell(lag int64, isPartial bool) string {
	if isPartial {
		return fmt.Sprint(lag, " + unknown")
	}
	return fmt.Sprint(lag)
}

// FormatSeconds returns a text like "1m30s", or "" for nil.
func FormatSeconds(seconds *float64) string {
	if seconds == nil {
		return ""
	}
	return time.Duration(*seconds * float64(time.Second)).Round(time.Second).String()
}
