package root_test

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"queen/broker/protocol"
	"queen/internal/cli"
	"queen/internal/sinkstate"
	"queen/internal/testutil/clitest"
)

const namedRecord = `{"partition":"p","offset":0,"ts":"2026-01-12 10:00:00+00"}` + "\n"

func TestEraseChecksAsksAndGivesAReceipt(t *testing.T) {
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, "1\n\"secret\"\n3\n", "push orders")
	l.Expect(cli.ExitOK, "sink flush orders")
	l.Run(cli.ExitOK, "4\n", "push orders")
	l.Expect(cli.ExitOK, "sink flush orders")
	all, _ := l.Run(cli.ExitOK, "", "tail orders --from start --json")
	lines := slices.Collect(strings.Lines(all))
	file := clitest.WriteFile(t, lines[1]+lines[1])

	unknown := clitest.WriteFile(t, lines[1]+strings.Replace(lines[1], `"offset":1`, `"offset":7`, 1))
	l.Expect(cli.ExitData, "queue erase orders --trim-log --yes "+unknown, "line 2: ", "queen sink flush orders")
	l.Expect(cli.ExitFailed, "queue erase ordres --yes "+file, `cannot erase records of queue "ordres"`)
	l.Expect(cli.ExitFailed, "queue erase orders --yes "+file, "--trim-log")
	l.Expect(cli.ExitUsage, "queue erase orders --trim-log "+file, "to erase: 1, by rewriting 1 file",
		"3 records will leave", "lifecycle rule", "add --yes to erase 1 record")
	l.Expect(cli.ExitUsage, "queue erase orders --trim-log -", "no terminal", "add --yes")
	l.ExpectPayloads("orders", "1\n\"secret\"\n3\n4\n")

	sh := l.Intercept(l.Broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		body, _ := io.ReadAll(r.Body) // the broker rejects an incomplete body
		if strings.Contains(string(body), "secret") {
			t.Errorf("the request has the payload: %s", body)
		}
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		forward(w, r)
	})
	stdout, _ := sh.Run(cli.ExitOK, lines[1], "queue erase orders - --trim-log --yes --json")
	var receipt struct {
		Erasure                     sinkstate.ErasureProgress
		Gone, GoesLater, NotReached []string
	}
	err := json.Unmarshal([]byte(stdout), &receipt)
	if err != nil || receipt.Erasure.Found.Records != 1 || len(receipt.GoesLater) != 1 || receipt.NotReached == nil {
		t.Errorf("%v: %s", err, stdout)
	}

	l.ExpectPayloads("orders", "4\n")
	if got, _ := l.Run(cli.ExitOK, "", "lake cat"); got != lines[0]+lines[2]+lines[3] {
		t.Errorf("the lake has\n%s", got)
	}
	l.Expect(cli.ExitOK, "queue erase orders "+file, "1 already erased", "Not reached: - backups")
	l.Expect(cli.ExitOK, "lake verify")
}

// withErasures returns a shell whose requests about erasures get these responses in turn, and then the last one
// again. nil breaks the connection.
func withErasures(t *testing.T, responses ...*sinkstate.ErasureProgress) clitest.Shell {
	sh, broker := clitest.StartBroker(t)
	var mu sync.Mutex
	return sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path != protocol.ErasePath {
			forward(w, r)
			return
		}

		mu.Lock()
		defer mu.Unlock()
		erasure := responses[0]
		responses = responses[min(1, len(responses)-1):]
		if erasure == nil {
			panic(http.ErrAbortHandler)
		}
		_ = json.NewEncoder(w).Encode(protocol.EraseResponse{Erasure: erasure}) // the command reports a failure
	})
}

func TestEraseFollowsTheBroker(t *testing.T) {
	t.Parallel()
	type progress = sinkstate.ErasureProgress
	var (
		checking = &progress{ID: 1, State: sinkstate.ErasureChecking}
		checked  = &progress{ID: 1, State: sinkstate.ErasureChecked, Named: 1,
			Found: sinkstate.ErasureFindings{Records: 1, Files: 2, Table: true},
			Log:   sinkstate.LogImpact{Named: 1, Leaving: 9, NotInLake: 4}}
		running = &progress{ID: 1, State: sinkstate.ErasureRunning, Step: sinkstate.EraseFromObjects, Waiting: "120 s"}
		failed  = &progress{ID: 1, State: sinkstate.ErasureRunning,
			Failure: &sinkstate.SkippedFile{Key: "a/b.parquet", Reason: "it is damaged"}}
		done    = &progress{ID: 1, State: sinkstate.ErasureDone, Lake: "s3://lake/q", Found: checked.Found}
		refused = &progress{ID: 1, State: sinkstate.ErasureRefused, Refusal: "group g is behind"}
		earlier = &progress{ID: 0, State: sinkstate.ErasureDone}
		other   = &progress{ID: 2, State: sinkstate.ErasureDone}
	)

	for name, c := range map[string]struct {
		responses []*progress
		code      int
		texts     []string
	}{
		"outage": {responses: []*progress{checking, checked, running, nil, nil, nil, done}, texts: []string{
			"The lake lacks 4", "streaming-skip-overwrite-snapshots=true", "waiting: 120 s", "step 4 of 4", "retrying",
			"queen lake gc s3://lake/q --delete", "bounds of typed columns"}},
		"already running": {responses: []*progress{running, done}, texts: []string{"following the erasure"}},
		"failure": {responses: []*progress{checked, running, failed}, code: cli.ExitFailed,
			texts: []string{"cannot change a/b.parquet: it is damaged", "run `queen queue erase orders "}},
		"a node lags": {responses: []*progress{checking, earlier, checked, running, checked, checking, failed},
			code: cli.ExitFailed, texts: []string{"has not caught up", "cannot change a/b.parquet"}},
		"refused late": {responses: []*progress{checked, running, refused}, code: cli.ExitFailed,
			texts: []string{"group g is behind"}},
		"replaced early": {responses: []*progress{checking, other}, code: cli.ExitFailed,
			texts: []string{"another request has replaced this erasure, so nothing was changed"}},
		"replaced late": {responses: []*progress{checked, running, other}, code: cli.ExitFailed,
			texts: []string{"its outcome is unknown"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			line := "queue erase orders --yes " + clitest.WriteFile(t, namedRecord)
			withErasures(t, c.responses...).Expect(c.code, line, c.texts...)
		})
	}
}

func TestCtrlCSaysHowToFollowAnErasure(t *testing.T) {
	t.Parallel()
	sh := withErasures(t, &sinkstate.ErasureProgress{ID: 1, State: sinkstate.ErasureRunning, Waiting: "120 s"})
	broker := strings.TrimPrefix(sh.Env[len(sh.Env)-1], "QUEEN_BROKER=")
	line := "queue erase orders " + clitest.WriteFile(t, namedRecord) + " --trim-log --broker " + broker

	c := clitest.Command(t)
	c.Args = append(c.Args, strings.Fields(line)...)
	stderr, err := c.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}

	var last string
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		last = lines.Text()
		if strings.HasPrefix(last, "waiting:") {
			_ = c.Process.Signal(os.Interrupt) // the exit code shows a failure
		}
	}
	err = c.Wait()
	want := "the erasure goes on. To follow it, run `queen " + line + "`"
	if c.ProcessState.ExitCode() != cli.ExitFailed || !strings.Contains(last, want) {
		t.Errorf("%v: got %q, want %q", err, last, want)
	}
}

func TestEraseExplainsARequestThatIsTooLarge(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t, "QUEEN_MAX_BODY_BYTES=40")
	sh.Expect(cli.ExitFailed, "queue erase orders "+clitest.WriteFile(t, namedRecord),
		"QUEEN_MAX_BODY_BYTES", "Split the input")
}
