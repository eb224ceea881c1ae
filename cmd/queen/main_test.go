package main

import (
	"bufio"
	"bytes"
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

	"github.com/spf13/cobra"

	"queen/internal/config"
)

// roleEnv names a variable that makes the test binary act as the queen program instead of running
// tests. Tests of signals and exit codes need such a real process.
const roleEnv = "TEST_ACT_AS"

func TestMain(m *testing.M) {
	switch os.Getenv(roleEnv) {
	case "queen":
		os.Exit(run(os.Args[1:], os.Environ(), os.Stdout, os.Stderr))
	case "abort":
		abort()
	}
	os.Exit(m.Run())
}

func selfCommand(t *testing.T, role string, env ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), self)
	c.Env = append(env, roleEnv+"="+role, "HOME="+os.Getenv("HOME"))
	return c
}

func TestArguments(t *testing.T) {
	for _, c := range []struct {
		args      string
		code      int
		out, errs string
	}{
		{"version", exitOK, "queen 0.", ""},
		{"--version", exitOK, "queen 0.", ""},
		{"-v", exitOK, "queen 0.", ""},
		{"help", exitOK, "Run a broker:\n", ""},
		{"help exit-codes", exitOK, "64  invalid arguments", ""},
		{"help lake ddl", exitOK, "--for engine", ""},
		{"completion bash", exitOK, "bash completion", ""},
		{"completion x", exitUsage, "", `unknown command "x"`},
		{"completion", exitUsage, "", "completion requires a command: bash, fish"},
		{"help lake x", exitUsage, "", `unknown command "x"`},
		{"version x", exitUsage, "", `unknown command "x"`},
		{"__complete lake ddl --for d", exitOK, "duckdb\n", ""},
		{"settings", exitOK, "QUEEN_S3_MAX_WINDOW_MS", ""},
		{"settings --html", exitUsage, "", "unknown flag: --html (see queen settings --help)"},
		{"sevre", exitUsage, "", `queen: unknown command "sevre" for "queen": did you mean serve?`},
		{"lake verfy a --queue b", exitUsage, "", `unknown command "verfy" for "queen lake": did you mean verify?`},
		{"group delete g --queue= --yes", exitUsage, "", "--queue must not be empty"},
		{"push {}", exitUsage, "", "is a record: name a queue first"},
		{"push q {} --skip 1", exitUsage, "", "need a FILE"},
		{"consume q -n 0", exitUsage, "", "must be at least 1"},
		{"docs", exitOK, "reference/cli", ""},
		{"docs recovery restore-a-backup", exitOK, "## Restore a backup\n", ""},
		{"docs docs/recovery.md#restore-a-backup", exitOK, "## Restore a backup\n", ""},
		{"docs recovery zzz", exitUsage, "", "take-a-backup, restore-a-backup"},
		{"docs ../zzz", exitUsage, "", "nothing matches"},
		{"docs retention", exitOK, "$ queen docs operate set-a-retention\n", ""},
		{"docs kafka consumer groups", exitOK, "$ queen docs kafka consumer-groups\n", ""},
		{"push q --id=", exitUsage, "", "--id must not be empty"},
		{"group seek g --to 2026-10-02T10:00:00", exitUsage, "", "add a time zone: 2026-10-02T10:00:00Z for UTC"},
		{"group seek g --to +2h", exitUsage, "", "--to must be end, or a time"},
		{"cluster confirm", exitUsage, "", "give one answer"},
		{"cluster confirm --copy --original-stopped", exitUsage, "", "give one answer"},
		{"cluster set-voters 1 2 2", exitUsage, "", "node 2 is given twice"},
		{"lake verify --token t a", exitUsage, "", "--token needs --broker or QUEEN_BROKER"},
		{"tail q --from yesterday", exitUsage, "", "use a date (2026-10-02)"},
		{"lake replay a --from 1d --to 25h", exitUsage, "", "--from must be before --to"},
		{"lake cat a --from 1d --to 25h", exitUsage, "", "--from must be before --to"},
		{"tail q --to 1h --follow", exitUsage, "", "[follow to] were all set"},
		{"dlq replay --yes", exitUsage, "", "select dead letters either by ID, or with --queue"},
		{"dlq delete --group= --from start --yes", exitUsage, "", "--group must not be empty"},
		{"dlq delete --group g 00000000-0000-0001-0000-000000000001", exitUsage, "", "either by ID"},
		{"dlq delete orders --yes", exitUsage, "", `"orders" is not the ID of a dead letter`},
		{"tenant list", exitConfig, "", "set QUEEN_PROXY_CP_TOKEN or --token-file"},
		{"tenant list --proxy=", exitUsage, "", "--proxy must not be empty"},
		{"tenant list --token x", exitUsage, "", "unknown flag: --token"},
		{"version --json", exitOK, `"version": "0.`, ""},
		{"--port 1", exitUsage, "", "queen: unknown flag: --port"},
		{"lake verify --help", exitOK, "queen lake verify", ""},
		{"settings -h", exitOK, "queen settings", ""},
		{"lake", exitUsage, "", "lake requires a command: cat, ddl, drop, gc, lifecycle, ls, replay, resume"},
		{"lake rm a", exitUsage, "", `unknown command "rm"`},
		{"lake ls", exitUsage, "", "or `queen lake ls queen-dev/lake` for the lake of `queen dev`"},
		{"lake lifecycle", exitUsage, "", "QUEEN_S3_BUCKET is not set"},
		{"lake ls a b", exitUsage, "", "accepts at most 1 arg(s), received 2"},
		{"lake verify --broker ftp://h a", exitUsage, "", "--broker is invalid: use HOST:PORT or a URL"},
		{"lake verify --broker= a", exitUsage, "", "--broker is invalid"},
		{"backup - --broker 127.0.0.1:1", exitFailed, "", "cannot reach the broker: dial tcp 127.0.0.1:1"},
		{"lake ls s3://", exitUsage, "", `TARGET is "s3://"`},
		{"lake ls --broker x a", exitUsage, "", "unknown flag: --broker"},
		{"lake ddl a", exitUsage, "", "--for must be one of athena, clickhouse, duckdb, spark, trino"},
		{"lake ddl --for oracle a", exitUsage, "", "--for must be one of athena"},
		{"lake ddl --for oracle --iceberg a", exitUsage, "", "one of athena, clickhouse, duckdb, pyiceberg"},
		{"lake ddl --for pyiceberg a", exitUsage, "", "TARGET must be s3://BUCKET"},
		{"lake ddl --for duckdb --broker= a", exitUsage, "", "--broker is invalid"},
		{"lake gc ../../docs", exitFailed, "", "no Iceberg table under queen/"},
		{"lake gc --min-age -1h a", exitUsage, "", "must not be negative"},
		{"lake drop --before yesterday --yes", exitUsage, "", "must be a date"},
		{"lake drop --before 2026-01-01 --queue= --yes", exitUsage, "", "--queue must not be empty"},
		{"lake stats --for duckdb a", exitUsage, "", "unknown flag: --for"},
		{"lake ddl --for duckdb /nonexistent", exitFailed, "", "no such file"},
		{"lake stats /nonexistent", exitFailed, "", "no such file"},
		{"lake verify --wait 1s a", exitUsage, "", "--wait needs --broker or QUEEN_BROKER"},
		{"lake verify --queue a --queue=b a", exitUsage, "", "--queue is given twice"},
		{"consume q -g a --group b", exitUsage, "", "--group is given twice"},
		{"lake wait --queue a --queue b", exitUsage, "", "--through is required"},
		{"lake verify --moved a", exitUsage, "", "unknown flag"},
		{"lake ddl --for duckdb --token t a", exitUsage, "", "--token needs --broker"},
		{"lake ddl --for duckdb --tenant x a", exitUsage, "", "use the UUID"},
		{"health --ca-file f", exitUsage, "", "--ca-file needs --broker"},
		{"status --limit 201", exitUsage, "", "from 1 to 200"},
		{"lake verify --wait 0 a", exitUsage, "", "--wait must be positive"},
		{"lake verify --align week a", exitUsage, "", "--align must be none"},
		{"lake verify a --align hour", exitUsage, "", "--align must be none"},
		{"lake verify --align none /nonexistent", exitFailed, "", "no such file"},
		{"lake verify /nonexistent", exitFailed, "", "no such file"},
		{"lake ls ../../docs", exitOK, "the lake is empty: no window has been written under queen/ in ../../docs", ""},
		{"lake ddl --for duckdb ../../docs", exitFailed, "", "printed no SQL"},
		{"lake verify ../../docs", exitFailed, "the lake is empty", "nothing was verified"},
		{"lake replay ../../docs", exitFailed, "the lake is empty", "nothing was replayed"},
		{"lake ls ../../docs --prefix reference", exitFailed, "", "no lake under reference/ in ../../docs, only other"},
		{"lake verify s3://lake", exitConfig, "", "queen: QUEEN_S3_ENDPOINT is not set: it is"},
		{"lake verify --prefix us s3://lake/eu", exitUsage, "", "conflicting prefixes: eu in TARGET, us in --prefix"},
		{"lake ls --prefix a/../b /tmp", exitConfig, "", "QUEEN_S3_PREFIX=a/../b has the segment"},
	} {
		var stdout, stderr bytes.Buffer
		code := run(strings.Fields(c.args), nil, &stdout, &stderr)
		if code != c.code || !strings.Contains(stdout.String(), c.out) || !strings.Contains(stderr.String(), c.errs) {
			t.Errorf("queen %s: exit code %d\n%s%s", c.args, code, stdout.String(), stderr.String())
		}
	}
}

func TestTargetSelectsPrefix(t *testing.T) {
	env := []string{
		"QUEEN_S3_ENDPOINT=http://127.0.0.1:1", "QUEEN_S3_REGION=r", "QUEEN_S3_ACCESS_KEY=a", "QUEEN_S3_SECRET_KEY=s",
		"QUEEN_S3_BUCKET=other", "QUEEN_S3_PREFIX=root", "QUEEN_S3_QUEUES=orders",
		"PORT=x", "QUEEN_RAFT_PEERS=x", // settings of the broker are not read
	}
	for target, want := range map[string]string{
		"s3://lake": "root", "s3://lake/": "root", "s3://lake/a/b/": "a/b", "dir": "root",
	} {
		l, err := new(lakeFlags).open(&cobra.Command{}, env, []string{target})
		if err != nil || l.options.Prefix != want {
			t.Errorf("%s: %+v %v", target, l, err)
		}
	}

	l, err := new(lakeFlags).open(&cobra.Command{}, env, nil)
	if err != nil || l.location.Bucket != "other" || l.options.Prefix != "root" {
		t.Errorf("without a target: %+v %v", l, err)
	}
	if l, err := new(lakeFlags).open(&cobra.Command{}, env, []string{""}); err == nil {
		t.Errorf("an empty target opens %s", l.target)
	}
}

func TestInvalidSettingsFailStartup(t *testing.T) {
	c := selfCommand(t, "queen", "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_ENDPOINT=http://h",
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
		text, _ := selfCommand(t, "queen", "QUEEN_LOG_FORMAT=JSON", "QUEEN_S3_EMBEDDED=true", bad).CombinedOutput()
		for _, event := range strings.Split(strings.TrimSpace(string(text)), "\n") {
			var line struct{ Level, Component, Message string }
			if err := json.Unmarshal([]byte(event), &line); err != nil || line.Level != "error" ||
				!strings.HasPrefix(line.Message, "FATAL: ") {
				t.Errorf("%s: %v\n%s", bad, err, text)
			}
		}
	}
}

// process is a queen child process that is serving.
type process struct {
	*exec.Cmd
	url    string
	lines  []string
	stderr *bufio.Reader
}

// startQueen starts a queen process, and returns once the process has logged its address.
func startQueen(t *testing.T, env ...string) *process {
	t.Helper()
	// env overrides these defaults: os/exec uses the last occurrence of a variable.
	c := selfCommand(t, "queen", append([]string{
		"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + t.TempDir(),
	}, env...)...)

	pipe, err := c.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}

	r := &process{Cmd: c, stderr: bufio.NewReader(pipe)}
	for r.url == "" {
		line, err := r.stderr.ReadString('\n')
		if err != nil {
			t.Fatalf("exited before listening: %v %q", err, r.lines)
		}
		r.lines = append(r.lines, line)
		if _, after, ok := strings.Cut(line, "listening url="); ok {
			r.url, _, _ = strings.Cut(after, " ")
		}
		if _, after, ok := strings.Cut(line, `"url":"`); ok {
			r.url, _, _ = strings.Cut(after, `"`)
		}
	}
	return r
}

// wait reads the rest of the output and returns how the process ended.
func (r *process) wait(t *testing.T) (string, syscall.WaitStatus) {
	t.Helper()
	text, err := io.ReadAll(r.stderr)
	if err != nil {
		t.Fatal(err)
	}
	_ = r.Wait() // the caller checks the status
	return string(text), r.ProcessState.Sys().(syscall.WaitStatus)
}

func TestServeAndStop(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		start := time.Now()
		r := startQueen(t)
		t.Logf("listening after %s", time.Since(start))
		resp, err := http.Get(r.url + "/health")
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("health: %v %v", resp, err)
		}
		resp.Body.Close()
		if err := r.Process.Signal(s); err != nil {
			t.Fatal(err)
		}
		text, status := r.wait(t)
		if status.ExitStatus() != exitOK || !strings.Contains(text, " INFO queen: stopped\n") {
			t.Errorf("%s: exit code %d\n%s", s, status.ExitStatus(), text)
		}
	}
}

func TestPortInUseFailsStartup(t *testing.T) {
	r := startQueen(t)
	_, port, _ := strings.Cut(strings.TrimPrefix(r.url, "http://"), ":")
	second := selfCommand(t, "queen", "PORT="+port, "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+t.TempDir())
	text, _ := second.CombinedOutput()
	if second.ProcessState.ExitCode() != exitFailed ||
		!strings.Contains(string(text), "ERROR boot: FATAL: listen on 127.0.0.1:"+port+
			": address already in use: stop the other process, or set PORT to another port\n") {
		t.Errorf("exit code %d\n%s", second.ProcessState.ExitCode(), text)
	}
	_ = r.Process.Kill()
	r.wait(t)
}

// TestUnusableDataDirFailsStartup checks that an unusable data directory is reported in one line
// that names the directory once.
func TestUnusableDataDirFailsStartup(t *testing.T) {
	linkDir, dataDir := t.TempDir(), t.TempDir()
	r := selfCommand(t, "queen", "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dataDir)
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
		c := selfCommand(t, "queen", "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dir)
		text, _ := c.CombinedOutput()
		if c.ProcessState.ExitCode() != exitFailed || strings.Count(string(text), "\n") != 1 ||
			strings.Count(string(text), dir) != 1 ||
			!strings.Contains(string(text), " ERROR boot: FATAL: data directory "+dir+want) {
			t.Errorf("exit code %d\n%s", c.ProcessState.ExitCode(), text)
		}
	}

	checkFails(linkDir+"/data", " is in use by another process")
	_ = r.Process.Kill()
	_, _ = io.Copy(io.Discard, pipe)
	_ = r.Wait()

	if err := os.WriteFile(dataDir+"/FORMAT", []byte("queen data 12\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	checkFails(dataDir, ` has unsupported format "queen data 12"`)
}

// A client that does not read its response delays shutdown. A second signal exits immediately.
func TestSecondSignalForcesExit(t *testing.T) {
	r := startQueen(t)
	// The payload exceeds the socket buffers.
	push := `{"items":[{"queue":"q","partition":"p","payload":"` + strings.Repeat("x", 24<<20) + `"}]}`
	if result := request(t, r, "POST", "/api/v1/push", push); !strings.HasPrefix(result, "201 ") {
		t.Fatal(result)
	}

	// Post returns as soon as the response headers arrive.
	resp, err := http.Post(r.url+"/api/v1/fetch", "application/json",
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
		if line, err = r.stderr.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}

	if err := r.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	text, status := r.wait(t)
	if status.ExitStatus() != 128+int(syscall.SIGTERM) || !strings.Contains(text, " WARN queen: forcing exit") {
		t.Errorf("exit code %d\n%s", status.ExitStatus(), text)
	}
}

func TestAbort(t *testing.T) {
	c := selfCommand(t, "abort")
	// If the system writes a core file, the file is removed with this directory.
	c.Dir = t.TempDir()
	_ = c.Run() // the status is checked below
	if status := c.ProcessState.Sys().(syscall.WaitStatus); !status.Signaled() || status.Signal() != syscall.SIGABRT {
		t.Errorf("ended by %v", c.ProcessState)
	}
}
