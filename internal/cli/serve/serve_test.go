package serve

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/base/logline"
	"queen/internal/cli"
)

// TestServiceAlwaysExits checks that the process always exits, within its time limit or at the next
// signal, even if opening or closing the node hangs.
func TestServiceAlwaysExits(t *testing.T) {
	const grace = 90 * time.Second
	term, eio := os.Signal(syscall.SIGTERM), errors.New("sync: input/output error")
	canceled := func(hang <-chan struct{}) func(context.Context) error { // returns when ctx ends, like Open
		return func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	}
	ready := func(<-chan struct{}) func(context.Context) error {
		return func(context.Context) error { return nil }
	}
	hangs := func(hang <-chan struct{}) func(context.Context) error {
		return func(context.Context) error { <-hang; return nil }
	}
	broken := func(<-chan struct{}) func(context.Context) error {
		return func(context.Context) error { return eio }
	}
	// drains takes five seconds, unless its context ends first.
	drains := func(<-chan struct{}) func(context.Context) error {
		return func(ctx context.Context) error {
			select {
			case <-time.After(5 * time.Second):
			case <-ctx.Done():
			}
			return nil
		}
	}

	type restartEvent struct{}
	for _, c := range []struct {
		name        string
		open, close func(hang <-chan struct{}) func(context.Context) error
		events      []any // signals, fatal errors and restarts, one second apart
		code        int
		after       time.Duration
		lines       string // suffix of each log line, separated by |
	}{
		{"stop", ready, ready, []any{term}, cli.ExitOK, time.Second, "a second signal forces exit"},
		{"stop that fails", ready, broken, []any{term}, cli.ExitFailed, time.Second,
			"forces exit|shutdown failed: " + eio.Error()},
		{"stop that hangs", ready, hangs, []any{term}, cli.ExitFailed, time.Second + grace,
			"forces exit|timed out, forcing exit within=1m30s"},
		{"stop that hangs, second signal", ready, hangs, []any{term, term}, 128 + 15, 2 * time.Second,
			"forces exit|forcing exit signal=terminated"},
		{"stop that hangs, fatal error", ready, hangs, []any{term, eio}, cli.ExitFailed, 2*time.Second + fatalGrace,
			"forces exit|FATAL: " + eio.Error() + "|within=10s"},
		{"stop that hangs, fatal error, second signal", ready, hangs, []any{term, eio, term}, cli.ExitFailed,
			3 * time.Second, "forces exit|FATAL: " + eio.Error() + "|forcing exit signal=terminated"},
		{"fatal error", ready, ready, []any{eio}, cli.ExitFailed, time.Second, "FATAL: " + eio.Error()},
		{"fatal error, the close hangs", ready, hangs, []any{eio}, cli.ExitFailed, time.Second + fatalGrace,
			"FATAL: " + eio.Error() + "|timed out, forcing exit within=10s"},
		{"fatal error, the close hangs, signal", ready, hangs, []any{eio, term}, cli.ExitFailed, 2 * time.Second,
			"FATAL: " + eio.Error() + "|forcing exit signal=terminated"},
		{"fatal error, the sink is aborted", ready, canceled, []any{eio}, cli.ExitFailed, time.Second + fatalGrace/2,
			"FATAL: " + eio.Error() + "|shutdown failed: context deadline exceeded"},
		{"start that fails", broken, hangs, nil, cli.ExitFailed, 0, "boot: FATAL: " + eio.Error()},
		{"start interrupted", canceled, hangs, []any{term}, cli.ExitOK, time.Second, "forces exit"},
		{"start that hangs, two signals", hangs, ready, []any{term, term}, 128 + 15, 2 * time.Second,
			"forces exit|forcing exit signal=terminated"},
		{"start that hangs, one signal", hangs, ready, []any{term}, cli.ExitFailed, time.Second + grace,
			"forces exit|timed out, forcing exit within=1m30s"},
		{"start that hangs, fatal error", hangs, ready, []any{eio}, cli.ExitFailed, time.Second + fatalGrace,
			"FATAL: " + eio.Error() + "|timed out, forcing exit within=10s"},
		{"restart", ready, drains, []any{restartEvent{}}, restartNode, time.Second + restartGrace, ""},
		{"restart, then a signal", ready, drains, []any{restartEvent{}, term}, cli.ExitOK, 6 * time.Second,
			"forces exit"},
		{"restart, then two signals", ready, drains, []any{restartEvent{}, term, term}, 128 + 15, 3 * time.Second,
			"forces exit|forcing exit signal=terminated"},
		{"restart that hangs, then a signal", ready, hangs, []any{restartEvent{}, term}, cli.ExitFailed,
			2*time.Second + grace, "forces exit|timed out, forcing exit within=1m30s"},
		{"restart that hangs, fatal error, signal", ready, hangs, []any{restartEvent{}, eio, term}, cli.ExitFailed,
			3 * time.Second, "FATAL: " + eio.Error() + "|forcing exit signal=terminated"},
		{"fatal error of a start", canceled, hangs, []any{eio}, cli.ExitFailed, time.Second, "FATAL: " + eio.Error()},
	} {
		synctest.Test(t, func(t *testing.T) {
			hang := make(chan struct{})
			signals, fatal, restart := make(chan os.Signal, 2), make(chan error, 1), make(chan struct{}, 1)
			var stdout bytes.Buffer
			s := service{
				open: c.open(hang), close: c.close(hang), log: logline.New(&stdout, false, time.Now), signals: signals,
				fatal: fatal, restart: restart, grace: grace,
			}

			start := time.Now()
			code := make(chan int, 1)
			go func() { code <- s.run() }()
			for _, e := range c.events {
				time.Sleep(time.Second) // in simulated time
				switch e := e.(type) {
				case os.Signal:
					signals <- e
				case error:
					fatal <- e
				case restartEvent:
					restart <- struct{}{}
				}
			}

			if got, took := <-code, time.Since(start); got != c.code || took != c.after {
				t.Errorf("%s: exit code %d after %s, want %d after %s", c.name, got, took, c.code, c.after)
			}

			lines := strings.Split(strings.TrimSuffix(stdout.String(), "\n"), "\n")
			want := strings.Split(c.lines, "|")
			if len(lines) != len(want) {
				t.Fatalf("%s: %q", c.name, lines)
			}
			for i, line := range lines {
				if !strings.HasSuffix(line, want[i]) && !strings.Contains(line, want[i]+" signal=") {
					t.Errorf("%s: line %q does not end with %q", c.name, line, want[i])
				}
			}
			close(hang)
		})
	}
}

func TestAbort(t *testing.T) {
	const childEnv = "TEST_ABORT"
	if os.Getenv(childEnv) != "" {
		abort()
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), self, "-test.run=^TestAbort$")
	c.Env = []string{childEnv + "=1"}
	// If the system writes a core file, the file is removed with this directory.
	c.Dir = t.TempDir()
	_ = c.Run() // the status is checked below
	if status := c.ProcessState.Sys().(syscall.WaitStatus); !status.Signaled() || status.Signal() != syscall.SIGABRT {
		t.Errorf("ended by %v", c.ProcessState)
	}
}
