package serve

import (
	"errors"
	"fmt"
	"io"
	stdlog "log"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/base/logline"
	"queen/internal/config"
)

// logFlushTimeout is how long an exiting process waits for its last log lines to be written to
// stderr.
const logFlushTimeout = 5 * time.Second

// openLog returns the broker's logger and the logger's output. The caller must close the output.
// Logging is asynchronous, so the process keeps running if the reader of stderr stalls or exits.
func openLog(stderr io.Writer, c config.Config, now func() time.Time) (log zerolog.Logger, out *logline.AsyncWriter) {
	// Catch SIGPIPE, so that a closed stderr does not end the process. signal.Ignore would do that
	// too, but a child process such as a credential_process would inherit the ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	out = logline.NewAsyncWriter(stderr, func(dropped int64) {
		logger := logline.Named(log, "queen")
		logger.Error().Int64("lines", dropped).Msg("dropped log lines because stderr was blocked or failing")
	})
	log = logline.New(out, c.LogJSON, now).Level(c.LogLevel)
	stdlog.SetFlags(0)
	// Libraries such as net/http use the standard logger, which would write to stderr directly.
	stdlog.SetOutput(logline.Named(log, "library"))
	return log, out
}

// ignoreHangups logs and ignores SIGHUP, which is sent by log rotation and by a terminal that
// closes. After stop is called, SIGHUP is still ignored but no longer logged.
func ignoreHangups(log zerolog.Logger) (stop func()) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)

	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-hangups:
				log.Info().Msg("ignoring SIGHUP: settings are read only at startup")
			case <-done:
				return
			}
		}
	})

	return func() {
		close(done)
		wg.Wait()
	}
}

// servePprof serves Go's profiles until stop is called. The profiles have their own port, so API
// clients cannot reach them. The port also works while the node starts, stops or is overloaded.
func servePprof(address string, log zerolog.Logger) (stop func(), err error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("QUEEN_PPROF_ADDR: %w", err)
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 10 * time.Second}

	var wg sync.WaitGroup
	wg.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Error().Err(err).Msg("pprof server failed")
		}
	})

	log.Info().Str("listen", listener.Addr().String()).Msg("serving /debug/pprof/ without authentication")
	return func() {
		server.Close()
		wg.Wait()
	}, nil
}
