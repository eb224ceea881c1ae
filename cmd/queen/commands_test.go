package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"queen/broker/api"
	"queen/broker/raftnode"
	"queen/internal/testutil/fakes3"
)

// shell runs commands as processes, in one environment.
type shell struct {
	t   *testing.T
	env []string
}

// startBroker starts a broker, and returns a shell whose commands use it.
func startBroker(t *testing.T, env ...string) (shell, *process) {
	t.Helper()
	p := startQueen(t, env...)
	t.Cleanup(func() {
		if p.ProcessState == nil { // the test has not stopped the broker
			_ = p.Process.Kill()
			p.wait(t)
		}
	})
	return shell{t: t, env: []string{"QUEEN_BROKER=" + strings.TrimPrefix(p.url, "http://")}}, p
}

func (s shell) with(env ...string) shell { return shell{t: s.t, env: slices.Concat(s.env, env)} }

// run runs a command line with some input, checks its exit code, and returns its output.
func (s shell) run(code int, stdin, line string) (stdout, stderr string) {
	s.t.Helper()
	c := selfCommand(s.t, "queen", slices.Clone(s.env)...)
	c.Args = append(c.Args, strings.Fields(line)...)
	var out, errs strings.Builder
	c.Stdin = strings.NewReader(stdin)
	c.Stdout = &out
	c.Stderr = &errs
	if err := c.Run(); c.ProcessState.ExitCode() != code {
		s.t.Errorf("queen %s: %v, want exit code %d\n%.2000s%s", line, err, code, &out, &errs)
	}
	return out.String(), errs.String()
}

// expect runs a command line, and checks its exit code and that its output contains each of texts.
// Any run of white space in the output counts as one space.
func (s shell) expect(code int, line string, texts ...string) {
	s.t.Helper()
	stdout, stderr := s.run(code, "", line)
	got := strings.Join(strings.Fields(stdout+stderr), " ")
	for _, text := range texts {
		if !strings.Contains(got, text) {
			s.t.Errorf("queen %s: no %q in\n%s%s", line, text, stdout, stderr)
		}
	}
}

// waitFor repeats a command line until its output contains text.
func (s shell) waitFor(line, text string) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		var out strings.Builder
		run(strings.Fields(line), s.env, &out, &out)
		if strings.Contains(out.String(), text) {
			return
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("queen %s: no %q in\n%s", line, text, &out)
		}
	}
}

// expectPayloads checks the payloads of a queue. To check one partition, pass "QUEUE -p PARTITION"
// as queue.
func (s shell) expectPayloads(queue, want string) {
	s.t.Helper()
	got, _ := s.run(exitOK, "", "tail --from start --raw "+queue)
	if got != want {
		s.t.Errorf("%s has %d bytes, want %d:\n%.2000s", queue, len(got), len(want), cmp.Diff(want, got))
	}
}

// loseResponses returns a shell that loses some responses. Its requests to path are numbered from
// 1. If lose returns true for a number, the broker still handles that request, but the connection
// breaks before the response arrives.
func (s shell) loseResponses(broker *process, path string, lose func(n int64) bool) shell {
	var count atomic.Int64
	return s.intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path != path || !lose(count.Add(1)) {
			forward(w, r)
			return
		}
		forward(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	})
}

// intercept returns a shell whose requests go to handle, which may forward them to the broker.
func (s shell) intercept(broker *process, handle func(http.ResponseWriter, *http.Request, http.HandlerFunc)) shell {
	target, _ := url.Parse(broker.url)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handle(w, r, proxy.ServeHTTP)
	}))
	s.t.Cleanup(server.Close)
	return s.with("QUEEN_BROKER=" + server.URL)
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "input.json")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// numbers returns lines with the numbers from first up to, but not including, end.
func numbers(first, end int) string {
	var b strings.Builder
	for n := first; n < end; n++ {
		fmt.Fprintln(&b, n)
	}
	return b.String()
}

// oddPayloads are lines that re-encoding would change, or that are nested too deeply for
// encoding/json to decode inside a response.
var oddPayloads = "9007199254740993\n{ \"a\" :\t1.50e0, \"a\":\"<\\u00e9\u2028\u009b>\"}\n\"cut \\ud83d\"\nnull\n" +
	strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000) + "\n"

func TestPush(t *testing.T) {
	t.Parallel()
	sh, broker := startBroker(t, "QUEEN_MAX_BODY_BYTES=100000")

	sh.expect(exitOK, "push odd "+writeFile(t, "\ufeff"+oddPayloads+" \r\n1\r\n2"), "pushed 7 records to odd")
	sh.expectPayloads("odd", oddPayloads+"1\n2\n")

	users := `{"user":{"id":"a"},"n":1}` + "\n" + `{"user":{"id":7},"n":2}` + "\n"
	sh.run(exitOK, users, "push users --partition-field user.id --id-field n")
	sh.expect(exitOK, "push users --partition-field user.id --id-field n --json "+writeFile(t, users),
		`"stored": 0, "duplicates": 2`)
	sh.expectPayloads("users -p 7", `{"user":{"id":7},"n":2}`+"\n")
	sh.expect(exitData, "push users --partition-field user "+writeFile(t, users), `line 1: the field "user" must be`)
	sh.expect(exitData, "push users --partition-field n.x "+writeFile(t, users), `line 1: the field "n.x" is missing`)

	// If a file has a bad line, nothing is stored. From a pipe, the lines before the bad line are
	// stored.
	sh.expect(exitData, "push bad "+writeFile(t, "1\n\n{3\n4\n"), "line 3: not one JSON value", "Nothing was stored")
	sh.expect(exitData, "push bad "+writeFile(t, "[\n  1,\n  2"), "element 2: the input ends", "Nothing was stored")
	sh.expect(exitFailed, "tail bad", "does not exist")
	if _, stderr := sh.run(exitData, "1\n\n{3\n4\n", "push bad --id x"); !strings.Contains(stderr, "line 3: ") ||
		!strings.Contains(stderr, `--skip 1 --id "x"`) {
		t.Error(stderr)
	}
	sh.run(exitOK, "1\n\n3\n4\n", "push bad --id x --skip 1")
	sh.expectPayloads("bad", "1\n3\n4\n")

	// An array's elements are not duplicates of the array, and an interrupted push can be repeated.
	sh.run(exitOK, "[1,23]", "push array --id x --jsonl")
	if _, stderr := sh.run(exitData, "[1,2", "push array --id x"); !strings.Contains(stderr, "Elements 1 to 1 are") {
		t.Error(stderr)
	}
	sh.expect(exitOK, "push array --id x "+writeFile(t, "[\n 1,\n 23\n]\n"), "of an array; skipped 1 more")
	sh.expectPayloads("array", "[1,23]\n1\n23\n")

	// Batches shrink to fit the broker's request limit. If a single line exceeds the limit, the
	// error names that line.
	large := numbers(0, 6000) + `"` + strings.Repeat("x", 100_000) + "\"\n1\n"
	sh.expect(exitData, "push large "+writeFile(t, large), "line 6001: the broker returned 413", "Nothing was stored")
	if _, stderr := sh.run(exitData, large, "push large"); !strings.Contains(stderr, "line 6001: ") ||
		!strings.Contains(stderr, "Lines 1 to 6000 are") {
		t.Error(stderr)
	}
	sh.expectPayloads("large", numbers(0, 6000))
	long := writeFile(t, `{"a":1}`+"\n"+`{"a":"`+strings.Repeat("x", 70_000)+`"}`)
	sh.expect(exitData, "push long --id-field a "+long, "line 2: the transaction ID has", "Nothing was stored")
	sh.expect(exitData, "push long --partition-field a "+long, "partition is too long", "Nothing was stored")
	sh.expect(exitOK, "push long "+long, "pushed 2 records")
	sh.expect(exitUsage, "push "+long, "is a file")

	// The response repeats IDs and names, which must not count as results.
	const status = `","status":"queued","status":"duplicate`
	for _, want := range []string{`"stored": 1, "duplicates": 0`, `"stored": 0, "duplicates": 1`} {
		sh.expect(exitOK, "push q"+status+" {} --json --id "+status, want)
	}
	short := sh.intercept(broker, func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) {
		fmt.Fprint(w, `[{"status":"queued"},{"status":"failed"}]`)
	})
	short.expect(exitFailed, "push q "+writeFile(t, "1\n2\n"), "confirmed 1 of 2 records", "Lines 1 to 2 may be")

	lossy := sh.loseResponses(broker, "/api/v1/push", func(n int64) bool { return n%2 == 1 })
	lossy.expect(exitOK, "push retried "+writeFile(t, "1\n2\n"), "retrying")
	sh.expectPayloads("retried", "1\n2\n")
	sh.expect(exitOK, "queue create no-dedup dedupWindowSeconds=0")
	lossy.expect(exitFailed, "push no-dedup "+writeFile(t, "1\n2\n"), "could store duplicates", "Lines 1 to 2 may be")
	sh.expectPayloads("no-dedup", "1\n2\n")
	sh.expect(exitOK, "push no-dedup --id x", "has dedupWindowSeconds=0")
}

func TestTailFollowsASlowPipe(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t)
	sh.run(exitOK, "1\n2\n", "push q -p a")
	sh.run(exitOK, "3\n", "push q -p b")
	sh.run(exitOK, "4\n", "push q -p a")

	if got, _ := sh.run(exitOK, "", "tail q -n 3 --raw"); got != "2\n3\n4\n" {
		t.Errorf("the last three are %q", got)
	}
	if stdout, stderr := sh.run(exitOK, "", "tail q -n 0"); stdout+stderr != "" {
		t.Errorf("the last 0 are %q", stdout+stderr)
	}
	sh.expect(exitOK, "tail q --from 7d --raw -p a", "1 2 4")
	sh.expect(exitFailed, "tail q -p typo", `has no partition "typo"`)

	tail, push := selfCommand(t, "queen", sh.with().env...), selfCommand(t, "queen", sh.with().env...)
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
	if err := tail.Wait(); err != nil || push.Wait() == nil || push.ProcessState.ExitCode() != exitFailed {
		t.Errorf("tail: %v, push: %v", err, push.ProcessState)
	}
	sh.expect(exitOK, "group list", "no consumer groups")
}

func TestTailAndConsumeShowTheKeyAndValueOfKafkaRecords(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t)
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
	sh.run(exitOK, stored, "push q -p 0")

	for _, command := range []string{"tail q", "consume q"} {
		stdout, _ := sh.run(exitOK, "", command)
		for offset, want := range shown {
			if !strings.Contains(stdout, fmt.Sprintf("Z  0  %d  %s\n", offset, want)) {
				t.Errorf("%s does not show %s:\n%s", command, want, stdout)
			}
		}
	}
	for _, command := range []string{"tail q --raw", "consume q --raw --group raw"} {
		if stdout, _ := sh.run(exitOK, "", command); stdout != stored {
			t.Errorf("%s prints\n%s", command, stdout)
		}
	}
}

func TestTailAndCatFilterByPartitionAndTime(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	for n, partition := range []string{"a", "b", "a", "c", "a"} {
		request(t, l.broker, "POST", "/api/v1/push",
			fmt.Sprintf(`{"items":[{"queue":"q","partition":%q,"payload":%d}]}`, partition, n))
	}

	stdout, _ := l.run(exitOK, "", "tail q --json")
	lines := strings.SplitAfter(stdout, "\n")
	timeOf := func(n int) string {
		var line struct{ TS string }
		if err := json.Unmarshal([]byte(lines[n]), &line); err != nil {
			t.Fatal(err)
		}
		return line.TS
	}

	l.wait(5)
	between := " --from " + timeOf(1) + " --to " + timeOf(4)
	for line, want := range map[string]string{
		"tail q --raw" + between:              "1\n2\n3\n",
		"tail q --raw -n 1 --to " + timeOf(2): "1\n", // from b, the least recently written partition
		"tail q --json -p a" + between:        lines[2],
		"lake cat s3://lake -p a" + between:   lines[2],
	} {
		if got, _ := l.run(exitOK, "", line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

func TestTailReadsTheHistory(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, "1\n2\n", "push q -p a")
	l.run(exitOK, "3\n", "push q -p b")
	last := l.lastTime("q")
	l.wait(3)

	l.run(exitOK, "", "queue configure q maxWaitTimeSeconds=1")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		if stdout, _ := l.run(exitOK, "", "tail q --raw"); stdout == "" {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the log still has %q", stdout)
		}
	}

	l.run(exitOK, "", "queue configure q maxWaitTimeSeconds= sinkHistoryDays=1")
	l.run(exitOK, "4\n", "push q -p a")
	for line, want := range map[string]string{
		"tail q --raw":                "1\n2\n3\n4\n",
		"tail q --raw -p a -n 2":      "2\n4\n",
		"tail q --raw --from " + last: "3\n4\n",
		"tail q --raw --to " + last:   "1\n2\n",
	} {
		if got, _ := l.run(exitOK, "", line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	if _, stderr := l.run(exitOK, "", "tail q --from 2020-01-01"); stderr != "" {
		t.Errorf("with the whole history: %s", stderr)
	}

	for _, key := range l.store.Keys() {
		if strings.Contains(key, "/w-0000000001-") {
			l.store.Delete(key)
		}
	}
	l.run(exitOK, "", "queue configure q sinkHistoryDays=2") // the start is looked up again
	if _, stderr := l.run(exitOK, "", "tail q --from 2020-01-01"); !strings.Contains(stderr, "begins at offset 2") {
		t.Errorf("after the oldest object has expired: %q", stderr)
	}
}

func TestQueueGroupAndCluster(t *testing.T) {
	t.Parallel()
	sh, broker := startBroker(t)
	sh.expect(exitOK, "queue list --json", "[]")
	sh.expect(exitOK, "queue create a/b leaseTime=7 retentionEnabled=true retentionSeconds=60", "created queue a/b")
	sh.expect(exitFailed, "queue create a/b", "already exists")
	sh.expect(exitFailed, "queue configure typo leaseTime=1", "does not exist")
	sh.expect(exitUsage, "queue configure a/b leasetime=1", `unknown option "leasetime"`)
	sh.expect(exitUsage, "queue configure a/b retentionSeconds=-5", "0 or more")
	sh.expect(exitOK, "queue configure a/b retentionEnabled= retryLimit=9",
		"warning: retentionSeconds=60 has no effect")

	sh.run(exitOK, "1\n2\n3\n", "push a/b -p p")
	sh.expect(exitOK, "queue describe a/b", "leaseTime 7", "retentionEnabled false", "retryLimit 9", "p 3 - -")
	sh.expect(exitOK, "queue configure a/b retryDelay=1000")
	sh.expect(exitOK, "queue describe a/b", "retryDelay 1000")
	sh.expect(exitOK, "queue configure a/b retryDelay=")
	sh.expect(exitOK, "queue describe a/b", "retryDelay 0")
	sh.expect(exitOK, "queue describe a/b", "Disk: ")
	sh.expect(exitOK, "status", "DISK SIZE DISK FREE", "DEPTH DISK", "B ")

	request(t, broker, "GET", "/api/v1/pop/queue/a%2Fb?consumerGroup=g&subscriptionMode=all&batch=1&autoAck=true", "")
	sh.expect(exitOK, "group list", "g queen a/b Stable 0 2")
	sh.expect(exitFailed, "group seek g --to 2999-01-01 --yes", "is in the future")
	sh.expect(exitOK, "group seek g --to start --dry-run", "skips 0 messages and repeats 1", "nothing was changed")
	sh.expect(exitUsage, "group seek g --to end", `add --yes to move group "g" to the end in 1 queue, which skips 2`)
	sh.expect(exitOK, "group seek g --to end --yes", `moved group "g" to the end in 1 queue, which skips 2`)
	sh.expect(exitOK, "group describe g", "a/b p 3 0")
	sh.expect(exitOK, "group seek g --queue a/b --partition p --to start --yes", "repeats 3")
	sh.expect(exitOK, "group describe g --json", `"offsetLag": 3`)
	sh.expect(exitOK, "__complete group describe g", "g :4")
	sh.expect(exitUsage, "group delete g", "add --yes")
	sh.expect(exitOK, "group delete g --yes", "deleted group g from 1 queue")
	sh.expect(exitFailed, "group delete g --yes", "found no group")

	sh.expect(exitUsage, "queue delete a/b", "add --yes")
	sh.expect(exitOK, "queue list", "PARTITIONS DEPTH", "a/b 1 3 - - 0")
	request(t, broker, "GET", "/api/v1/pop/queue/a%2Fb", "")
	sh.expect(exitOK, "group list", "__QUEUE_MODE__ is the group of")
	sh.expect(exitOK, "queue delete a/b --yes", "its lake stays")
	sh.expect(exitFailed, "queue describe a/b", "does not exist")

	sh.expect(exitOK, "cluster list", "1 leader")
	sh.expect(exitFailed, "cluster remove 9 --yes", "node 9 is not a member")
	sh.expect(exitFailed, "cluster add 2 --raft 127.0.0.1:1 --http 127.0.0.1:2", "single-node mode")
}

// The CLI rejects queue options that would have no effect. The API accepts them for compatibility,
// and "queen status" then reports them.
func TestIneffectiveSettingsAreRejectedOrReported(t *testing.T) {
	t.Parallel()
	_, env := startBucket(t)
	sh, broker := startBroker(t, env...)
	sh.expect(exitFailed, "queue create secret encryptionEnabled=true", "has no key", "Nothing was changed")
	sh.expect(exitFailed, "queue create old retentionSeconds=60", "set retentionEnabled=true too")
	sh.expect(exitUsage, "queue create old retryLimit=1 retryLimit=2", "retryLimit is given twice")
	const month = "queue create held retentionEnabled=true retentionSeconds=2592000 retentionSinkHold=default"
	sh.expect(exitFailed, month, "raise retentionSinkHoldMaxSeconds above 2592000")
	sh.expect(exitOK, month+" retentionSinkHoldMaxSeconds=3000000")

	request(t, broker, "POST", "/api/v1/configure", `{"queue":"secret","encryptionEnabled":true}`)
	request(t, broker, "POST", "/api/v1/configure", `{"queue":"old","retentionSeconds":60,"priority":5}`)
	request(t, broker, "GET", "/api/v1/pop/queue/held?consumerGroup=g&subscriptionFrom=2999-01-01T00:00:00Z", "")
	sh.expect(exitFailed, "status", "Unhealthy: ", // a nearly full disk would add a problem
		`Nodes: 1 Queues: secret Detail: Queue "secret": encryptionEnabled=true has no key`,
		`Queues: old Detail: Queue "old": priority=5 has no effect`,
		`Group "g" of queue "held" starts at 2999-01-01`)
	sh.expect(exitOK, "queue configure old priority=")
	sh.expect(exitOK, "queue describe old", "warning: retentionSeconds=60 has no effect")
}

func TestSetVotersAsksOnlyBeforeADemotion(t *testing.T) {
	t.Parallel()
	members := raftnode.Membership{Voters: []int{1, 2, 3}}
	for id := 1; id <= 4; id++ {
		members.Members = append(members.Members, raftnode.Member{NodeID: id, Voter: id <= 3})
	}

	var changes atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			changes.Add(1)
		}
		_ = json.NewEncoder(w).Encode(api.MembershipResponse{OK: true, Membership: members})
	}))
	defer server.Close()

	sh := shell{t: t, env: []string{"QUEEN_BROKER=" + server.URL}}
	sh.expect(exitUsage, "cluster set-voters 1 4",
		"add --yes to take the vote from node 2 and node 3, and leave 2 voters, of which 0 may fail")
	sh.expect(exitFailed, "cluster set-voters 1 2 33", "node 33 is not a member")
	if changes.Load() != 0 {
		t.Error("the voters were changed without a confirmation")
	}

	sh.expect(exitOK, "cluster set-voters 1 2 3 4")
	sh.expect(exitOK, "cluster set-voters 1 2 4 --yes")
	if changes.Load() != 2 {
		t.Errorf("%d changes were sent, want 2", changes.Load())
	}
}

func TestNamesAreEscaped(t *testing.T) {
	t.Parallel()
	sh, broker := startBroker(t)
	const name = "\x1b[2J\u009b\u202e"
	sh.run(exitOK, "1", "push "+name+" -p "+name)
	request(t, broker, "GET", "/api/v1/pop/queue/"+url.PathEscape(name)+"?consumerGroup="+url.QueryEscape(name), "")

	for _, line := range []string{
		"queue list", "queue list --json", "queue describe " + name, "group list", "group describe " + name,
		"tail " + name, "push " + name,
	} {
		stdout, _ := sh.run(exitOK, "", line)
		if strings.ContainsAny(stdout, "\x1b\u009b\u202e") || !strings.Contains(stdout, `\u001b[2J\u009b\u202e`) {
			t.Errorf("%q: %q", line, stdout)
		}
	}

	var queues []struct{ Name string }
	stdout, _ := sh.run(exitOK, "", "queue list --json")
	if err := json.Unmarshal([]byte(stdout), &queues); err != nil || queues[0].Name != name {
		t.Errorf("%v: %s", err, stdout)
	}
}

// startBucket starts an S3 server, and returns the settings of a sink that mirrors all queues to
// that server with almost no delay.
func startBucket(t *testing.T) (*fakes3.Server, []string) {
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

func TestCheckNeedsAKeyOfTheIdentityProvider(t *testing.T) {
	t.Parallel()
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kid":"k","kty":"OKP","crv":"Ed25519","x":%q}]}`, strings.Repeat("A", 43))
	}))
	defer provider.Close()
	sh := shell{t: t, env: []string{
		"QUEEN_RAFT_DIR=" + t.TempDir(), "JWT_ENABLED=true", "JWT_AUDIENCE=queen", "JWT_ALGORITHM=EdDSA",
		"JWT_JWKS_URL=" + provider.URL,
	}}

	sh.expect(exitOK, "check", "ok identity provider")
	sh.with("JWT_ALGORITHM=ES256").expect(exitFailed, "check", "FAILED identity provider", `key "k" is for EdDSA`)
	sh.with("JWT_JWKS_URL=http://127.0.0.1:1").expect(exitFailed, "check", "JWT_JWKS_URL", "connection refused")
}

func TestCheck(t *testing.T) {
	t.Parallel()
	store, env := startBucket(t)
	dir := filepath.Join(t.TempDir(), "data")
	sh := shell{t: t, env: append(env, "QUEEN_RAFT_DIR="+dir)}
	sh.with("QUEEN_S3_FROMAT=x").expect(exitOK, "check", "ok bucket s3://lake/queen/", "did you mean QUEEN_S3_FORMAT")
	if _, err := os.Stat(dir); err == nil || !slices.Equal(store.Keys(), []string{"queen/_queen/probe"}) {
		t.Errorf("the check left something else than its object behind: %v %v", err, store.Keys())
	}

	sh.with("PORT=x").expect(exitConfig, "check --json", `"ok": false`, "PORT=x")
	sh.with("QUEEN_S3_SECRET_KEY=wrong").expect(exitFailed, "check", "FAILED bucket", "the secret key is wrong")
	sh.with("QUEEN_S3_ENDPOINT=http://127.0.0.1:1").expect(exitFailed, "check", "connection refused")
	sh.with("QUEEN_RAFT_DIR="+writeFile(t, "")).expect(exitFailed, "check", "FAILED data directory")
	sh.with("QUEEN_DISK_RESERVE_MB=2000000000").expect(exitFailed, "check", "FAILED data directory", "MiB free")
	shell{t: t}.expect(exitConfig, "lake ls s3://lake", "QUEEN_S3_ENDPOINT is not set", "QUEEN_S3_REGION is not set")
	sh.with("QUEEN_TLS_CERT=/no/cert", "QUEEN_TLS_KEY=/no/key").expect(exitFailed, "check", "FAILED TLS")

	shell{t: t, env: []string{"PORT=8080"}}.expect(exitConfig, "check", "none of the broker's settings")
	shell{t: t}.expect(exitConfig, "check", "FAILED settings this environment has none of the broker's settings")
	sh.with("QUEEN_S3_EMBEDDED=", "QUEEN_S3_FORMAT=csv").expect(exitConfig, "check",
		"FAILED settings QUEEN_S3_EMBEDDED is not set", "FAILED settings QUEEN_S3_FORMAT=csv", "ok bucket")
	sh.with("QUEEN_S3_EMBEDDED=false").expect(exitOK, "check", "warning settings ignoring QUEEN_S3_QUEUES and")
	sh.with("QUEEN_S3_BUCKET=", "QUEEN_S3_BUKET=lake", "QUEEN_TLS_CERT=/no/cert", "QUEEN_TLS_KEY=/no/key").
		expect(exitConfig, "check", "did you mean QUEEN_S3_BUCKET", "ok data directory", "FAILED TLS", "skipped bucket")
	shell{t: t, env: []string{"QUEEN_RAFT_DIR=" + dir}}.expect(exitOK, "check", "skipped bucket the sink is off")

	sh.expect(exitOK, "lake stats s3://lake", "the lake is empty")
	sh.expect(exitOK, "lake ls s3://lake --json", `"empty": true`)
	sh.expect(exitFailed, "lake verify s3://lake", "the lake is empty", "nothing was verified")
}

func TestCheckWarnsOfASchemaRegistryThatFails(t *testing.T) {
	t.Parallel()
	mux := http.NewServeMux()
	mux.HandleFunc("/schemas/types", func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `["AVRO"]`)
	})
	registry := httptest.NewServer(mux)
	defer registry.Close()

	const prefix, warning = "QUEEN_KAFKA_SCHEMA_REGISTRY_", "warning schema registry"
	sh := shell{t: t}.with("QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_KAFKA_PORT=9092", "QUEEN_KAFKA_DECODE_TOPICS=*",
		prefix+"URL="+registry.URL, prefix+"USER=ada", prefix+"PASSWORD=right")

	sh.expect(exitOK, "check", "ok schema registry")
	sh.with(prefix+"PASSWORD=wrong").expect(exitOK, "check", warning, "401")
	sh.with(prefix+"URL="+registry.URL+"/v2").expect(exitOK, "check", warning, "404")
	sh.with(prefix+"URL=http://127.0.0.1:1").expect(exitOK, "check", warning, "connection refused")
	sh.with(prefix+"PASSWORD=").expect(exitConfig, "check", "skipped schema registry")
}

func TestCheckFailsIfAnOrdinaryPutIsRefused(t *testing.T) {
	t.Parallel()
	store, env := startBucket(t)
	sh := shell{t: t, env: append(env, "QUEEN_RAFT_DIR="+t.TempDir())}
	store.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
	sh.expect(exitFailed, "check", "FAILED bucket", "needs s3:PutObject")
}

func TestCheckFailsUnlessTheStoreConfirmsTheEncryption(t *testing.T) {
	t.Parallel()
	store, env := startBucket(t)
	sh := shell{t: t, env: append(env, "QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_S3_SSE=aws:kms")}
	sh.expect(exitOK, "check", "ok encryption")
	for _, answer := range []string{"", "AES256"} {
		store.Script(fakes3.Rule{Op: "put", Times: 1, EditHeader: func(h http.Header) {
			h.Set("X-Amz-Server-Side-Encryption", answer)
		}})
		sh.expect(exitFailed, "check", "ok bucket", "FAILED encryption", "unset QUEEN_S3_SSE")
	}
	store.Script(fakes3.Rule{Op: "put", Key: "probe", Status: 403, Code: "AccessDenied"})
	sh.expect(exitOK, "check", "ok bucket", "warning encryption")
}

func TestCheckFindsALakeThatTheSinkWouldRefuse(t *testing.T) {
	t.Parallel()
	_, env := startBucket(t)
	sh := shell{t: t, env: append(env, "QUEEN_RAFT_DIR="+t.TempDir())}
	sh.expect(exitOK, "check", "ok lake")

	broker := startQueen(t, env...)
	client := shell{t: t, env: []string{"QUEEN_BROKER=" + broker.url}}
	request(t, broker, "POST", "/api/v1/push", `{"items":[{"queue":"a","payload":1},{"queue":"b/ü","payload":1}]}`)
	client.expect(exitOK, "lake wait --through 0s")

	for queues, found := range map[string]string{"*": "a", "b*": "b/ü", "c,b/ü": "b/ü", "*,!a": "b/ü"} {
		sh.with("QUEEN_S3_QUEUES="+queues).expect(exitFailed, "check", "FAILED lake", `holds queue "`+found+`"`)
	}
	sh.with("QUEEN_S3_QUEUES=c,d*").expect(exitOK, "check", "ok lake")
	sh.with("QUEEN_S3_PREFIX=other").expect(exitOK, "check", "ok lake")
	sh.with("QUEEN_RAFT_DIR="+dataDir(broker)).expect(exitOK, "check", "skipped lake")
	member := sh.with("QUEEN_RAFT_PEERS=1=127.0.0.1:1/127.0.0.1:2", "QUEEN_RAFT_TOKEN=t")
	member.expect(exitOK, "check", "warning lake")
	member.with("QUEEN_RAFT_JOIN=true").expect(exitOK, "check", "skipped lake")
}

func TestSettingsAreEffectiveAndMasked(t *testing.T) {
	t.Parallel()
	sh := shell{t: t, env: []string{"PORT=7000", "QUEEN_LOG_FORMAT=JSON", "QUEEN_S3_BUCKET=b"}}
	sh.expect(exitOK, "settings", "PORT environment 7000", "QUEEN_LOG_FORMAT environment json",
		"QUEEN_BIND_ADDR default 127.0.0.1 ", "QUEEN_S3_BUCKET ignored b")

	sh = sh.with("JWT_JWKS_URL=https://h/keys?key=hunter2", "QUEEN_S3_ENDPOINT=user:hunter2@host",
		"QUEEN_TLS_KEY=-----BEGIN PRIVATE KEY----- hunter2", "JWT_SECRET_FILE="+writeFile(t, "hunter2"))
	for _, name := range []string{
		"QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN", "QUEEN_RAFT_TOKEN", "QUEEN_ENCRYPTION_KEY",
		"QUEEN_PROXY_CP_TOKEN", "QUEEN_S3_EXTERNAL_ID",
	} {
		sh = sh.with(name + "=hunter2")
	}

	for _, line := range []string{"settings", "settings --json"} {
		if stdout, stderr := sh.run(exitConfig, "", line); strings.Contains(stdout+stderr, "hunter2") ||
			strings.Count(stdout, "***") != 10 {
			t.Error(stdout, stderr)
		}
	}
}
