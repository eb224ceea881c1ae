package root_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

// interruptPush pushes a file, and sends SIGINT when the broker has stored the first batch. The response
// follows after delay. interruptPush returns the command's standard error.
func interruptPush(sh clitest.Shell, broker *clitest.Process, delay time.Duration, args ...string) string {
	process := make(chan *os.Process, 1)
	slow := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path != protocol.PushPath {
			forward(w, r)
			return
		}
		response := httptest.NewRecorder()
		forward(response, r)
		select {
		case p := <-process:
			_ = p.Signal(os.Interrupt)
		case <-r.Context().Done():
		}
		select {
		case <-time.After(delay):
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(response.Code)
			w.Write(response.Body.Bytes())
		case <-r.Context().Done():
		}
	})

	var stderr strings.Builder
	c := clitest.Command(sh.T, slow.Env...)
	c.Args = append(append(c.Args, "push"), args...)
	c.Stderr = &stderr
	if err := c.Start(); err != nil {
		sh.T.Fatal(err)
	}
	process <- c.Process
	if err := c.Wait(); c.ProcessState.ExitCode() != cli.ExitFailed {
		sh.T.Fatalf("%v\n%s", err, &stderr)
	}
	return stderr.String()
}

func TestInterruptedPushContinuesWithoutDuplicates(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	lines := clitest.Numbers(0, 25_000)
	file := clitest.WriteFile(t, lines)
	for _, queue := range []string{"answered", "forgetful"} { // as on the next morning
		clitest.Request(t, broker, "POST", protocol.ConfigurePath,
			`{"queue":"`+queue+`","options":{"dedupWindowSeconds":0}}`)
	}

	for _, c := range []struct {
		queue         string
		delay         time.Duration
		says          string
		before, after string // surround the flags that continue the push
	}{
		{queue: "answered", delay: time.Second, says: "are stored. No later", before: "input with ", after: "\n"},
		{queue: "unknown", delay: time.Hour, says: "nothing twice until 20", before: "input with ", after: "\n"},
		{queue: "forgetful", delay: time.Hour, says: "too short", before: "Use ", after: " if they are stored"},
	} {
		t.Run(c.queue, func(t *testing.T) {
			t.Parallel()
			sh := clitest.Shell{T: t, Env: sh.Env}
			stderr := interruptPush(sh, broker, c.delay, c.queue, file)
			if !strings.Contains(stderr, c.says) {
				t.Error(stderr)
			}
			sh.Expect(cli.ExitOK, "push "+c.queue+" "+file+" "+clitest.Between(stderr, c.before, c.after))
			sh.ExpectPayloads(c.queue, lines)
		})
	}
}

func TestPushOfTwoArraysNamesAContinuationThatWorks(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	first, second := "[\n 1,\n 2\n]\n", "[\n 3\n]\n"
	_, stderr := sh.Run(cli.ExitData, first+second, "push q")
	if !strings.Contains(stderr, "each further array on its own") || strings.Contains(stderr, "--skip 2") {
		t.Error(stderr)
	}
	sh.Run(cli.ExitOK, second, "push q")
	sh.ExpectPayloads("q", "1\n2\n3\n")
}

func TestSignalEndsACommandThatWaitsForItsPipe(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, strings.Repeat(`"`+strings.Repeat("x", 4000)+"\"\n", 500), "push q")
	l.Wait(500)

	for line, s := range map[string]syscall.Signal{
		"lake cat s3://lake":        syscall.SIGTERM,
		"tail q --from start --raw": syscall.SIGINT,
		"consume q -g g --raw":      syscall.SIGINT,
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			c := clitest.Command(t, l.With().Env...)
			c.Args = append(c.Args, strings.Fields(line)...)
			out, err := c.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Start(); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(out, make([]byte, 1)); err != nil {
				t.Error(err)
			}

			_ = c.Process.Signal(s)
			defer time.AfterFunc(20*time.Second, func() { _ = c.Process.Kill() }).Stop()
			if err := c.Wait(); c.ProcessState.ExitCode() != cli.ExitFailed {
				t.Error(err)
			}
		})
	}
}
