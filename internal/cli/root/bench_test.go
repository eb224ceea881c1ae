package root_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/bench"
	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

const (
	benchSecret  = "not-to-be-printed"
	benchLakeKey = "queen/an-object-of-the-lake"
)

// benchUser is the environment of a user who has a broker and a lake.
type benchUser struct {
	bucket  *fakes3.Server
	dir     string // the parent of the user's data directory, and of temporary directories
	environ []string
}

func newBenchUser(t *testing.T) benchUser {
	t.Helper()
	u := benchUser{bucket: fakes3.New(fakes3.Options{Bucket: "lake", Secret: benchSecret}), dir: t.TempDir()}
	t.Cleanup(u.bucket.Close)
	endpoint, err := u.bucket.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	u.bucket.Put(benchLakeKey, []byte("data"))
	u.environ = []string{
		clitest.ActAsQueen,
		"PORT=" + endpoint[strings.LastIndexByte(endpoint, ':')+1:], // a port that is in use
		"QUEEN_RAFT_DIR=" + filepath.Join(u.dir, "data"),
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT=" + endpoint, "QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_BUCKET=lake", "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_ACCESS_KEY=user",
		"QUEEN_S3_SECRET_KEY=" + benchSecret,
	}
	return u
}

// args returns a command line for the shortest possible benchmark. more overrides its flags.
func (u benchUser) args(more ...string) []string {
	args := append([]string{"bench", "--real-bucket"}, more...)
	for flag, value := range map[string]string{"--time": "1h", "--max-mb": "1", "--dir": u.dir} {
		if !strings.Contains(strings.Join(more, " "), flag) {
			args = append(args, flag, value)
		}
	}
	return args
}

// checkUntouched fails the test if the benchmark left files on disk, accessed the bucket outside
// the prefix "queen-bench-", or printed the S3 secret key.
func (u benchUser) checkUntouched(t *testing.T, output string) {
	t.Helper()
	left, err := os.ReadDir(u.dir)
	if err != nil || len(left) > 0 {
		t.Errorf("left on disk: %v (%v)", left, err)
	}
	for _, r := range u.bucket.Requests() {
		if !strings.HasPrefix(r.Key+r.Query.Get("prefix"), "queen-bench-") {
			t.Errorf("%s %s?%s is outside the benchmark's prefix", r.Op, r.Path, r.Query.Encode())
		}
	}
	if strings.Contains(output, benchSecret) {
		t.Errorf("the output has the secret:\n%s", output)
	}
}

// benchObjects matches the data objects of a benchmark, but not the object of its first check.
const benchObjects = "w-*"

// hasSent reports whether the benchmark has sent a request, other than the PUT of its first check.
func (u benchUser) hasSent(op string) bool {
	return slices.ContainsFunc(u.bucket.Requests(), func(r fakes3.Request) bool {
		return r.Op == op && (op != "put" || !strings.HasSuffix(r.Key, "/_queen/probe"))
	})
}

// confirmDeletes makes the bucket confirm each delete. The bucket still keeps the object.
var confirmDeletes = fakes3.Rule{Op: "delete", Status: http.StatusNoContent}

// checkObjectsDeleted fails the test unless the benchmark asked to delete exactly its own objects.
func (u benchUser) checkObjectsDeleted(t *testing.T) {
	t.Helper()
	for _, r := range u.bucket.Requests() {
		if r.Op == "delete" {
			u.bucket.Delete(r.Key)
		}
	}
	if !slices.Equal(u.bucket.Keys(), []string{benchLakeKey}) {
		t.Errorf("the bucket has %v, want only the lake", u.bucket.Keys())
	}
}

func TestBenchMeasuresAndLeavesNothing(t *testing.T) {
	rounds.Slow(t)
	u := newBenchUser(t)
	u.bucket.Script(confirmDeletes)
	var stdout, stderr bytes.Buffer
	chart := filepath.Join(t.TempDir(), "chart.svg")
	args := u.args("--json", "--payloads", "../../../examples/orders.jsonl", "--rate=1000",
		"--partitions=500", "--batch=1", "--chart", chart)

	// With one core, the benchmark tries only the default concurrency, whatever the machine.
	c := clitest.Command(t, append(u.environ, "GOMAXPROCS=1")...)
	c.Args = append(c.Args, args...)
	c.Stdout = &stdout
	c.Stderr = &stderr
	if err := c.Run(); err != nil {
		t.Fatalf("%v:\n%s", err, &stderr)
	}

	var advice bench.Advice
	if err := json.Unmarshal(stdout.Bytes(), &advice); err != nil {
		t.Fatal(err)
	}
	result := advice.Busy
	if len(result.Steps) != 1 || result.Steps[0].MBPerSecond.Median <= 0 || result.AckedRate <= 0 {
		t.Errorf("want a throughput for one concurrency, and a push rate:\n%s", &stdout)
	}
	if result.NoSinkP99Ms.Median <= 0 || result.Recommended != 4 {
		t.Errorf("want a push p99 without a sink, and the default for so small a backlog:\n%s", &stdout)
	}
	if svg, err := os.ReadFile(chart); err != nil || !bytes.Contains(svg, []byte("(recommended) concurrency 4")) {
		t.Errorf("the chart is %s (%v)", svg, err)
	}

	if !u.hasSent("put") || !strings.Contains(stderr.String(), "writing to s3://lake/queen-bench-") {
		t.Errorf("want objects in the bucket, and their location in:\n%s", &stderr)
	}
	u.checkObjectsDeleted(t)
	u.checkUntouched(t, stdout.String()+stderr.String())
}

func TestPlainBenchUsesTheSettingsButSendsNoRequest(t *testing.T) {
	rounds.Slow(t)
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()

	// The README's variables, and every other one that leads to a server.
	environ := strings.Fields(strings.ReplaceAll(`GOMAXPROCS=1
		QUEEN_S3_EMBEDDED=true QUEEN_S3_QUEUES=* QUEEN_S3_FORMAT=parquet QUEEN_S3_AUTO_COLUMNS=true
		QUEEN_S3_ENDPOINT=@ QUEEN_S3_REGION=eu-central-1 QUEEN_S3_PATH_STYLE=true
		QUEEN_S3_BUCKET=my-lake QUEEN_S3_ACCESS_KEY=your-key-id QUEEN_S3_SECRET_KEY=your-secret
		QUEEN_S3_MAX_WINDOW_MS=10000 QUEEN_S3_ICEBERG=true
		QUEEN_S3_GLUE_DATABASE=lake QUEEN_S3_GLUE_ENDPOINT=@ QUEEN_S3_ROLE_ARN=arn:aws:iam::123456789012:role/lake
		AWS_ENDPOINT_URL_STS=@ AWS_EC2_METADATA_SERVICE_ENDPOINT=@ AWS_CONTAINER_CREDENTIALS_FULL_URI=@
		QUEEN_KAFKA_SCHEMA_REGISTRY_URL=@ JWT_ENABLED=true JWT_JWKS_URL=@ HTTP_PROXY=@ HTTPS_PROXY=@`, "@", server.URL))
	c := clitest.Command(t, environ...)
	c.Args = append(c.Args, "bench", "--time=1h", "--max-mb=1", "--dir", t.TempDir())

	out, err := c.CombinedOutput()
	const format = "parquet with compression zstd, automatic columns on, Iceberg on"
	if err != nil || requests.Load() > 0 || !strings.Contains(string(out), format) {
		t.Errorf("%d requests, error %v:\n%s", requests.Load(), err, out)
	}
}

func TestBenchRejectsFlagsWithoutABucket(t *testing.T) {
	for _, flag := range []string{"--real-bucket", "--prefix=scratch"} {
		var output bytes.Buffer
		if root.Run([]string{"bench", flag}, nil, &output, &output) != cli.ExitUsage {
			t.Errorf("%s: %s", flag, &output)
		}
	}
}

func TestBenchWritesTypedColumnsOnlyWithParquet(t *testing.T) {
	rounds.Slow(t)
	u := newBenchUser(t)
	u.bucket.Script(confirmDeletes)
	file := filepath.Join(t.TempDir(), "columns.json")
	columns := `[{"name":"typed_total","type":"double","path":["amount"]}]`
	if err := os.WriteFile(file, []byte(columns), 0o600); err != nil {
		t.Fatal(err)
	}
	args := u.args("--rate=0", "--columns", file)
	var output bytes.Buffer
	code := root.Run(args, u.environ, &output, &output)
	if code != cli.ExitUsage || !strings.Contains(output.String(), "QUEEN_S3_FORMAT=parquet") {
		t.Errorf("with JSONL: exit code %d and %q", code, &output)
	}

	c := clitest.Command(t, append(u.environ, "GOMAXPROCS=1", "QUEEN_S3_FORMAT=parquet")...)
	c.Args = append(c.Args, args...)
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	hasColumn := func(key string) bool {
		object, _ := u.bucket.Object(key)
		return strings.HasSuffix(key, ".parquet") && bytes.Contains(object, []byte("typed_total"))
	}
	if !slices.ContainsFunc(u.bucket.Keys(), hasColumn) {
		t.Errorf("no Parquet object has the column: %v", u.bucket.Keys())
	}
}

// command returns a benchmark that runs until it is interrupted, and writes to output.
func (u benchUser) command(t *testing.T, output io.Writer) *exec.Cmd {
	t.Helper()
	rounds.SkipUnlessLong(t, "starts four brokers")
	c := clitest.Command(t, u.environ...)
	c.Args = append(c.Args, u.args("--max-mb=50")...)
	c.Stdout = output
	c.Stderr = output
	return c
}

// startUntil starts c, and waits for the first S3 request of the kind op. The channel receives the
// result of c.Wait.
func (u benchUser) startUntil(t *testing.T, c *exec.Cmd, op string) <-chan error {
	t.Helper()
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- c.Wait() }()
	u.waitForRequest(t, exited, op)
	return exited
}

func (u benchUser) waitForRequest(t *testing.T, exited <-chan error, op string) {
	t.Helper()
	for !u.hasSent(op) {
		select {
		case err := <-exited:
			t.Fatalf("exited before the first %s: %v", op, err)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func signalBench(t *testing.T, c *exec.Cmd, s syscall.Signal) {
	t.Helper()
	if err := c.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
}

func TestInterruptedBenchRemovesItsDataAndNamesWhatItCannotDelete(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGHUP} {
		t.Run(s.String(), func(t *testing.T) {
			if s == syscall.SIGHUP && signal.Ignored(s) {
				t.Skip("under nohup, the benchmark ignores SIGHUP")
			}

			u := newBenchUser(t)
			upload := make(chan struct{})
			u.bucket.Script(
				fakes3.Rule{Op: "put", Key: benchObjects, Hold: upload},
				fakes3.Rule{Op: "delete", Status: http.StatusForbidden, Code: "AccessDenied"})

			var output bytes.Buffer
			c := u.command(t, &output)
			exited := u.startUntil(t, c, "put")

			signalBench(t, c, s)
			close(upload)
			if err := <-exited; err == nil {
				t.Error("exit code 0 after an interrupt")
			}

			for _, want := range []string{"queen: interrupted", "objects are left under s3://lake/queen-bench-"} {
				if !strings.Contains(output.String(), want) {
					t.Errorf("missing %q in:\n%s", want, &output)
				}
			}
			u.checkUntouched(t, output.String())
		})
	}
}

func TestBenchCleansUpWhenItsOutputIsClosed(t *testing.T) {
	u := newBenchUser(t)
	upload := make(chan struct{})
	u.bucket.Script(fakes3.Rule{Op: "put", Key: benchObjects, Hold: upload}, confirmDeletes)
	reader, writer := newPipe(t)
	exited := u.startUntil(t, u.command(t, writer), "put")
	reader.Close()
	close(upload)
	if err := <-exited; err == nil {
		t.Error("the benchmark ran to its end")
	}
	u.checkObjectsDeleted(t)
	u.checkUntouched(t, "")
}

func TestBenchNamesItsLeftoversAtTheSecondInterrupt(t *testing.T) {
	u := newBenchUser(t)
	upload := make(chan struct{})
	deletes := make(chan struct{})
	defer close(deletes)
	u.bucket.Script(fakes3.Rule{Op: "put", Key: benchObjects, Hold: upload}, fakes3.Rule{Op: "delete", Hold: deletes})

	var output bytes.Buffer
	c := u.command(t, &output)
	exited := u.startUntil(t, c, "put")

	signalBench(t, c, syscall.SIGINT)
	close(upload)
	u.waitForRequest(t, exited, "delete")
	signalBench(t, c, syscall.SIGINT)

	if err := <-exited; err == nil {
		t.Error("exit code 0 after two interrupts")
	}
	_, leftovers, _ := strings.Cut(output.String(), "the cleanup did not finish")
	if !strings.Contains(leftovers, u.dir) || !strings.Contains(leftovers, "s3://lake/queen-bench-") {
		t.Errorf("the directory and the prefix are not named:\n%s", &output)
	}
}

func TestKilledBenchLeavesNoBrokerRunning(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux can kill a child when its parent ends")
	}

	u := newBenchUser(t)
	upload := make(chan struct{})
	defer close(upload)
	u.bucket.Script(fakes3.Rule{Op: "put", Key: benchObjects, Hold: upload})

	// The benchmark and its broker inherit the pipe, so the reader gets EOF once both have ended.
	reader, writer := newPipe(t)
	c := u.command(t, io.Discard)
	c.ExtraFiles = []*os.File{writer}
	exited := u.startUntil(t, c, "put")
	writer.Close()

	signalBench(t, c, syscall.SIGKILL)
	if err := <-exited; err == nil {
		t.Fatal("the benchmark ended before it was killed")
	}

	if err := reader.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(reader); err != nil {
		t.Errorf("the broker is still running: %v", err)
	}
}

func newPipe(t *testing.T) (reader, writer *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		reader.Close()
		writer.Close()
	})
	return reader, writer
}

func TestBenchRejectsASettingAsABrokerDoes(t *testing.T) {
	u := newBenchUser(t)
	for _, wrong := range []string{"QUEEN_S3_FORMAT=csv", "QUEEN_S3_BUCKET=", "QUEEN_S3_PREFIX=a/../b"} {
		environ := append([]string{wrong}, u.environ...)
		var stdout, stderr, check bytes.Buffer
		code := root.Run(u.args(), environ, &stdout, &stderr)
		// "queen check" prints the error with which a broker would fail to start.
		root.Run([]string{"check"}, environ, &check, &check)
		message := strings.TrimPrefix(stderr.String(), "queen: QUEEN_S3_EMBEDDED=true: ")
		if code != cli.ExitConfig || message == "" || !strings.Contains(check.String(), "  "+message) {
			t.Errorf("%s: exit code %d and %q, want %d and %q", wrong, code, message, cli.ExitConfig, &check)
		}
	}
}

func TestBenchEndsAtItsTimeWithAVerdict(t *testing.T) {
	rounds.Slow(t)
	u := newBenchUser(t)
	u.bucket.Script(confirmDeletes)
	var output bytes.Buffer
	code := root.Run(u.args("--time=1ms"), u.environ, &output, &output)
	if code != cli.ExitOK || !strings.Contains(output.String(), "The limit is unknown: ") {
		t.Errorf("exit code %d:\n%s", code, &output)
	}
	u.checkUntouched(t, output.String())
}
