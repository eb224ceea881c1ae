package root_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestConsume(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	expectRecords := func(sh clitest.Shell, line, want string) {
		t.Helper()
		if got, _ := sh.Run(cli.ExitOK, "", "consume --raw "+line); got != want {
			t.Errorf("consume %s: got %.200q, want %.200q", line, got, want)
		}
	}

	sh.Expect(cli.ExitFailed, "consume orders", `queue "orders"`)
	sh.Expect(cli.ExitOK, "queue list", "no queues")

	const odd = `{"b": 1.50, "a":"\ud800<"}` + "\n"
	var many strings.Builder // more than one batch
	for i := range 700 {
		fmt.Fprintln(&many, i)
	}
	all := odd + many.String()
	sh.Run(cli.ExitOK, all, "push orders")

	expectRecords(sh, "orders -n 1", odd)
	expectRecords(sh, "orders", many.String())
	sh.Expect(cli.ExitOK, "consume orders", `no new records for group "queen-cli"`)
	sh.Expect(cli.ExitOK, "consume orders -p Default", "no new records")
	sh.Expect(cli.ExitFailed, "consume orders -p mistyped", "has no partition")

	want, _ := sh.Run(cli.ExitOK, "", "tail orders --from start --json")
	if got, _ := sh.Run(cli.ExitOK, "", "consume orders -g json --json"); got != want {
		t.Errorf("the output differs from that of tail: %.200q", got)
	}

	// An ack whose response is lost is repeated, and no record is printed twice.
	expectRecords(sh.LoseResponses(broker, "/api/v1/ack/batch", func(n int64) bool { return n == 1 }),
		"orders -g retried", all)

	// After a closed pipe, the records are available again at once.
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer w.Close()

	c := clitest.Command(t, slices.Clone(sh.Env)...)
	c.Args = append(c.Args, "consume", "orders", "-g", "piped")
	c.Stdout = w
	if err := c.Run(); c.ProcessState.ExitCode() != cli.ExitFailed {
		t.Errorf("with a closed pipe: %v", err)
	}
	expectRecords(sh, "orders -g piped", all)

	// An interrupt during a pop neither loses nor repeats that batch.
	started := make(chan *os.Process, 1)
	interrupting := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if strings.HasPrefix(r.URL.Path, "/api/v1/pop/") {
			if p, first := <-started; first {
				_ = p.Signal(os.Interrupt)
			}
		}
		forward(w, r)
	})

	var out strings.Builder
	c = clitest.Command(t, interrupting.Env...)
	c.Args = append(c.Args, "consume", "orders", "-g", "interrupted", "--raw", "--follow")
	c.Stdout = &out
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}

	started <- c.Process
	close(started)
	if err := c.Wait(); err != nil || out.Len() == 0 {
		t.Errorf("after an interrupt: %v, with %d bytes of output", err, out.Len())
	}
	expectRecords(sh, "orders -g interrupted", strings.TrimPrefix(all, out.String()))

	// Records that another consumer holds are not passed off as an empty queue.
	resp, err := http.Get(broker.URL + "/api/v1/pop/queue/orders?consumerGroup=busy&subscriptionMode=all")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := new(bytes.Buffer).ReadFrom(resp.Body); err != nil {
		t.Fatal(err)
	}
	sh.Expect(cli.ExitOK, "consume orders -g busy", "skipped 1 partition")
}

func TestConsumeEndsWhenItsQueueIsDeleted(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, broker := clitest.StartBroker(t)

	// The first request of the command looks for the queue. A pop, an ack and an empty pop follow.
	for _, c := range []struct {
		deleteBefore int64
		message      string
		queues       string
	}{
		{deleteBefore: 3, message: "was deleted while it was being consumed", queues: "no queues"},
		{deleteBefore: 5, message: "was deleted while it was being consumed", queues: "no queues"},
		{deleteBefore: 4, message: "and exists again", queues: "orders"},
	} {
		sh.Run(cli.ExitOK, "1", "push orders")
		var requests atomic.Int64
		deleting := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
			switch n := requests.Add(1); {
			case n == c.deleteBefore:
				root.Run([]string{"queue", "delete", "orders", "--yes"}, sh.Env, io.Discard, io.Discard)
			case n > 5:
				http.Error(w, "the command goes on", http.StatusBadRequest)
				return
			}
			forward(w, r)
		})

		deleting.Expect(cli.ExitFailed, "consume orders --follow", c.message)
		sh.Expect(cli.ExitOK, "queue list", c.queues)
	}
}

func TestTailFollowsASlowPipe(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, "1\n2\n", "push q -p a")
	sh.Run(cli.ExitOK, "3\n", "push q -p b")
	sh.Run(cli.ExitOK, "4\n", "push q -p a")

	if got, _ := sh.Run(cli.ExitOK, "", "tail q -n 3 --raw"); got != "2\n3\n4\n" {
		t.Errorf("the last three are %q", got)
	}
	if stdout, stderr := sh.Run(cli.ExitOK, "", "tail q -n 0"); stdout+stderr != "" {
		t.Errorf("the last 0 are %q", stdout+stderr)
	}
	sh.Expect(cli.ExitOK, "tail q --from 7d --raw -p a", "1 2 4")
	sh.Expect(cli.ExitFailed, "tail q -p typo", `has no partition "typo"`)

	tail, push := clitest.Command(t, sh.With().Env...), clitest.Command(t, sh.With().Env...)
	tail.Args = append(tail.Args, "tail", "q", "-n", "1", "-f", "--raw")
	push.Args = append(push.Args, "push", "q", "-p", "new")
	out, _ := tail.StdoutPipe()
	in, _ := push.StdinPipe()
	if err := errors.Join(tail.Start(), push.Start()); err != nil {
		t.Fatal(err)
	}

	lines := bufio.NewReader(out)
	for n := 4; n < 7; n++ {
		if got, err := lines.ReadString('\n'); got != fmt.Sprintln(n) {
			t.Fatalf("got %q, want %d: %v", got, n, err)
		}
		if n < 6 {
			fmt.Fprintln(in, n+1)
		}
	}

	_ = tail.Process.Signal(syscall.SIGINT)
	_ = push.Process.Signal(syscall.SIGINT) // push is waiting for input
	if err := tail.Wait(); err != nil || push.Wait() == nil || push.ProcessState.ExitCode() != cli.ExitFailed {
		t.Errorf("tail: %v, push: %v", err, push.ProcessState)
	}
	sh.Expect(cli.ExitOK, "group list", "no consumer groups")
}

func TestTailAndConsumeShowTheKeyAndValueOfKafkaRecords(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	var stored string
	var shown []string
	for _, c := range [][2]string{
		{`,"key":"a b","headers":[{"name":"h"}],"value":{"total":42.00}`, `key="a b"  {"total":42.00}`},
		{`,"valueBase64":"AAAAAAFU","typed":true,"value":{"n":42}`, `{"n":42}`},
		{`,"text":"two\nlines"`, `"two\nlines"`},
		{`,"keyBase64":"/wA=","valueBase64":"AAE="`, `key=0xff00  0x0001`},
		{`,"key":""`, `key=""  (tombstone)`},
		{`,"more":2`, `{"kafka":1,"timestamp":5,"more":2}`},
	} {
		stored += `{"kafka":1,"timestamp":5` + c[0] + "}\n"
		shown = append(shown, c[1])
	}
	sh.Run(cli.ExitOK, stored, "push q -p 0")

	for _, command := range []string{"tail q", "consume q"} {
		stdout, _ := sh.Run(cli.ExitOK, "", command)
		for offset, want := range shown {
			if !strings.Contains(stdout, fmt.Sprintf("Z  0  %d  %s\n", offset, want)) {
				t.Errorf("%s does not show %s:\n%s", command, want, stdout)
			}
		}
	}
	for _, command := range []string{"tail q --raw", "consume q --raw --group raw"} {
		if stdout, _ := sh.Run(cli.ExitOK, "", command); stdout != stored {
			t.Errorf("%s prints\n%s", command, stdout)
		}
	}
}

func TestTailAndCatFilterByPartitionAndTime(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	for n, partition := range []string{"a", "b", "a", "c", "a"} {
		clitest.Request(t, l.Broker, "POST", "/api/v1/push",
			fmt.Sprintf(`{"items":[{"queue":"q","partition":%q,"payload":%d}]}`, partition, n))
	}

	stdout, _ := l.Run(cli.ExitOK, "", "tail q --json")
	lines := strings.SplitAfter(stdout, "\n")
	timeOf := func(n int) string {
		var line struct{ TS string }
		if err := json.Unmarshal([]byte(lines[n]), &line); err != nil {
			t.Fatal(err)
		}
		return line.TS
	}

	l.Wait(5)
	between := " --from " + timeOf(1) + " --to " + timeOf(4)
	for line, want := range map[string]string{
		"tail q --raw" + between:              "1\n2\n3\n",
		"tail q --raw -n 1 --to " + timeOf(2): "1\n", // from b, the least recently written partition
		"tail q --json -p a" + between:        lines[2],
		"lake cat s3://lake -p a" + between:   lines[2],
	} {
		if got, _ := l.Run(cli.ExitOK, "", line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

func TestTailReadsTheHistory(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Run(cli.ExitOK, "1\n2\n", "push q -p a")
	l.Run(cli.ExitOK, "3\n", "push q -p b")
	last := l.LastTime("q")
	l.Wait(3)

	l.Run(cli.ExitOK, "", "queue configure q maxWaitTimeSeconds=1")
	l.WaitForNoOutput("tail q --raw")

	l.Run(cli.ExitOK, "", "queue configure q maxWaitTimeSeconds= sinkHistoryDays=1")
	l.Run(cli.ExitOK, "4\n", "push q -p a")
	// Partition a is read from the log, and does not wait while partition b is downloaded.
	if got, _ := l.Run(cli.ExitOK, "", "tail q --raw --from "+last); got != "3\n4\n" && got != "4\n3\n" {
		t.Errorf("from the last record in the lake: got %q, want 3 and 4", got)
	}
	for line, want := range map[string]string{
		"tail q --raw":              "1\n2\n3\n4\n",
		"tail q --raw -p a -n 2":    "2\n4\n",
		"tail q --raw --to " + last: "1\n2\n",
	} {
		if got, _ := l.Run(cli.ExitOK, "", line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	if _, stderr := l.Run(cli.ExitOK, "", "tail q --from 2020-01-01"); stderr != "" {
		t.Errorf("with the whole history: %s", stderr)
	}

	for _, key := range l.Store.Keys() {
		if strings.Contains(key, "/w-0000000001-") {
			l.Store.Delete(key)
		}
	}
	l.Run(cli.ExitOK, "", "queue configure q sinkHistoryDays=2") // the start is looked up again
	if _, stderr := l.Run(cli.ExitOK, "", "tail q --from 2020-01-01"); !strings.Contains(stderr, "begins at offset 2") {
		t.Errorf("after the oldest object has expired: %q", stderr)
	}
}
