package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
)

func TestConsume(t *testing.T) {
	t.Parallel()
	sh, broker := startBroker(t)
	expectRecords := func(sh shell, line, want string) {
		t.Helper()
		if got, _ := sh.run(exitOK, "", "consume --raw "+line); got != want {
			t.Errorf("consume %s: got %.200q, want %.200q", line, got, want)
		}
	}

	sh.expect(exitFailed, "consume orders", `queue "orders"`)
	sh.expect(exitOK, "queue list", "no queues")

	const odd = `{"b": 1.50, "a":"\ud800<"}` + "\n"
	var many strings.Builder // more than one batch
	for i := range 700 {
		fmt.Fprintln(&many, i)
	}
	all := odd + many.String()
	sh.run(exitOK, all, "push orders")

	expectRecords(sh, "orders -n 1", odd)
	expectRecords(sh, "orders", many.String())
	sh.expect(exitOK, "consume orders", `no new records for group "queen-cli"`)
	sh.expect(exitOK, "consume orders -p Default", "no new records")
	sh.expect(exitFailed, "consume orders -p mistyped", "has no partition")

	want, _ := sh.run(exitOK, "", "tail orders --from start --json")
	if got, _ := sh.run(exitOK, "", "consume orders -g json --json"); got != want {
		t.Errorf("the output differs from that of tail: %.200q", got)
	}

	// An ack whose response is lost is repeated, and no record is printed twice.
	expectRecords(sh.loseResponses(broker, "/api/v1/ack/batch", func(n int64) bool { return n == 1 }),
		"orders -g retried", all)

	// After a closed pipe, the records are available again at once.
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer w.Close()

	c := selfCommand(t, "queen", slices.Clone(sh.env)...)
	c.Args = append(c.Args, "consume", "orders", "-g", "piped")
	c.Stdout = w
	if err := c.Run(); c.ProcessState.ExitCode() != exitFailed {
		t.Errorf("with a closed pipe: %v", err)
	}
	expectRecords(sh, "orders -g piped", all)

	// An interrupt during a pop neither loses nor repeats that batch.
	started := make(chan *os.Process, 1)
	interrupting := sh.intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if strings.HasPrefix(r.URL.Path, "/api/v1/pop/") {
			if p, first := <-started; first {
				_ = p.Signal(os.Interrupt)
			}
		}
		forward(w, r)
	})

	var out strings.Builder
	c = selfCommand(t, "queen", interrupting.env...)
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
	resp, err := http.Get(broker.url + "/api/v1/pop/queue/orders?consumerGroup=busy&subscriptionMode=all")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := new(bytes.Buffer).ReadFrom(resp.Body); err != nil {
		t.Fatal(err)
	}
	sh.expect(exitOK, "consume orders -g busy", "skipped 1 partition")
}

func TestConsumeEndsWhenItsQueueIsDeleted(t *testing.T) {
	t.Parallel()
	sh, broker := startBroker(t)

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
		sh.run(exitOK, "1", "push orders")
		var requests atomic.Int64
		deleting := sh.intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
			switch n := requests.Add(1); {
			case n == c.deleteBefore:
				run([]string{"queue", "delete", "orders", "--yes"}, sh.env, io.Discard, io.Discard)
			case n > 5:
				http.Error(w, "the command goes on", http.StatusBadRequest)
				return
			}
			forward(w, r)
		})

		deleting.expect(exitFailed, "consume orders --follow", c.message)
		sh.expect(exitOK, "queue list", c.queues)
	}
}

func TestPushRecordAndGzip(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t)
	var out strings.Builder
	if code := run([]string{"push", "q", "{\n\"a\": 1.0}"}, sh.env, &out, &out); code != exitOK {
		t.Errorf("a record with a line break: exit code %d: %s", code, &out)
	}
	sh.expect(exitData, "push q {a:1}", "the record is invalid", "Nothing was stored")

	var packed bytes.Buffer
	z, _ := gzip.NewWriterLevel(&packed, gzip.NoCompression)
	fmt.Fprint(z, "[1]\n[2]\n")
	z.Close()
	whole := packed.String()

	path := filepath.Join(t.TempDir(), "input.jsonl.gz")
	for _, c := range []struct {
		content string
		code    int
		text    string
	}{
		{"", exitData, "truncated"},
		{whole[:len(whole)-1], exitData, "truncated"},
		{strings.Replace(whole, "[1]", "[7]", 1), exitData, "invalid checksum"},
		{strings.Replace(whole, "[1]", "[1}", 1), exitData, "invalid checksum"},
		{"[1]\n[2]\n[3]\n", exitData, "not valid gzip"},
		{whole + whole, exitOK, "pushed 4 records"},
	} {
		if err := os.WriteFile(path, []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		sh.expect(c.code, "push q "+path, c.text)
	}
	sh.expectPayloads("q", "{ \"a\": 1.0}\n[1]\n[2]\n[1]\n[2]\n")
}
