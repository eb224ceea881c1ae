// Package serve has the command "queen serve", which runs a node until a signal or an error ends
// it.
//
// Tests: go test ./internal/cli/root ./internal/cli/serve
package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/rs/zerolog"
	"github.com/spf13/cobra"

	"queen/internal/base/logline"
	"queen/internal/base/privileges"
	"queen/internal/cli"
	"queen/internal/config"
	"queen/internal/node"
	"queen/upload/s3client"
)

// Time limits for closing a node. Anything not flushed by then is in the raft log and is replayed
// at the next startup.
const (
	// fatalGrace applies after a fatal error, when the disk may be unresponsive.
	fatalGrace = 10 * time.Second
	// restartGrace is the time that the sink gets before the node restarts within this process.
	// Sink leases that are not released by then expire by themselves.
	restartGrace = 2 * time.Second
	// stopGrace applies after a signal, in addition to the sink's grace period.
	stopGrace = time.Minute
)

const serveHelp = `Run the broker, and the S3 sink if QUEEN_S3_EMBEDDED is true. This is the default command.

Settings are environment variables: "queen settings" lists them, and "queen check" tests them.
The first SIGINT or SIGTERM starts a graceful shutdown, and a second one exits at once.`

// NewCommand returns the command "queen serve".
func NewCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use:        "serve",
		SuggestFor: []string{"start", "run"},
		Short:      "Run the broker (the default)",
		Long:       serveHelp,
		Example:    "  queen serve\n  PORT=7000 QUEEN_RAFT_DIR=/var/lib/queen queen serve",
		Args:       cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cli.ExitWith(Run(environ, cmd.ErrOrStderr(), Options{}))
		},
	}
}

// Options has what "queen dev" adds to a node.
type Options struct {
	LakeDir     string      // see node.Options.LakeDir
	MaySleep    bool        // see node.Options.MaySleep
	NoBallast   bool        // see node.Options.NoBallast
	StopSignals []os.Signal // besides SIGTERM and SIGINT
	// WhileOpen, if set, runs once the node is open. Its context ends before the node closes.
	WhileOpen func(context.Context, *node.Node)
}

// lifecycle returns the functions that open and close n, and run WhileOpen in between.
func (o Options) lifecycle(n *node.Node) (open, closeNode func(context.Context) error) {
	running, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup

	open = func(ctx context.Context) error {
		err := n.Open(ctx)
		if err == nil && o.WhileOpen != nil {
			wg.Go(func() { o.WhileOpen(running, n) })
		}
		return err
	}

	return open, func(ctx context.Context) error {
		stop()
		wg.Wait()
		return n.Close(ctx)
	}
}

// Run runs a node until a signal or an error ends it.
func Run(environ []string, stderr io.Writer, o Options) int {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(o.StopSignals, syscall.SIGTERM, syscall.SIGINT)...)
	defer signal.Stop(signals)

	now, err := clock(environ)
	if err != nil {
		return failStartup(logline.New(stderr, false, time.Now), err, cli.ExitConfig)
	}

	c, err := config.FromEnv(environ)
	log, logOutput := openLog(stderr, c, now)
	defer logOutput.Close(logFlushTimeout)
	defer ignoreHangups(logline.Named(log, "queen"))()
	if c.Sink != nil {
		err = errors.Join(err, s3client.CheckCABundle())
	}
	if err != nil {
		boot := logline.Named(log, "boot")
		for _, warning := range c.Warnings { // a misspelled variable may be why a setting is missing
			boot.Warn().Msg(warning)
		}
		return failStartup(log, err, cli.ExitConfig)
	}

	if c.PprofAddr != "" {
		stop, err := servePprof(c.PprofAddr, logline.Named(log, "queen"))
		if err != nil {
			return failStartup(log, err, cli.ExitFailed)
		}
		defer stop()
	}

	grace := stopGrace
	if c.Sink != nil {
		grace += c.Sink.ShutdownGrace
	}

	for {
		fatal := make(chan error, 1)
		restart := make(chan struct{}, 1)
		n, err := node.New(node.Options{
			Config:          c,
			Now:             now,
			Log:             log,
			Memory:          config.MemoryLimit(),
			Tune:            node.Tune(environ),
			DroppedLogLines: logOutput.Dropped,
			LakeDir:         o.LakeDir,
			MaySleep:        o.MaySleep,
			NoBallast:       o.NoBallast,
			Abort: func() {
				logOutput.Close(logFlushTimeout) // the last line says why the process ends
				abort()
			},
			Fatal: func(err error) {
				select {
				case fatal <- err:
				default: // keep only the first error
				}
			},
			Restart: func() {
				select {
				case restart <- struct{}{}:
				default:
				}
			},
		})
		if err != nil {
			return failStartup(log, err, cli.ExitFailed)
		}

		open, closeNode := o.lifecycle(n)
		code := service{
			open:    open,
			close:   closeNode,
			log:     log,
			signals: signals,
			fatal:   fatal,
			restart: restart,
			grace:   grace,
		}.run()
		if code != restartNode {
			return code
		}
	}
}

// service manages the lifecycle of a node, which is first opening, then running, then stopping.
//
// The first signal starts a graceful shutdown. The process exits immediately on a second signal, on
// any signal after a fatal error, or when the shutdown times out. Without the timeout, an
// unresponsive disk could block the shutdown forever, and nothing would restart the hung process.
type service struct {
	open    func(context.Context) error // leaves nothing open if it fails
	close   func(context.Context) error // only called after open has succeeded
	log     zerolog.Logger
	signals <-chan os.Signal
	fatal   <-chan error    // receives the first fatal error; the process must then exit
	restart <-chan struct{} // receives when the node must be closed and reopened; may be nil
	grace   time.Duration   // time limit of a shutdown after a signal
	// onFirstSignal handles a signal that arrives while the node closes for a restart. If
	// onFirstSignal is nil, a signal during a close forces an exit.
	onFirstSignal func(os.Signal)
}

// run opens the node, and closes it after a signal, a fatal error or a request to restart. It
// returns an exit code, or restartNode.
func (s service) run() int {
	openCtx, cancel := context.WithCancel(context.Background())
	defer cancel()
	opened := make(chan error, 1)
	go func() { opened <- s.open(openCtx) }()

	select {
	case err := <-opened:
		if err != nil {
			return failStartup(s.log, err, cli.ExitFailed)
		}
	case sig := <-s.signals:
		cancel()
		return s.shutDown(sig, func() error { return s.closeAfterInterrupt(<-opened) })
	case err := <-s.fatal:
		cancel()
		return s.closeAfterFatal(err, func(ctx context.Context) error {
			if <-opened != nil {
				// open has failed because of the fatal error, which is already logged.
				return nil
			}
			return s.close(ctx)
		})
	}

	select {
	case <-s.restart:
		return s.closeForRestart()
	case err := <-s.fatal:
		return s.closeAfterFatal(err, s.close)
	case sig := <-s.signals:
		return s.shutDown(sig, func() error { return s.close(context.Background()) })
	}
}

// restartNode is not an exit code: it tells serve to open a new node on the same data directory.
const restartNode = -1

// closeForRestart closes a node whose state is about to be replaced by a snapshot. The sink gets
// only restartGrace to finish. If a signal arrives meanwhile, the restart becomes a normal shutdown
// with the full grace period.
func (s service) closeForRestart() int {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	deadline := time.AfterFunc(restartGrace, func() { cancel(context.DeadlineExceeded) })
	defer deadline.Stop()

	stopping := false
	s.onFirstSignal = func(sig os.Signal) {
		deadline.Stop()
		stopping = true
		s.logSignal(sig)
	}

	code := s.awaitClose(func() error { return s.close(ctx) }, s.grace, cli.ExitOK)
	if code != cli.ExitOK || stopping {
		return code
	}
	return restartNode
}

// closeAfterInterrupt cleans up after a signal interrupted startup. err is the result of open.
func (s service) closeAfterInterrupt(err error) error {
	if err == nil {
		return s.close(context.Background())
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// shutDown closes the node after a signal.
func (s service) shutDown(sig os.Signal, closeNode func() error) int {
	s.logSignal(sig)
	return s.awaitClose(closeNode, s.grace, cli.ExitOK)
}

func (s service) logSignal(sig os.Signal) {
	logger := logline.Named(s.log, "queen")
	logger.Info().Str("signal", sig.String()).Msg("shutting down; a second signal forces exit")
}

// closeAfterFatal closes the node after a fatal error.
func (s service) closeAfterFatal(err error, closeNode func(context.Context) error) int {
	s.logFatal(err)
	// Abort the sink after half of fatalGrace, so that the broker has the other half to close.
	ctx, cancel := context.WithTimeout(context.Background(), fatalGrace/2)
	defer cancel()
	return s.awaitClose(func() error { return closeNode(ctx) }, fatalGrace, cli.ExitFailed)
}

func (s service) logFatal(err error) {
	logger := logline.Named(s.log, "queen")
	logger.Error().Msg("FATAL: " + err.Error())
}

// awaitClose runs closeNode with a time limit and returns the exit code. If code is ExitFailed, the
// result is ExitFailed even if the close succeeds.
func (s service) awaitClose(closeNode func() error, limit time.Duration, code int) int {
	logger := logline.Named(s.log, "queen")
	done := make(chan error, 1)
	go func() { done <- closeNode() }()

	timer := time.NewTimer(limit)
	defer timer.Stop()
	for {
		select {
		case err := <-done:
			return max(code, reportClose(s.log, err))
		case err := <-s.fatal:
			s.logFatal(err)
			code = cli.ExitFailed
			limit = min(limit, fatalGrace)
			timer.Reset(limit)
		case <-timer.C:
			logger.Error().Str("within", limit.String()).Msg("shutdown timed out, forcing exit")
			return cli.ExitFailed
		case second := <-s.signals:
			if s.onFirstSignal != nil && code == cli.ExitOK {
				s.onFirstSignal(second)
				s.onFirstSignal = nil
				timer.Reset(limit)
				continue
			}

			logger.Warn().Str("signal", second.String()).Msg("forcing exit")
			if sig, ok := second.(syscall.Signal); ok && code == cli.ExitOK {
				return 128 + int(sig)
			}
			return cli.ExitFailed
		}
	}
}

// failStartup logs why startup failed, with one line for each line of err, and returns code.
func failStartup(log zerolog.Logger, err error, code int) int {
	boot := logline.Named(log, "boot")
	for line := range strings.SplitSeq(privileges.Explain(err).Error(), "\n") {
		boot.Error().Msg("FATAL: " + line)
	}
	return code
}

// reportClose logs the error of a close, if any, and returns the exit code.
func reportClose(log zerolog.Logger, err error) int {
	if err != nil {
		logger := logline.Named(log, "queen")
		logger.Error().Msg(fmt.Sprintf("shutdown failed: %v", err))
		return cli.ExitFailed
	}
	return cli.ExitOK
}

// abort ends the process with SIGABRT, so that tests can check recovery from a crash.
// As in a real crash, no data is flushed and no deferred call runs.
func abort() {
	// Without this, the runtime would turn the signal into exit code 2.
	debug.SetTraceback("crash")
	signal.Reset(syscall.SIGABRT)
	if err := syscall.Kill(os.Getpid(), syscall.SIGABRT); err != nil {
		os.Exit(128 + int(syscall.SIGABRT))
	}
	select {}
}
