package queue

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/sinkstate"
)

const eraseHelp = `Erase records from the log, the lake and the Iceberg table, while clients keep running. This cannot
be undone. See "queen docs erase".

FILE, or - for standard input, names up to a million records by partition, offset and ts, in JSON as
DuckDB, "queen lake cat" and "queen tail --json" print it. Other fields are not sent.

The command checks the records, says what will change, and asks. The erasure then runs in the broker,
and survives restarts. Ctrl-C stops only the waiting: repeat the command to follow it again.

` + cli.AdminHelp

func newEraseCommand(environ []string) *cobra.Command {
	cmd := cli.WithConfirmation(cli.WithJSON(cli.WithArg(cli.QueueArg, &cobra.Command{
		Use:        "erase QUEUE FILE|-",
		SuggestFor: []string{"forget", "undo"},
		Short:      "Erase records from the log and the lake",
		Long:       eraseHelp,
		Example:    "  queen queue erase orders records.json --trim-log",
		Args:       cli.ExactArgs(0, "QUEUE", "FILE"),
	})))
	trimLog := cmd.Flags().Bool("trim-log", false, "remove the named records and all earlier ones from the log")

	run := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
		e := eraser{cmd: cmd, broker: c, queue: args[0], file: args[1], trimLog: *trimLog}
		return e.run(ctx)
	}
	return cli.WithBroker(environ, cmd, run)
}

// eraser is one run of "queue erase".
type eraser struct {
	cmd         *cobra.Command
	broker      *adminclient.Client
	queue, file string
	trimLog     bool

	input eraseInput
}

func (e *eraser) run(ctx context.Context) error {
	answers := e.cmd.InOrStdin()
	if isStandardInput(e.file) && !terminal.Is(answers) && !cli.IsConfirmed(e.cmd) {
		tty, err := openTerminal(e.cmd)
		if err != nil {
			return err
		}
		defer tty.Close()
		answers = tty
	}

	var err error
	if e.input, err = readEraseInput(ctx, e.cmd, e.queue, e.file); err != nil {
		return err
	}
	e.cmd.SetIn(answers)

	erasure, err := e.check(ctx)
	if err != nil {
		return err
	}
	if erasure.State == sinkstate.ErasureChecked {
		if err := e.ask(ctx, erasure); err != nil {
			return err
		}
	}

	if erasure, err = e.carryOut(ctx, erasure); err != nil {
		return err
	}
	return e.printReceipt(erasure)
}

// openTerminal opens the terminal, so that the user can answer although standard input is a pipe.
func openTerminal(cmd *cobra.Command) (*os.File, error) {
	if terminal.Is(cmd.ErrOrStderr()) { // otherwise nobody would see the question
		if tty, err := os.Open("/dev/tty"); err == nil {
			return tty, nil
		}
	}
	return nil, cli.Usagef("the records come from standard input, and there is no terminal to ask on: " +
		"add --yes, or save the records in a file to see first what would change")
}

func isStandardInput(file string) bool { return file == "-" || file == "/dev/stdin" }

// check lets the broker look for the records. The result is checked, unless the same erasure was confirmed before.
func (e *eraser) check(ctx context.Context) (sinkstate.ErasureProgress, error) {
	records := protocol.NameRecords(e.input.runs())
	erasure, err := e.send(ctx, protocol.EraseRequest{Queue: e.queue, Records: records, TrimLog: e.trimLog})
	switch {
	case err != nil:
	case erasure.State == sinkstate.ErasureRunning:
		fmt.Fprintln(e.cmd.ErrOrStderr(), "following the erasure that is already running")
	default:
		erasure, err = e.waitWhile(ctx, erasure, sinkstate.ErasureChecking)
	}

	if err != nil && ctx.Err() != nil {
		return erasure, errors.New("stopped during the check, which changes nothing")
	}
	return erasure, err
}

// carryOut confirms an erasure if that is still needed, and waits until it is done.
func (e *eraser) carryOut(
	ctx context.Context, erasure sinkstate.ErasureProgress,
) (_ sinkstate.ErasureProgress, err error) {
	outlook := "the erasure may have started"
	if erasure.State == sinkstate.ErasureChecked {
		erasure, err = e.send(ctx, protocol.EraseRequest{Queue: e.queue, Confirm: erasure.ID})
	}
	if err == nil {
		outlook = "the erasure goes on"
		erasure, err = e.waitWhile(ctx, erasure, sinkstate.ErasureRunning)
	}

	switch {
	case err != nil && ctx.Err() != nil:
		err = fmt.Errorf("stopped waiting, but %s. To follow it, %s", outlook, e.again())
	case e.broker.IsTemporary(ctx, err), errors.As(err, new(*brokerhttp.Error)): // such as an expired token
		err = fmt.Errorf("%w\nBut %s. To follow it, %s", err, outlook, e.again())
	}
	return erasure, err
}

// send makes a request, and explains its failure.
func (e *eraser) send(ctx context.Context, req protocol.EraseRequest) (none sinkstate.ErasureProgress, _ error) {
	resp, err := e.broker.Erase(ctx, req)
	refusal, _ := errors.AsType[*brokerhttp.Error](err)
	switch {
	case err == nil && resp.Erasure != nil:
		return *resp.Erasure, nil
	case err == nil:
		return none, errors.New("the broker's response describes no erasure")
	case refusal == nil:
	case refusal.Status == http.StatusBadRequest:
		err = e.refusedError(refusal.Message)
	case refusal.Status == http.StatusNotFound:
		err = fmt.Errorf("%w: an erasure needs an upgraded broker, and its client port", err)
	case refusal.Status == http.StatusRequestEntityTooLarge:
		err = fmt.Errorf("%w\nNothing was changed. The request takes up to 29 bytes for each record, plus the names "+
			"of the partitions. Split the input and erase one part after another, or raise the limit", err)
	}
	return none, err
}

func (e *eraser) refusedError(reason string) error {
	return fmt.Errorf("cannot erase records of queue %q: %s", e.queue, reason)
}

// explainRefusal returns the error for an erasure in the state sinkstate.ErasureRefused.
func (e *eraser) explainRefusal(erasure sinkstate.ErasureProgress) error {
	unknown := erasure.Unknown
	if unknown == nil {
		return e.refusedError(erasure.Refusal)
	}

	err := errors.New(erasure.Refusal)
	if line, found := e.input.find(*unknown); found {
		err = line.Wrap(err)
	}
	err = fmt.Errorf("%w\nIf the record is not mirrored yet, run `%s`, and try again. Otherwise, check that its ts "+
		"has kept its microseconds and its zone", err, commandLine(e.cmd, "sink flush", "", e.queue))
	return cli.ExitError{Code: cli.ExitData, Err: err}
}

// again tells the user to repeat the command.
func (e *eraser) again() string {
	var flags string
	if e.trimLog {
		flags = " --trim-log"
	}
	if !isStandardInput(e.file) {
		return fmt.Sprintf("run `%s`", commandLine(e.cmd, "queue erase", flags, e.queue, e.file))
	}

	if cli.IsConfirmed(e.cmd) {
		flags += " --yes"
	}
	// A query that is repeated may no longer find the records.
	return fmt.Sprintf("pass the same records to `%s`, or watch `%s`",
		commandLine(e.cmd, "queue erase", flags, e.queue, e.file), cli.CommandLine(e.cmd, "status"))
}
