package root_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/clitest"
)

func TestMain(m *testing.M) { clitest.Main(m) }

func TestCommandsSendTheTokenOnlyToTheBroker(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("followed a redirect to another server")
	}))
	defer other.Close()

	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != "Bearer hunter2" {
			t.Errorf("%s: Authorization is %q", r.URL, got)
		}
		http.Redirect(w, r, other.URL, http.StatusTemporaryRedirect)
	}))
	defer broker.Close()

	for _, args := range [][]string{{"backup", "-"}, {"lake", "resume"}, {"lake", "verify", t.TempDir()}} {
		var stderr strings.Builder
		code := root.Run(append(args, "--broker", broker.URL), []string{"QUEEN_TOKEN=hunter2\n"}, io.Discard, &stderr)
		if code != cli.ExitFailed || !strings.Contains(stderr.String(), "redirected to another server") {
			t.Errorf("%v: exit code %d: %s", args, code, &stderr)
		}
	}
}

func TestQueueGroupAndCluster(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	sh.Expect(cli.ExitOK, "queue list --json", "[]")
	sh.Expect(cli.ExitOK, "queue create a/b leaseTime=7 retentionEnabled=true retentionSeconds=60", "created queue a/b")
	sh.Expect(cli.ExitFailed, "queue create a/b", "already exists")
	sh.Expect(cli.ExitFailed, "queue configure typo leaseTime=1", "does not exist")
	sh.Expect(cli.ExitUsage, "queue configure a/b leasetime=1", `unknown option "leasetime"`)
	sh.Expect(cli.ExitUsage, "queue configure a/b retentionSeconds=-5", "0 or more")
	sh.Expect(cli.ExitOK, "queue configure a/b retentionEnabled= retryLimit=9",
		"warning: retentionSeconds=60 has no effect")

	sh.Run(cli.ExitOK, "1\n2\n3\n", "push a/b -p p")
	sh.Expect(cli.ExitOK, "queue describe a/b", "leaseTime 7", "retentionEnabled false", "retryLimit 9", "p 3 - -")
	sh.Expect(cli.ExitOK, "queue configure a/b retryDelay=1000")
	sh.Expect(cli.ExitOK, "queue describe a/b", "retryDelay 1000")
	sh.Expect(cli.ExitOK, "queue configure a/b retryDelay=")
	sh.Expect(cli.ExitOK, "queue describe a/b", "retryDelay 0")
	sh.Expect(cli.ExitOK, "queue describe a/b", "Disk: ")
	sh.Expect(cli.ExitOK, "status", "DISK SIZE DISK FREE", "DEPTH DISK", "B ")

	clitest.Request(t, broker, "GET", "/api/v1/pop/queue/a%2Fb?consumerGroup=g&subscriptionMode=all&batch=1&autoAck=true", "")
	sh.Expect(cli.ExitOK, "group list", "g queen a/b Stable 0 2")
	sh.Expect(cli.ExitFailed, "group seek g --to 2999-01-01 --yes", "is in the future")
	sh.Expect(cli.ExitOK, "group seek g --to start --dry-run", "skips 0 messages and repeats 1", "nothing was changed")
	sh.Expect(cli.ExitUsage, "group seek g --to end", `add --yes to move group "g" to the end in 1 queue, which skips 2`)
	sh.Expect(cli.ExitOK, "group seek g --to end --yes", `moved group "g" to the end in 1 queue, which skips 2`)
	sh.Expect(cli.ExitOK, "group describe g", "a/b p 3 0")
	sh.Expect(cli.ExitOK, "group seek g --queue a/b --partition p --to start --yes", "repeats 3")
	sh.Expect(cli.ExitOK, "group describe g --json", `"offsetLag": 3`)
	sh.Expect(cli.ExitOK, "__complete group describe g", "g :4")
	sh.Expect(cli.ExitUsage, "group delete g", "add --yes")
	sh.Expect(cli.ExitOK, "group delete g --yes", "deleted group g from 1 queue")
	sh.Expect(cli.ExitFailed, "group delete g --yes", "found no group")

	sh.Expect(cli.ExitUsage, "queue delete a/b", "add --yes")
	sh.Expect(cli.ExitOK, "queue list", "PARTITIONS DEPTH", "a/b 1 3 - - 0")
	clitest.Request(t, broker, "GET", "/api/v1/pop/queue/a%2Fb", "")
	sh.Expect(cli.ExitOK, "group list", "__QUEUE_MODE__ is the group of")
	sh.Expect(cli.ExitOK, "queue delete a/b --yes", "deleted queue a/b")
	sh.Expect(cli.ExitFailed, "queue describe a/b", "does not exist")

	sh.Expect(cli.ExitOK, "cluster list", "1 leader")
	sh.Expect(cli.ExitFailed, "cluster remove 9 --yes", "node 9 is not a member")
	sh.Expect(cli.ExitFailed, "cluster add 2 --raft 127.0.0.1:1 --http 127.0.0.1:2", "single-node mode")
}

func TestNamesAreEscaped(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	const name = "\x1b[2J\u009b\u202e"
	sh.Run(cli.ExitOK, "1", "push "+name+" -p "+name)
	clitest.Request(t, broker, "GET", "/api/v1/pop/queue/"+url.PathEscape(name)+"?consumerGroup="+url.QueryEscape(name), "")

	for _, line := range []string{
		"queue list", "queue list --json", "queue describe " + name, "group list", "group describe " + name,
		"tail " + name, "push " + name,
	} {
		stdout, _ := sh.Run(cli.ExitOK, "", line)
		if strings.ContainsAny(stdout, "\x1b\u009b\u202e") || !strings.Contains(stdout, `\u001b[2J\u009b\u202e`) {
			t.Errorf("%q: %q", line, stdout)
		}
	}

	var queues []struct{ Name string }
	stdout, _ := sh.Run(cli.ExitOK, "", "queue list --json")
	if err := json.Unmarshal([]byte(stdout), &queues); err != nil || queues[0].Name != name {
		t.Errorf("%v: %s", err, stdout)
	}
}

func TestArguments(t *testing.T) {
	for _, c := range []struct {
		args      string
		code      int
		out, errs string
	}{
		{"version", cli.ExitOK, "queen 0.", ""},
		{"--version", cli.ExitOK, "queen 0.", ""},
		{"-v", cli.ExitOK, "queen 0.", ""},
		{"help", cli.ExitOK, "Run a broker:\n", ""},
		{"help exit-codes", cli.ExitOK, "64  invalid arguments", ""},
		{"help lake ddl", cli.ExitOK, "--for engine", ""},
		{"completion bash", cli.ExitOK, "bash completion", ""},
		{"completion x", cli.ExitUsage, "", `unknown command "x"`},
		{"completion", cli.ExitUsage, "", "completion requires a command: bash, fish"},
		{"help lake x", cli.ExitUsage, "", `unknown command "x"`},
		{"version x", cli.ExitUsage, "", `unknown command "x"`},
		{"__complete lake ddl --for d", cli.ExitOK, "duckdb\n", ""},
		{"settings", cli.ExitOK, "QUEEN_S3_MAX_WINDOW_MS", ""},
		{"settings --html", cli.ExitUsage, "", "unknown flag: --html (see queen settings --help)"},
		{"sevre", cli.ExitUsage, "", `queen: unknown command "sevre" for "queen": did you mean serve?`},
		{"lake verfy a --queue b", cli.ExitUsage, "", `unknown command "verfy" for "queen lake": did you mean verify?`},
		{"group delete g --queue= --yes", cli.ExitUsage, "", "--queue must not be empty"},
		{"push {}", cli.ExitUsage, "", "is a record: name a queue first"},
		{"push q {} --skip 1", cli.ExitUsage, "", "need a FILE"},
		{"consume q -n 0", cli.ExitUsage, "", "must be at least 1"},
		{"docs", cli.ExitOK, "reference/cli", ""},
		{"docs recovery restore-a-backup", cli.ExitOK, "## Restore a backup\n", ""},
		{"docs docs/recovery.md#restore-a-backup", cli.ExitOK, "## Restore a backup\n", ""},
		{"docs recovery zzz", cli.ExitUsage, "", "take-a-backup, restore-a-backup"},
		{"docs ../zzz", cli.ExitUsage, "", "nothing matches"},
		{"docs retention", cli.ExitOK, "$ queen docs operate set-a-retention\n", ""},
		{"docs my retention zzz", cli.ExitOK, "No section has all the words.\n10 of", ""},
		{"docs kafka consumer groups", cli.ExitOK, "$ queen docs kafka consumer-groups\n", ""},
		{"push q --id=", cli.ExitUsage, "", "--id must not be empty"},
		{"group seek g --to 2026-10-02T10:00:00", cli.ExitUsage, "", "add a time zone: 2026-10-02T10:00:00Z for UTC"},
		{"group seek g --to +2h", cli.ExitUsage, "", "--to must be end, or a time"},
		{"cluster confirm", cli.ExitUsage, "", "give one answer"},
		{"cluster confirm --copy --original-stopped", cli.ExitUsage, "", "give one answer"},
		{"cluster set-voters 1 2 2", cli.ExitUsage, "", "node 2 is given twice"},
		{"lake verify --token t a", cli.ExitUsage, "", "--token needs --broker or QUEEN_BROKER"},
		{"tail q --from yesterday", cli.ExitUsage, "", "use a date (2026-10-02)"},
		{"lake replay a --from 1d --to 25h", cli.ExitUsage, "", "--from must be before --to"},
		{"lake cat a --from 2026-01-12T09:00:00,5Z --to 2026-01-12T09:00:00,4+00", cli.ExitUsage, "", "before --to"},
		{"lake cat a --from 1d --to 25h", cli.ExitUsage, "", "--from must be before --to"},
		{"tail q --to 1h --follow", cli.ExitUsage, "", "[follow to] were all set"},
		{"dlq replay --yes", cli.ExitUsage, "", "select dead letters either by ID, or with --queue"},
		{"dlq delete --group= --from start --yes", cli.ExitUsage, "", "--group must not be empty"},
		{"dlq delete --group g 00000000-0000-0001-0000-000000000001", cli.ExitUsage, "", "either by ID"},
		{"dlq delete orders --yes", cli.ExitUsage, "", `"orders" is not the ID of a dead letter`},
		{"tenant list", cli.ExitConfig, "", "set QUEEN_PROXY_CP_TOKEN or --token-file"},
		{"tenant list --proxy=", cli.ExitUsage, "", "--proxy must not be empty"},
		{"tenant list --token x", cli.ExitUsage, "", "unknown flag: --token"},
		{"version --json", cli.ExitOK, `"version": "0.`, ""},
		{"--port 1", cli.ExitUsage, "", "queen: unknown flag: --port"},
		{"lake verify --help", cli.ExitOK, "queen lake verify", ""},
		{"settings -h", cli.ExitOK, "queen settings", ""},
		{"lake", cli.ExitUsage, "", "lake requires a command: cat, ddl, drop, gc, lifecycle, ls, replay, resume"},
		{"lake rm a", cli.ExitUsage, "", `unknown command "rm"`},
		{"lake ls", cli.ExitUsage, "", "or `queen lake ls queen-dev/lake` for the lake of `queen dev`"},
		{"lake lifecycle", cli.ExitUsage, "", "QUEEN_S3_BUCKET is not set"},
		{"lake ls a b", cli.ExitUsage, "", "accepts at most 1 arg(s), received 2"},
		{"lake verify --broker ftp://h a", cli.ExitUsage, "", "--broker is invalid: use HOST:PORT or a URL"},
		{"lake verify --broker= a", cli.ExitUsage, "", "--broker is invalid"},
		{"backup - --broker 127.0.0.1:1", cli.ExitFailed, "", "cannot reach the broker: dial tcp 127.0.0.1:1"},
		{"lake ls s3://", cli.ExitUsage, "", `TARGET is "s3://"`},
		{"lake ls --broker x a", cli.ExitUsage, "", "unknown flag: --broker"},
		{"lake ddl a", cli.ExitUsage, "", "--for must be one of athena, clickhouse, duckdb, spark, trino"},
		{"lake ddl --for oracle a", cli.ExitUsage, "", "--for must be one of athena"},
		{"lake ddl --for oracle --iceberg a", cli.ExitUsage, "", "one of athena, clickhouse, duckdb, pyiceberg"},
		{"lake ddl --for pyiceberg a", cli.ExitUsage, "", "TARGET must be s3://BUCKET"},
		{"lake ddl --for duckdb --broker= a", cli.ExitUsage, "", "--broker is invalid"},
		{"lake gc ../../../docs", cli.ExitFailed, "", "no Iceberg table under queen/"},
		{"lake gc --min-age -1h a", cli.ExitUsage, "", "must not be negative"},
		{"lake drop --before yesterday --yes", cli.ExitUsage, "", "must be a date"},
		{"lake drop --before 2026-01-01 --queue= --yes", cli.ExitUsage, "", "--queue must not be empty"},
		{"lake stats --for duckdb a", cli.ExitUsage, "", "unknown flag: --for"},
		{"lake ddl --for duckdb /nonexistent", cli.ExitFailed, "", "no such file"},
		{"lake stats /nonexistent", cli.ExitFailed, "", "no such file"},
		{"lake verify --wait 1s a", cli.ExitUsage, "", "--wait needs --broker or QUEEN_BROKER"},
		{"lake verify --queue a --queue=b a", cli.ExitUsage, "", "--queue is given twice"},
		{"consume q -g a --group b", cli.ExitUsage, "", "--group is given twice"},
		{"lake wait --queue a --queue b", cli.ExitUsage, "", "--through is required"},
		{"lake verify --moved a", cli.ExitUsage, "", "unknown flag"},
		{"lake ddl --for duckdb --token t a", cli.ExitUsage, "", "--token needs --broker"},
		{"lake ddl --for duckdb --tenant x a", cli.ExitUsage, "", "use the UUID"},
		{"health --ca-file f", cli.ExitUsage, "", "--ca-file needs --broker"},
		{"status --limit 201", cli.ExitUsage, "", "from 1 to 200"},
		{"lake verify --wait 0 a", cli.ExitUsage, "", "--wait must be positive"},
		{"lake verify --align week a", cli.ExitUsage, "", "--align must be none"},
		{"lake verify a --align hour", cli.ExitUsage, "", "--align must be none"},
		{"lake verify --align none /nonexistent", cli.ExitFailed, "", "no such file"},
		{"lake verify /nonexistent", cli.ExitFailed, "", "no such file"},
		{"lake ls ../../../docs", cli.ExitOK,
			"the lake is empty: no window has been written under queen/ in ../../../docs", ""},
		{"lake ddl --for duckdb ../../../docs", cli.ExitFailed, "", "printed no SQL"},
		{"lake verify ../../../docs", cli.ExitFailed, "the lake is empty", "nothing was verified"},
		{"lake replay ../../../docs", cli.ExitFailed, "the lake is empty", "nothing was replayed"},
		{"lake ls ../../../docs --prefix reference", cli.ExitFailed, "",
			"no lake under reference/ in ../../../docs, only other"},
		{"lake verify s3://lake", cli.ExitConfig, "", "queen: QUEEN_S3_ENDPOINT is not set: it is"},
		{"lake verify --prefix us s3://lake/eu", cli.ExitUsage, "",
			"conflicting prefixes: eu in TARGET, us in --prefix"},
		{"lake ls --prefix a/../b /tmp", cli.ExitConfig, "", "QUEEN_S3_PREFIX=a/../b has the segment"},
	} {
		var stdout, stderr bytes.Buffer
		code := root.Run(strings.Fields(c.args), nil, &stdout, &stderr)
		if code != c.code || !strings.Contains(stdout.String(), c.out) || !strings.Contains(stderr.String(), c.errs) {
			t.Errorf("queen %s: exit code %d\n%s%s", c.args, code, stdout.String(), stderr.String())
		}
	}
}
