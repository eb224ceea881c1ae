package root_test

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestPush(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, broker := clitest.StartBroker(t, "QUEEN_MAX_BODY_BYTES=100000")

	sh.Expect(cli.ExitOK, "push odd "+clitest.WriteFile(t, "\ufeff"+clitest.OddPayloads+" \r\n1\r\n2"),
		"pushed 7 records to odd")
	sh.ExpectPayloads("odd", clitest.OddPayloads+"1\n2\n")

	users := `{"user":{"id":"a"},"n":1}` + "\n" + `{"user":{"id":7},"n":2}` + "\n"
	sh.Run(cli.ExitOK, users, "push users --partition-field user.id --id-field n")
	sh.Expect(cli.ExitOK, "push users --partition-field user.id --id-field n --json "+clitest.WriteFile(t, users),
		`"stored": 0, "duplicates": 2`)
	sh.ExpectPayloads("users -p 7", `{"user":{"id":7},"n":2}`+"\n")
	sh.Expect(cli.ExitData, "push users --partition-field user "+clitest.WriteFile(t, users), `line 1: the field "user" must be`)
	sh.Expect(cli.ExitData, "push users --partition-field n.x "+clitest.WriteFile(t, users), `line 1: the field "n.x" is missing`)

	// If a file has a bad line, nothing is stored. From a pipe, the lines before the bad line are
	// stored.
	sh.Expect(cli.ExitData, "push bad "+clitest.WriteFile(t, "1\n\n{3\n4\n"), "line 3: not one JSON value",
		"Nothing was stored")
	sh.Expect(cli.ExitData, "push bad "+clitest.WriteFile(t, "[\n  1,\n  2"), "element 2: the input ends",
		"Nothing was stored")
	sh.Expect(cli.ExitFailed, "tail bad", "does not exist")
	if _, stderr := sh.Run(cli.ExitData, "1\n\n{3\n4\n", "push bad --id x"); !strings.Contains(stderr, "line 3: ") ||
		!strings.Contains(stderr, "correct the input, and push it with --skip 1 --id x") {
		t.Error(stderr)
	}
	sh.Run(cli.ExitOK, "1\n\n3\n4\n", "push bad --id x --skip 1")
	sh.ExpectPayloads("bad", "1\n3\n4\n")

	// An array's elements are not duplicates of the array, and an interrupted push can be repeated.
	sh.Run(cli.ExitOK, "[1,23]", "push array --id x --jsonl")
	_, stderr := sh.Run(cli.ExitData, "[1,2", "push array --id x")
	if !strings.Contains(stderr, "Elements 1 to 1 are") {
		t.Error(stderr)
	}
	sh.Expect(cli.ExitOK, "push array --id x "+clitest.WriteFile(t, "[\n 1,\n 23\n]\n"), "of an array; skipped 1 more")
	sh.ExpectPayloads("array", "[1,23]\n1\n23\n")

	// Batches shrink to fit the broker's request limit. If a single line exceeds the limit, the
	// error names that line.
	large := clitest.Numbers(0, 6000) + `"` + strings.Repeat("x", 100_000) + "\"\n1\n"
	sh.Expect(cli.ExitData, "push large "+clitest.WriteFile(t, large), "line 6001: the broker returned 413",
		"Nothing was stored")
	if _, stderr := sh.Run(cli.ExitData, large, "push large"); !strings.Contains(stderr, "line 6001: ") ||
		!strings.Contains(stderr, "Lines 1 to 6000 are") {
		t.Error(stderr)
	}
	sh.ExpectPayloads("large", clitest.Numbers(0, 6000))
	long := clitest.WriteFile(t, `{"a":1}`+"\n"+`{"a":"`+strings.Repeat("x", 70_000)+`"}`)
	sh.Expect(cli.ExitData, "push long --id-field a "+long, "line 2: the transaction ID has", "Nothing was stored")
	sh.Expect(cli.ExitData, "push long --partition-field a "+long, "partition is too long", "Nothing was stored")
	sh.Expect(cli.ExitOK, "push long "+long, "pushed 2 records")
	sh.Expect(cli.ExitUsage, "push "+long, "is a file")

	// The response repeats IDs and names, which must not count as results.
	const status = `","status":"queued","status":"duplicate`
	for _, want := range []string{`"stored": 1, "duplicates": 0`, `"stored": 0, "duplicates": 1`} {
		sh.Expect(cli.ExitOK, "push q"+status+" {} --json --id "+status, want)
	}
	short := sh.Intercept(broker, func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) {
		fmt.Fprint(w, `[{"status":"queued","offset":0},{"status":"failed"}]`)
	})
	short.Expect(cli.ExitFailed, "push q "+clitest.WriteFile(t, "1\n2\n"), "confirmed 1 of 2 records",
		"Lines 1 to 2 may be")

	lossy := sh.LoseResponses(broker, "/api/v1/push", func(n int64) bool { return n%2 == 1 })
	lossy.Expect(cli.ExitOK, "push retried "+clitest.WriteFile(t, "1\n2\n"), "retrying")
	sh.ExpectPayloads("retried", "1\n2\n")
	sh.Expect(cli.ExitOK, "queue create no-dedup dedupWindowSeconds=0")
	lossy.Expect(cli.ExitFailed, "push no-dedup "+clitest.WriteFile(t, "1\n2\n"), "could store duplicates",
		"Lines 1 to 2 may be")
	sh.ExpectPayloads("no-dedup", "1\n2\n")
	sh.Expect(cli.ExitOK, "push no-dedup --id x", "has dedupWindowSeconds=0")
}

func TestPushWithTheSameIDDropsOnlyTheSameLines(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	for _, c := range []struct {
		input, flags       string
		stored, duplicates int
	}{
		{input: "1\n2\n", stored: 2},
		{input: "3\n2\n5\n", stored: 3},
		{input: "\xff\xfe1\x00 \x00\r\x00\n\x002\x00", duplicates: 2},
		{input: "1\n2\n6\n", flags: " --skip 1", stored: 1, duplicates: 1},
		{input: "7\n2\n", flags: " --skip 1", stored: 1},
	} {
		sh.Expect(cli.ExitOK, "push q --json --id import-1 "+clitest.WriteFile(t, c.input)+c.flags,
			fmt.Sprintf(`"stored": %d, "duplicates": %d`, c.stored, c.duplicates))
	}
	sh.ExpectPayloads("q", "1\n2\n3\n2\n5\n6\n2\n")
}

func TestPushRecordAndGzip(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	var out strings.Builder
	if code := root.Run([]string{"push", "q", "{\n\"a\": 1.0}"}, sh.Env, &out, &out); code != cli.ExitOK {
		t.Errorf("a record with a line break: exit code %d: %s", code, &out)
	}
	sh.Expect(cli.ExitData, "push q {a:1}", "the record is invalid", "Nothing was stored")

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
		{"", cli.ExitData, "truncated"},
		{whole[:len(whole)-1], cli.ExitData, "truncated"},
		{strings.Replace(whole, "[1]", "[7]", 1), cli.ExitData, "invalid checksum"},
		{strings.Replace(whole, "[1]", "[1}", 1), cli.ExitData, "invalid checksum"},
		{"[1]\n[2]\n[3]\n", cli.ExitData, "not valid gzip"},
		{whole + whole, cli.ExitOK, "pushed 4 records"},
	} {
		if err := os.WriteFile(path, []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		sh.Expect(c.code, "push q "+path, c.text)
	}
	sh.ExpectPayloads("q", "{ \"a\": 1.0}\n[1]\n[2]\n[1]\n[2]\n")
}

func TestPushWithAnUnknownCAIsNotInDoubt(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()

	for _, address := range []string{server.URL, "https://127.0.0.1:1," + server.URL} {
		_, stderr := clitest.Shell{T: t}.Run(cli.ExitFailed, "1\n", "push orders --broker "+address)
		if strings.Contains(stderr, "may be stored") || !strings.Contains(stderr, "--ca-file") {
			t.Error(stderr)
		}
	}
}

func TestCommandsSkipAListedNodeThatIsDown(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	list := "127.0.0.1:1," + broker.URL

	sh.Run(cli.ExitOK, "1\n2\n", "push orders --broker "+list)
	sh.ExpectPayloads("orders --broker "+list, "1\n2\n")
	clitest.Shell{T: t}.With("QUEEN_BROKER="+list).Expect(cli.ExitOK, "queue list", "orders")
	sh.Expect(cli.ExitUsage, "health --broker "+list, "checks one node")
}

func TestCommandsSkipAListedNodeThatStartsOrHangs(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, "1\n", "push orders")
	_, starting := clitest.StartBroker(t, "QUEEN_RAFT_TOKEN=0123456789abcdef", "QUEEN_RAFT_LISTEN=127.0.0.1:0",
		"QUEEN_RAFT_PEERS=1=127.0.0.1:1/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2")
	hung := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer hung.Close()

	for _, first := range []string{starting.URL, hung.URL} {
		sh.Expect(cli.ExitOK, "queue list --broker "+first+","+broker.URL, "orders")
	}
}
