// Package clitest runs commands and brokers as processes, for the tests of internal/cli/root.
//
// The package links the whole program, which takes seconds for each test binary. So no other
// package should use it.
package clitest

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/fakes3"
)

// ActAsQueen is an entry of the environment that makes the test binary act as the queen program
// instead of running tests. Tests of signals and exit codes need such a real process.
const ActAsQueen = "TEST_ACT_AS=queen"

// Main runs the tests of a package, or acts as the queen program in a process that Command has
// started. A package that uses this one must call Main from its TestMain.
func Main(m *testing.M) {
	if slices.Contains(os.Environ(), ActAsQueen) {
		os.Exit(root.Run(os.Args[1:], os.Environ(), os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// Command returns a process of the test binary that acts as the queen program.
func Command(t *testing.T, env ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), self)
	// By default, the race detector makes each process sleep for a second before it exits.
	c.Env = append(env, ActAsQueen, "HOME="+os.Getenv("HOME"), "GORACE=atexit_sleep_ms=0")
	return c
}

// Shell runs commands as processes, in one environment.
type Shell struct {
	T   *testing.T
	Env []string
}

// StartBroker starts a broker, and returns a shell whose commands use it.
func StartBroker(t *testing.T, env ...string) (Shell, *Process) {
	t.Helper()
	p := StartQueen(t, env...)
	t.Cleanup(func() {
		if p.ProcessState == nil { // the test has not stopped the broker
			_ = p.Process.Kill()
			p.Wait(t)
		}
	})
	return Shell{T: t, Env: []string{"QUEEN_BROKER=" + strings.TrimPrefix(p.URL, "http://")}}, p
}

// With returns a shell with more variables.
func (s Shell) With(env ...string) Shell { return Shell{T: s.T, Env: slices.Concat(s.Env, env)} }

// Run runs a command line with some input, checks its exit code, and returns its output.
func (s Shell) Run(code int, stdin, line string) (stdout, stderr string) {
	s.T.Helper()
	c := Command(s.T, slices.Clone(s.Env)...)
	c.Args = append(c.Args, strings.Fields(line)...)
	var out, errs strings.Builder
	c.Stdin = strings.NewReader(stdin)
	c.Stdout = &out
	c.Stderr = &errs
	if err := c.Run(); c.ProcessState.ExitCode() != code {
		s.T.Errorf("queen %s: %v, want exit code %d\n%.2000s%s", line, err, code, &out, &errs)
	}
	return out.String(), errs.String()
}

// Expect runs a command line, and checks its exit code and that its output contains each of texts.
// Any run of white space in the output counts as one space.
func (s Shell) Expect(code int, line string, texts ...string) {
	s.T.Helper()
	stdout, stderr := s.Run(code, "", line)
	got := strings.Join(strings.Fields(stdout+stderr), " ")
	for _, text := range texts {
		if !strings.Contains(got, text) {
			s.T.Errorf("queen %s: no %q in\n%s%s", line, text, stdout, stderr)
		}
	}
}

// WaitFor repeats a command line until its output contains text.
func (s Shell) WaitFor(line, text string) {
	s.T.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		var out strings.Builder
		root.Run(strings.Fields(line), s.Env, &out, &out)
		if strings.Contains(out.String(), text) {
			return
		}
		if time.Now().After(deadline) {
			s.T.Fatalf("queen %s: no %q in\n%s", line, text, &out)
		}
	}
}

// WaitForNoOutput repeats a command line, which must succeed, until it prints nothing to standard output.
func (s Shell) WaitForNoOutput(line string) {
	s.T.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		stdout, _ := s.Run(cli.ExitOK, "", line)
		if stdout == "" {
			return
		}
		if time.Now().After(deadline) {
			s.T.Fatalf("queen %s still prints\n%s", line, stdout)
		}
	}
}

// ExpectPayloads checks the payloads of a queue. To check one partition, pass "QUEUE -p PARTITION"
// as queue.
func (s Shell) ExpectPayloads(queue, want string) {
	s.T.Helper()
	got, _ := s.Run(cli.ExitOK, "", "tail --from start --raw "+queue)
	if got != want {
		s.T.Errorf("%s has %d bytes, want %d:\n%.2000s", queue, len(got), len(want), cmp.Diff(want, got))
	}
}

// LoseResponses returns a shell that loses some responses. Its requests to path are numbered from
// 1. If lose returns true for a number, the broker still handles that request, but the connection
// breaks before the response arrives.
func (s Shell) LoseResponses(broker *Process, path string, lose func(n int64) bool) Shell {
	var count atomic.Int64
	return s.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path != path || !lose(count.Add(1)) {
			forward(w, r)
			return
		}
		forward(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	})
}

// Intercept returns a shell whose requests go to handle, which may forward them to the broker.
func (s Shell) Intercept(broker *Process, handle func(http.ResponseWriter, *http.Request, http.HandlerFunc)) Shell {
	target, _ := url.Parse(broker.URL)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Expect") // a recorder would take the broker's "100 Continue" for the response
		handle(w, r, proxy.ServeHTTP)
	}))
	s.T.Cleanup(server.Close)
	return s.With("QUEEN_BROKER=" + server.URL)
}

// WriteFile writes text to a temporary file, and returns its path.
func WriteFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "input.json")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Numbers returns lines with the numbers from first up to, but not including, end.
func Numbers(first, end int) string {
	var b strings.Builder
	for n := first; n < end; n++ {
		fmt.Fprintln(&b, n)
	}
	return b.String()
}

// OddPayloads are lines that re-encoding would change, or that are nested too deeply for
// encoding/json to decode inside a response.
var OddPayloads = "9007199254740993\n{ \"a\" :\t1.50e0, \"a\":\"<\\u00e9\u2028\u009b>\"}\n\"cut \\ud83d\"\nnull\n" +
	strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000) + "\n"

// JWTSecret is a valid setting for signing tokens.
const JWTSecret = "JWT_SECRET=0123456789abcdef0123456789abcdef"

// Process is a queen child process that is serving.
type Process struct {
	*exec.Cmd
	URL    string
	Lines  []string
	Stderr *bufio.Reader
}

// StartQueen starts a queen process, and returns once the process has logged its address.
func StartQueen(t *testing.T, env ...string) *Process {
	t.Helper()
	// env overrides these defaults: os/exec uses the last occurrence of a variable.
	c := Command(t, append([]string{
		"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + t.TempDir(),
	}, env...)...)

	pipe, err := c.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}

	r := &Process{Cmd: c, Stderr: bufio.NewReader(pipe)}
	for r.URL == "" {
		line, err := r.Stderr.ReadString('\n')
		if err != nil {
			t.Fatalf("exited before listening: %v %q", err, r.Lines)
		}
		r.Lines = append(r.Lines, line)
		if _, after, ok := strings.Cut(line, "listening url="); ok {
			r.URL, _, _ = strings.Cut(after, " ")
		}
		if _, after, ok := strings.Cut(line, `"url":"`); ok {
			r.URL, _, _ = strings.Cut(after, `"`)
		}
	}
	return r
}

// Wait reads the rest of the output and returns how the process ended.
func (r *Process) Wait(t *testing.T) (string, syscall.WaitStatus) {
	t.Helper()
	text, err := io.ReadAll(r.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	_ = r.Cmd.Wait() // the caller checks the status
	return string(text), r.ProcessState.Sys().(syscall.WaitStatus)
}

// DataDir returns the last QUEEN_RAFT_DIR of a process, which is the one in effect.
func DataDir(r *Process) (dir string) {
	for _, entry := range r.Env {
		if value, ok := strings.CutPrefix(entry, "QUEEN_RAFT_DIR="); ok {
			dir = value
		}
	}
	return dir
}

// FilesContain reports whether a text is in any file below a directory.
func FilesContain(t *testing.T, dir, text string) (found bool) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		found = found || strings.Contains(string(data), text)
		if errors.Is(err, fs.ErrNotExist) { // the running broker may have removed the file
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// Between returns the part of text between the strings before and after.
func Between(text, before, after string) string {
	_, rest, _ := strings.Cut(text, before)
	found, _, _ := strings.Cut(rest, after)
	return found
}

// Request sends a request to r, and returns the response as "STATUS BODY".
func Request(t *testing.T, r *Process, method, path, body string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, r.URL+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%d %s", resp.StatusCode, text)
}

// StartBucket starts an S3 server, and returns the settings of a sink that mirrors all queues to
// that server with almost no delay.
func StartBucket(t *testing.T) (*fakes3.Server, []string) {
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "hunter2"})
	t.Cleanup(store.Close)
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	return store, []string{
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT=" + endpoint, "QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_BUCKET=lake", "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_ACCESS_KEY=key", "QUEEN_S3_SECRET_KEY=hunter2",
		"QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100", "QUEEN_S3_SAFE_GUARD_MS=0",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=10",
	}
}

// Lake is a broker whose sink writes a lake.
type Lake struct {
	Shell
	Broker *Process
	Store  *fakes3.Server
	Bucket []string // the QUEEN_S3_* settings of the bucket
}

// StartLake starts a bucket, and a broker that mirrors all queues to it.
func StartLake(t *testing.T, env ...string) Lake {
	store, bucket := StartBucket(t)
	sh, broker := StartBroker(t, slices.Concat(bucket, env)...)
	return Lake{Shell: sh.With(bucket...), Broker: broker, Store: store, Bucket: bucket}
}

// StartSlowLake returns a lake whose windows close only on request. A window may cross the end of an
// hour, so `lake verify` needs --align none.
func StartSlowLake(t *testing.T, env ...string) Lake {
	return StartLake(t, append(env, "QUEEN_S3_MAX_WINDOW_MS=3600000", "QUEEN_S3_ALIGN=none")...)
}

// Wait waits until the lake has this many records.
func (l Lake) Wait(records int64) {
	l.T.Helper()
	var stats struct{ Summary struct{ Records int64 } }
	for deadline := time.Now().Add(time.Minute); stats.Summary.Records != records; time.Sleep(20 * time.Millisecond) {
		// Ignore the exit code, because a listing during an upload may find problems.
		var out strings.Builder
		root.Run([]string{"lake", "stats", "s3://lake", "--json"}, l.Bucket, &out, io.Discard)
		_ = json.Unmarshal([]byte(out.String()), &stats)
		if time.Now().After(deadline) {
			l.T.Fatalf("want %d records: %s", records, &out)
		}
	}
}

// WaitForUpload waits until the upload of a window has reached the store, which may not have answered it.
func (l Lake) WaitForUpload() {
	l.T.Helper()
	isWindow := func(r fakes3.Request) bool { return r.Op == "put" && strings.Contains(r.Key, "/dt=") }
	deadline := time.Now().Add(time.Minute)
	for !slices.ContainsFunc(l.Store.Requests(), isWindow) {
		if time.Now().After(deadline) {
			l.T.Fatal("the sink has not uploaded a window")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// LastTime returns the timestamp of the last record of a queue.
func (l Lake) LastTime(queue string) string {
	stdout, _ := l.Run(cli.ExitOK, "", "tail -n 1 "+queue)
	return strings.Fields(stdout)[0]
}

// Copy copies the bucket to a new directory, and returns the directory. Each object is replaced by
// what the function change returns for it, or is left out if change returns nil.
func (l Lake) Copy(change func(key string, data []byte) []byte) string {
	dir := l.T.TempDir()
	for _, key := range l.Store.Keys() {
		data, _ := l.Store.Object(key)
		data = change(key, slices.Clone(data))
		if data != nil {
			path := filepath.Join(dir, key)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)); err != nil {
				l.T.Fatal(err)
			}
		}
	}
	return dir
}
