package root_test

import (
	"encoding/json"
	"io"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

func TestFlushClosesTheOpenWindows(t *testing.T) {
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_QUEUES=*,!private")
	l.Expect(cli.ExitFailed, "sink flush", "no sink mirrors any queue")
	l.Expect(cli.ExitOK, "lake ls s3://lake", "the lake is empty", "after at most 1h0m0s", "`queen sink flush`")
	for _, queue := range []string{"orders", "clicks", "private"} {
		l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push "+queue+" -")
	}
	l.Expect(cli.ExitTimeout, "lake wait --through 0s --timeout 0", `queue "clicks"`)
	l.Expect(cli.ExitOK, "sink flush orders --timeout 1m", "1 queue complete through")
	l.Expect(cli.ExitOK, "lake stats s3://lake", "1 window", "3 records")
	l.Expect(cli.ExitOK, "lake ls s3://lake --queue clicks", `queue "clicks" has no window yet`, "`queen sink flush`")
	l.Expect(cli.ExitFailed, "lake ls s3://lake --queue click", `no queue "click"`, "does not mirror a queue of that name")

	// The request for orders has not expired yet, and must not close the next window.
	l.Run(cli.ExitOK, clitest.Numbers(3, 5), "push orders -")
	l.Expect(cli.ExitTimeout, "lake wait --through 0s --queue orders --timeout 1500ms",
		"its open window is due in", "`queen sink flush` can close it sooner")
	l.Expect(cli.ExitOK, "status", "collecting, due in", "The next window is due in", "run: queen sink flush")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m", "2 queues complete through")
	l.Expect(cli.ExitOK, "sink flush --timeout 0")
	l.Expect(cli.ExitOK, "lake stats s3://lake", "3 windows", "8 records")

	l.Expect(cli.ExitFailed, "sink flush private", "no sink mirrors it")
	l.Expect(cli.ExitFailed, "sink flush order", `queue "order" does not exist`)
	l.Expect(cli.ExitUsage, "sink flush --from 2999-01-01", "--from must be before")
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Expect(cli.ExitOK, "sink flush orders") // no record waits yet
	l.Run(cli.ExitOK, "5", "push orders")
	l.Expect(cli.ExitFailed, "sink flush orders", `queue "orders" is paused`)
	l.Run(cli.ExitOK, clitest.Numbers(3, 5), "push clicks -")
	l.Expect(cli.ExitFailed, "sink flush --timeout 1m", `queue "orders" is paused`, "1 other queue complete through")
	l.Expect(cli.ExitOK, "lake stats s3://lake", "4 windows", "10 records")
}

func TestFlushPassesOverAcknowledgedGapsAndWaitDoesNot(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t)
	expectGap := func(sh clitest.Shell) {
		t.Helper()
		sh.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
		sh.Expect(cli.ExitOK, "sink flush --timeout 1m", "except for gaps")
		sh.Expect(cli.ExitLoss, "lake wait --through 0s --timeout 1m")
	}
	l.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m")
	backups, dir := t.TempDir(), t.TempDir()
	l.Expect(cli.ExitOK, "backup --keep 1 "+backups)

	for range 2 { // an acknowledgement does not cover the next loss
		l.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
		clitest.Request(t, l.Broker, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
		l.Expect(cli.ExitLoss, "sink flush --timeout 1m", "or acknowledge the losses")
		listing, _ := l.Run(cli.ExitOK, "", "sink acknowledge default")
		_, acknowledge, _ := strings.Cut(listing, "run:\n  queen ")
		l.Expect(cli.ExitOK, acknowledge)
		expectGap(l.Shell)
	}

	_ = l.Broker.Process.Kill()
	l.Broker.Wait(t)
	l.Expect(cli.ExitOK, "restore "+backups+" --dir "+dir)
	restored, _ := clitest.StartBroker(t, append(l.Bucket, "QUEEN_RAFT_DIR="+dir, "QUEEN_S3_LEASE_TTL_MS=1000")...)
	restored.Expect(cli.ExitFailed, "sink flush --timeout 1m", "queen cluster confirm")
	restored.Expect(cli.ExitOK, "cluster confirm --original-stopped")
	expectGap(restored)
}

func TestFlushFailsOnASelectedQueueWhoseNameIsTooLong(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_QUEUES=*,!private*")
	long := strings.Repeat("é", 60)
	for _, queue := range []string{"orders", long, "private" + long} {
		l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push "+queue+" -")
	}
	const reason = "its name is too long for a bucket"
	l.Expect(cli.ExitFailed, "sink flush --timeout 1m", reason, "1 other queue complete through")
	l.Expect(cli.ExitFailed, "sink flush "+long, reason)
	l.Expect(cli.ExitFailed, "lake wait --through 0s", reason)
	l.Expect(cli.ExitFailed, "lake verify s3://lake --align none", reason, "FAULTS: 1 ")
	awaitStatus(l, "a problem", func(text string) bool { return strings.Contains(text, `"name_too_long"`) })

	l.Expect(cli.ExitOK, "queue configure "+long+" sinkEnabled=false")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m", "1 queue complete through")
	l.Expect(cli.ExitOK, "lake verify s3://lake --align none")
	awaitStatus(l, "no problem", func(text string) bool { return !strings.Contains(text, "too long") })
}

func TestFlushDuringAnOutageTimesOutAndNamesTheCause(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m")
	l.Store.Script(fakes3.Rule{Status: 403, Code: "AccessDenied"})
	l.Run(cli.ExitOK, clitest.Numbers(3, 4), "push orders -")
	// How soon the sink meets the error depends on the machine, and a flush cannot name it earlier.
	for range 60 {
		_, stderr := l.Run(cli.ExitTimeout, "", "sink flush --timeout 1s")
		if strings.Contains(stderr, "AccessDenied") {
			return
		}
	}
	t.Error("no flush has named the bucket's error")
}

func TestFlushNamesSettingsThatDifferFromTheLake(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m")
	for _, setting := range []string{"QUEEN_S3_PREFIX=other", "QUEEN_S3_SINK=other"} {
		_ = l.Broker.Process.Signal(syscall.SIGTERM)
		l.Broker.Wait(t)
		env := []string{"QUEEN_RAFT_DIR=" + clitest.DataDir(l.Broker), setting}
		l.Shell, l.Broker = clitest.StartBroker(t, slices.Concat(l.Bucket, env)...)
		l.Run(cli.ExitOK, clitest.Numbers(3, 4), "push orders -")
		awaitStatus(l, "a problem", func(text string) bool { return strings.Contains(text, `"lake_mismatch"`) })
		l.Expect(cli.ExitTimeout, "sink flush --timeout 0", "this node mirrors nothing")
	}
}

func TestEmptyLakeSaysWhenItsFirstWindowIsDue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	// The time must be known even before the sink has polled for records.
	l := clitest.StartSlowLake(t, "QUEEN_S3_DISCOVERY_INTERVAL_MS=60000")
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	for _, command := range []string{"ls", "cat", "stats", "stats --queue orders"} {
		l.Expect(cli.ExitOK, "lake "+command+" s3://lake",
			"the lake is empty", "The first window is due in", "queen sink flush")
	}
	l.Expect(cli.ExitFailed, "lake verify s3://lake", "The first window is due in")
	l.Expect(cli.ExitFailed, "lake ddl s3://lake --for duckdb", "The first window is due in")
	l.Expect(cli.ExitFailed, "lake ddl s3://lake --for duckdb --iceberg", "The first window is due in")
	l.Expect(cli.ExitOK, "lake ls s3://lake/other", "five minutes by default")
	l.Expect(cli.ExitOK, "status", ", due in")
}

func TestHealthyFlushWaitsForTheGuardInSilence(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_SAFE_GUARD_MS=5000")
	l.Run(cli.ExitOK, clitest.Numbers(0, 3), "push orders -")
	early := regexp.MustCompile(`still waiting after \ds`) // on a slow machine, a later notice is right
	if _, stderr := l.Run(cli.ExitOK, "", "sink flush --timeout 1m"); early.MatchString(stderr) {
		t.Error(stderr)
	}
}

// awaitStatus waits until ok accepts the output of `queen status --json`. It skips a status whose advice
// stops before a loss, because that loss was stored during the check.
func awaitStatus(l clitest.Lake, what string, ok func(text string) bool) {
	l.T.Helper()
	poll := time.Tick(20 * time.Millisecond) // the broker is another process, so its clock is real
	for deadline := time.Now().Add(time.Minute); ; <-poll {
		var out strings.Builder
		root.Run([]string{"status", "--json"}, l.Env, &out, io.Discard)
		var status struct{ Problems []health.Problem }
		err := json.Unmarshal([]byte(out.String()), &status)
		stopsEarly := func(p health.Problem) bool { return !strings.Contains(p.Detail, p.Through) }
		if err == nil && !slices.ContainsFunc(status.Problems, stopsEarly) && ok(out.String()) {
			return
		}
		if time.Now().After(deadline) {
			l.T.Fatalf("want %s: %s", what, &out)
		}
	}
}
