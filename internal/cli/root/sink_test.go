package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
)

func TestAcknowledgeListsLossesAndPrintsTheCommandThatClearsThem(t *testing.T) {
	t.Parallel()
	_, env := clitest.StartBucket(t)
	unreachable := "QUEEN_S3_ENDPOINT=http://" + freeport.Address(t)
	sh, broker := clitest.StartBroker(t, append(env, unreachable)...)
	clitest.Request(t, broker, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1},{"queue":"orders","payload":2}]}`)
	clitest.Request(t, broker, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")

	sh.Expect(cli.ExitFailed, "sink acknowledge mistyped", "is not registered")
	listing, _ := sh.Run(cli.ExitOK, "", "sink acknowledge default")
	_, command, _ := strings.Cut(listing, "run:\n  queen ")
	command = strings.TrimSpace(command)
	sh.Expect(cli.ExitOK, "sink acknowledge default", "orders 2 records_lost")
	sh.Expect(cli.ExitFailed, "status", "Sink: default Queues: orders", "`queen "+command+"`")
	sh.Expect(cli.ExitFailed, "sink acknowledge default --through 2000-01-01T00:00:00.000000Z",
		"acknowledged 0 lost", "more records have been lost")
	sh.Expect(cli.ExitOK, command, "acknowledged 2 lost", "no unacknowledged losses")
}

func TestConcurrencySaysWhatTheNodeWillUse(t *testing.T) {
	t.Parallel()
	twoCores := clitest.StartLake(t, "GOMAXPROCS=2")
	twoCores.Expect(cli.ExitOK, "sink concurrency 200",
		"set to 200", "this node will use 2, limited by its cores, and 1 while pushes arrive")
	twoCores.Expect(cli.ExitOK, "sink concurrency 2", "this node will use 2, and 1 while")

	littleMemory := clitest.StartLake(t, "GOMAXPROCS=64", "QUEEN_S3_MEMORY_MB=64")
	littleMemory.Expect(cli.ExitOK, "sink concurrency 200", "limited by its memory budget (QUEEN_S3_MEMORY_MB)")

	withoutSink, _ := clitest.StartBroker(t)
	if out, _ := withoutSink.Run(cli.ExitOK, "", "sink concurrency 200"); strings.Contains(out, "this node") {
		t.Errorf("a node without a sink uses no workers: %s", out)
	}
}

func TestRestartedNodeLogsTheOverrideOfTheConcurrency(t *testing.T) {
	t.Parallel()
	_, env := clitest.StartBucket(t)
	env = append(env, "QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_S3_FETCH_CONCURRENCY=2")

	// run starts the broker, runs a command once the sink has started, and returns the log until then.
	run := func(command string) (log string) {
		sh, broker := clitest.StartBroker(t, env...)
		log = strings.Join(broker.Lines, "")
		for !strings.Contains(log, "starting the S3 sink") {
			line, err := broker.Stderr.ReadString('\n')
			if err != nil {
				t.Fatalf("%v: %s", err, log)
			}
			log += line
		}

		sh.Expect(cli.ExitOK, command)
		_ = broker.Process.Kill()
		broker.Wait(t)
		return log
	}

	run("sink concurrency 1")
	if log := run("sink concurrency --clear"); !strings.Contains(log, "concurrency --clear` override=1 setting=2") {
		t.Errorf("the log does not name the override: %s", log)
	}
	if log := run("sink list"); strings.Contains(log, "--clear") {
		t.Errorf("the log names an override that was cleared: %s", log)
	}
}
