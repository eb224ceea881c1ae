package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/config"
	"queen/internal/logline"
	"queen/internal/node"
)

// How long a node may take to close. What is not flushed then is in the raft log, and the next
// start replays it.
const (
	fatalGrace = 10 * time.Second // after a fatal error: its disk may not answer any more
	againGrace = 2 * time.Second  // for the sink before a restart inside the process: its leases wait out their TTL
	stopGrace  = time.Minute      // after a signal, in addition to the grace of the sink
)

// serve runs a node until a signal or an error ends it.
func serve(environ []string, errs io.Writer) int {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	defer signal.Stop(signals)

	now, err := clock(environ)
	if err != nil {
		return refuse(logline.New(errs, false, time.Now), err, exitConfig)
	}
	c, err := config.FromEnv(environ)
	log := logline.New(errs, c.LogJSON, now)
	if err != nil {
		return refuse(log, err, exitConfig)
	}
	grace := stopGrace
	if c.Sink != nil {
		grace += c.Sink.ShutdownGrace
	}
	for {
		fatal := make(chan error, 1)
		restart := make(chan struct{}, 1)
		n, err := node.New(node.Options{
			Config: c,
			Now:    now,
			Log:    log,
			Abort:  abort,
			Memory: node.Memory(),
			Tune:   node.Tune(environ),
			Fatal: func(err error) {
				select {
				case fatal <- err:
				default: // the first one is what matters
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
			return refuse(log, err, exitFailed)
		}
		code := service{
			open:    n.Open,
			close:   n.Close,
			log:     log,
			signals: signals,
			fatal:   fatal,
			restart: restart,
			grace:   grace,
		}.run()
		if code != startAgain {
			return code
		}
	}
}

// service runs a node from start to end.
//
//	opening -> running -> stopping
//
// The first signal stops it; one more, or one after a fatal error, ends the process at once. So
// does a close that takes too long: a disk that does not answer blocks whoever waits for it, and a
// process that hangs neither works nor gets restarted.
type service struct {
	open    func(context.Context) error // when it fails, nothing stays open
	close   func(context.Context) error // once open has returned without an error
	log     zerolog.Logger
	signals <-chan os.Signal
	fatal   <-chan error    // holds the first error after which only a restart is safe
	restart <-chan struct{} // has a value when the node has to be closed and opened again; nil: never
	grace   time.Duration   // of a close after a signal
	// handles the first signal during a close that began without one; nil: it counts as the second
	first func(os.Signal)
}

// run returns the exit code.
func (s service) run() int {
	opening, cancel := context.WithCancel(context.Background())
	defer cancel()
	opened := make(chan error, 1)
	go func() { opened <- s.open(opening) }()
	select {
	case err := <-opened:
		if err != nil {
			return refuse(s.log, err, exitFailed)
		}
	case sig := <-s.signals:
		cancel()
		return s.stop(sig, func() error { return s.ignoreCanceled(<-opened) })
	case err := <-s.fatal:
		cancel()
		return s.fail(err, func(ctx context.Context) error {
			if <-opened != nil {
				return nil // it says what the fatal error says
			}
			return s.close(ctx)
		})
	}
	select {
	case <-s.restart:
		return s.again()
	case err := <-s.fatal:
		return s.fail(err, s.close)
	case sig := <-s.signals:
		return s.stop(sig, func() error { return s.close(context.Background()) })
	}
}

// startAgain is not an exit code: the process goes on with another node on the same folder.
const startAgain = -1

// again closes a node whose state a snapshot replaces. There is nothing to wait for, unless a
// signal comes meanwhile: then this is the final stop, and the sink has its whole grace.
func (s service) again() int {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	short := time.AfterFunc(againGrace, func() { cancel(context.DeadlineExceeded) })
	defer short.Stop()
	stopping := false
	s.first = func(sig os.Signal) {
		short.Stop()
		stopping = true
		s.saySignal(sig)
	}
	code := s.end(func() error { return s.close(ctx) }, s.grace, exitOK)
	if code != exitOK || stopping {
		return code
	}
	return startAgain
}

// ignoreCanceled closes a node whose start a signal interrupted.
func (s service) ignoreCanceled(err error) error {
	if err == nil {
		return s.close(context.Background())
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// refuse ends a boot with one line.
func refuse(log zerolog.Logger, err error, code int) int {
	boot := logline.Named(log, "boot")
	boot.Error().Msg("FATAL: " + err.Error())
	return code
}

// stop closes after a signal.
func (s service) stop(first os.Signal, closing func() error) int {
	s.saySignal(first)
	return s.end(closing, s.grace, exitOK)
}

func (s service) saySignal(first os.Signal) {
	queen := logline.Named(s.log, "queen")
	queen.Info().Str("signal", first.String()).Msg("stopping; a second signal ends it at once")
}

// fail closes after a fatal error.
func (s service) fail(err error, closing func(context.Context) error) int {
	s.sayFatal(err)
	// then the sink is cut off, and the broker closes
	ctx, cancel := context.WithTimeout(context.Background(), fatalGrace/2)
	defer cancel()
	return s.end(func() error { return closing(ctx) }, fatalGrace, exitFailed)
}

func (s service) sayFatal(err error) {
	queen := logline.Named(s.log, "queen")
	queen.Error().Msg("FATAL: " + err.Error())
}

// end waits for the close, within its limit, and returns the exit code: at least the one given.
func (s service) end(closing func() error, limit time.Duration, code int) int {
	queen := logline.Named(s.log, "queen")
	done := make(chan error, 1)
	go func() { done <- closing() }()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for {
		select {
		case err := <-done:
			return max(code, stopped(s.log, err))
		case err := <-s.fatal:
			s.sayFatal(err)
			code = exitFailed
			limit = min(limit, fatalGrace)
			timer.Reset(limit)
		case <-timer.C:
			queen.Error().Str("within", limit.String()).Msg("the node does not stop: ended at once")
			return exitFailed
		case second := <-s.signals:
			if s.first != nil && code == exitOK {
				s.first(second)
				s.first = nil
				timer.Reset(limit)
				continue
			}
			queen.Warn().Str("signal", second.String()).Msg("ended at once")
			if sig, ok := second.(syscall.Signal); ok && code == exitOK {
				return 128 + int(sig)
			}
			return exitFailed
		}
	}
}

func stopped(log zerolog.Logger, err error) int {
	if err != nil {
		queen := logline.Named(log, "queen")
		queen.Error().Msg(fmt.Sprintf("stop: %v", err))
		return exitFailed
	}
	return exitOK
}

// abort ends the process by SIGABRT, as a crash would: nothing is flushed, no deferred call runs
// (contract S15).
func abort() {
	debug.SetTraceback("crash") // or the runtime would turn the signal into exit code 2
	signal.Reset(syscall.SIGABRT)
	if err := syscall.Kill(os.Getpid(), syscall.SIGABRT); err != nil {
		os.Exit(128 + int(syscall.SIGABRT))
	}
	select {}
}
