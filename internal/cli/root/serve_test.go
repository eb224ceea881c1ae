package root_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/config"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestInvalidSettingsFailStartup(t *testing.T) {
	c := clitest.Command(t, "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_ENDPOINT=http://h",
		"QUEEN_S3_REGION=r",
		"QUEEN_S3_BUKET=lake", "QUEEN_S3_ACCESS_KEY=k", "QUEEN_S3_SECRET_KEY=s", "QUEEN_S3_MAX_WINDOW_MS=50")
	text, err := c.CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != config.ExitCode {
		t.Errorf("%v", err)
	}

	const fatal = "ERROR boot: FATAL: QUEEN_S3_EMBEDDED=true: "
	want := []string{
		"WARN boot: QUEEN_S3_BUKET is not a setting, and is ignored; did you mean QUEEN_S3_BUCKET?\n",
		fatal + "QUEEN_S3_BUCKET is not set: it is the name of the bucket that holds the lake\n",
		fatal + "QUEEN_S3_MAX_WINDOW_MS=50 is outside 100..=86400000. " +
			"It is the number of milliseconds that a window may stay open\n",
	}
	if !slices.EqualFunc(slices.Collect(strings.Lines(string(text))), want, strings.HasSuffix) {
		t.Errorf("%s", text)
	}
}

// A configuration error is logged in the format of QUEEN_LOG_FORMAT, so that log collectors can
// parse it. This must hold whichever setting is wrong.
func TestStartupErrorIsLoggedAsJSON(t *testing.T) {
	for _, bad := range []string{"PORT=x", "QUEEN_S3_QUEUES=a,*"} {
		text, _ := clitest.Command(t, "QUEEN_LOG_FORMAT=JSON", "QUEEN_S3_EMBEDDED=true", bad).CombinedOutput()
		for _, event := range strings.Split(strings.TrimSpace(string(text)), "\n") {
			var line struct{ Level, Component, Message string }
			if err := json.Unmarshal([]byte(event), &line); err != nil || line.Level != "error" ||
				!strings.HasPrefix(line.Message, "FATAL: ") {
				t.Errorf("%s: %v\n%s", bad, err, text)
			}
		}
	}
}

func TestServeAndStop(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		start := time.Now()
		r := clitest.StartQueen(t)
		t.Logf("listening after %s", time.Since(start))
		resp, err := http.Get(r.URL + "/health")
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("health: %v %v", resp, err)
		}
		resp.Body.Close()
		if err := r.Process.Signal(s); err != nil {
			t.Fatal(err)
		}
		text, status := r.Wait(t)
		if status.ExitStatus() != cli.ExitOK || !strings.Contains(text, " INFO queen: stopped\n") {
			t.Errorf("%s: exit code %d\n%s", s, status.ExitStatus(), text)
		}
	}
}

func TestPortInUseFailsStartup(t *testing.T) {
	r := clitest.StartQueen(t)
	_, port, _ := strings.Cut(strings.TrimPrefix(r.URL, "http://"), ":")
	second := clitest.Command(t, "PORT="+port, "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+t.TempDir())
	text, _ := second.CombinedOutput()
	if second.ProcessState.ExitCode() != cli.ExitFailed ||
		!strings.Contains(string(text), "ERROR boot: FATAL: listen on 127.0.0.1:"+port+
			": address already in use: stop the other process, or set PORT to another port\n") {
		t.Errorf("exit code %d\n%s", second.ProcessState.ExitCode(), text)
	}
	_ = r.Process.Kill()
	r.Wait(t)
}

// TestUnusableDataDirFailsStartup checks that an unusable data directory is reported in one line
// that names the directory once.
func TestUnusableDataDirFailsStartup(t *testing.T) {
	linkDir, dataDir := t.TempDir(), t.TempDir()
	r := clitest.Command(t, "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dataDir)
	pipe, err := r.StderrPipe()
	if err == nil {
		err = r.Start()
	}
	if err != nil {
		t.Fatal(err)
	}

	lines := bufio.NewReader(pipe)
	for line := ""; !strings.Contains(line, "listening url="); {
		if line, err = lines.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.Symlink(dataDir, linkDir+"/data"); err != nil {
		t.Fatal(err)
	}
	checkFails := func(dir, want string) {
		t.Helper()
		c := clitest.Command(t, "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dir)
		text, _ := c.CombinedOutput()
		if c.ProcessState.ExitCode() != cli.ExitFailed || strings.Count(string(text), "\n") != 1 ||
			strings.Count(string(text), dir) != 1 ||
			!strings.Contains(string(text), " ERROR boot: FATAL: data directory "+dir+want) {
			t.Errorf("exit code %d\n%s", c.ProcessState.ExitCode(), text)
		}
	}

	checkFails(linkDir+"/data", " is in use by another process")
	_ = r.Process.Kill()
	_, _ = io.Copy(io.Discard, pipe)
	_ = r.Wait()

	if err := os.WriteFile(dataDir+"/FORMAT", []byte("queen data 15\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	checkFails(dataDir, ` has unsupported format "queen data 15"`)
}

// A client that does not read its response delays shutdown. A second signal exits immediately.
func TestSecondSignalForcesExit(t *testing.T) {
	rounds.Slow(t)
	r := clitest.StartQueen(t)
	// The payload exceeds the socket buffers.
	push := `{"items":[{"queue":"q","partition":"p","payload":"` + strings.Repeat("x", 24<<20) + `"}]}`
	if result := clitest.Request(t, r, "POST", "/api/v1/push", push); !strings.HasPrefix(result, "201 ") {
		t.Fatal(result)
	}

	// Post returns as soon as the response headers arrive.
	resp, err := http.Post(r.URL+"/api/v1/fetch", "application/json",
		strings.NewReader(`{"entries":[{"queue":"q","partition":"p","offset":0}]}`))
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatal(resp, err)
	}
	defer resp.Body.Close()

	if err := r.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	for line := ""; !strings.Contains(line, "a second signal forces exit"); {
		var err error
		if line, err = r.Stderr.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}

	if err := r.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	text, status := r.Wait(t)
	if status.ExitStatus() != 128+int(syscall.SIGTERM) || !strings.Contains(text, " WARN queen: forcing exit") {
		t.Errorf("exit code %d\n%s", status.ExitStatus(), text)
	}
}
