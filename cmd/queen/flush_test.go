package main

import (
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/fakes3"
)

// startSlowLake returns a lake whose windows close only on request.
func startSlowLake(t *testing.T, env ...string) testLake {
	return startLake(t, append(env, "QUEEN_S3_MAX_WINDOW_MS=3600000", "QUEEN_S3_ALIGN=none")...)
}

func TestFlushClosesTheOpenWindows(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t, "QUEEN_S3_QUEUES=*,!private")
	l.expect(exitFailed, "sink flush", "no sink mirrors any queue")
	l.expect(exitOK, "lake ls s3://lake", "the lake is empty", "after at most 1h0m0s", "`queen sink flush`")
	for _, queue := range []string{"orders", "clicks", "private"} {
		l.run(exitOK, numbers(0, 3), "push "+queue+" -")
	}
	l.expect(exitTimeout, "lake wait --through 0s --timeout 0", `queue "clicks"`)
	l.expect(exitOK, "sink flush orders --timeout 1m", "1 queue complete through")
	l.expect(exitOK, "lake stats s3://lake", "1 window", "3 records")
	l.expect(exitOK, "lake ls s3://lake --queue clicks", `queue "clicks" has no window yet`, "`queen sink flush`")
	l.expect(exitFailed, "lake ls s3://lake --queue click", `no queue "click"`, "does not mirror a queue of that name")

	// The request for orders has not expired yet, and must not close the next window.
	l.run(exitOK, numbers(3, 5), "push orders -")
	l.expect(exitTimeout, "lake wait --through 0s --queue orders --timeout 1500ms",
		"its open window is due in", "`queen sink flush` closes it now")
	l.expect(exitOK, "status", "filling, due in", "The next window is due in", "run: queen sink flush")
	l.expect(exitOK, "sink flush --timeout 1m", "2 queues complete through")
	l.expect(exitOK, "sink flush --timeout 0")
	l.expect(exitOK, "lake stats s3://lake", "3 windows", "8 records")

	l.expect(exitFailed, "sink flush private", "no sink mirrors it")
	l.expect(exitFailed, "sink flush order", `queue "order" does not exist`)
	l.expect(exitUsage, "sink flush --from 2999-01-01", "--from must be before")
	l.expect(exitOK, "queue configure orders sinkEnabled=false")
	l.expect(exitFailed, "sink flush orders", "paused by sinkEnabled=false")
	l.run(exitOK, numbers(3, 5), "push clicks -")
	l.expect(exitFailed, "sink flush --timeout 1m", "paused by sinkEnabled=false", "1 other queue complete through")
	l.expect(exitOK, "lake stats s3://lake", "4 windows", "10 records")
}

func TestFlushPassesOverAcknowledgedGapsAndWaitDoesNot(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t)
	expectGap := func(sh shell) {
		t.Helper()
		sh.run(exitOK, numbers(0, 1), "push orders -")
		sh.expect(exitOK, "sink flush --timeout 1m", "except for gaps")
		sh.expect(exitLoss, "lake wait --through 0s --timeout 1m")
	}
	l.run(exitOK, numbers(0, 1), "push orders -")
	l.expect(exitOK, "sink flush --timeout 1m")
	backups, dir := t.TempDir(), t.TempDir()
	l.expect(exitOK, "backup --keep 1 "+backups)

	for range 2 { // an acknowledgement does not cover the next loss
		l.run(exitOK, numbers(0, 1), "push orders -")
		request(t, l.broker, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
		l.expect(exitLoss, "sink flush --timeout 1m", "or acknowledge the losses")
		listing, _ := l.run(exitOK, "", "sink acknowledge default")
		_, acknowledge, _ := strings.Cut(listing, "run:\n  queen ")
		l.expect(exitOK, acknowledge)
		expectGap(l.shell)
	}

	_ = l.broker.Process.Kill()
	l.broker.wait(t)
	l.expect(exitOK, "restore "+backups+" --dir "+dir)
	restored, _ := startBroker(t, append(l.bucket, "QUEEN_RAFT_DIR="+dir, "QUEEN_S3_LEASE_TTL_MS=1000")...)
	restored.expect(exitFailed, "sink flush --timeout 1m", "queen cluster confirm")
	restored.expect(exitOK, "cluster confirm --original-stopped")
	restored.expect(exitOK, "lake resume")
	expectGap(restored)
}

func TestFlushFailsOnASelectedQueueWhoseNameIsTooLong(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t, "QUEEN_S3_QUEUES=*,!private*")
	long := strings.Repeat("é", 60)
	for _, queue := range []string{"orders", long, "private" + long} {
		l.run(exitOK, numbers(0, 3), "push "+queue+" -")
	}
	const reason = "its name is too long for a bucket"
	l.expect(exitFailed, "sink flush --timeout 1m", reason, "1 other queue complete through")
	l.expect(exitFailed, "sink flush "+long, reason)
	l.expect(exitFailed, "lake wait --through 0s", reason)
	l.expect(exitFailed, "lake verify s3://lake", reason, "FAULTS: 1 ")
	l.awaitStatus("a problem", func(text string) bool { return strings.Contains(text, `"name_too_long"`) })

	l.expect(exitOK, "queue configure "+long+" sinkEnabled=false")
	l.expect(exitOK, "sink flush --timeout 1m", "1 queue complete through")
	l.expect(exitOK, "lake verify s3://lake")
	l.awaitStatus("no problem", func(text string) bool { return !strings.Contains(text, "too long") })
}

// awaitStatus waits until ok accepts the output of `queen status --json`.
func (l testLake) awaitStatus(what string, ok func(text string) bool) {
	l.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		var out strings.Builder
		run([]string{"status", "--json"}, l.env, &out, io.Discard)
		if out.Len() > 0 && ok(out.String()) {
			return
		}
		if time.Now().After(deadline) {
			l.t.Fatalf("want %s: %s", what, &out)
		}
	}
}

func TestFlushDuringAnOutageTimesOutAndNamesTheCause(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t)
	l.run(exitOK, numbers(0, 3), "push orders -")
	l.expect(exitOK, "sink flush --timeout 1m")
	l.store.Script(fakes3.Rule{Status: 403, Code: "AccessDenied"})
	l.run(exitOK, numbers(3, 4), "push orders -")
	// How soon the sink meets the error depends on the machine, and a flush cannot name it earlier.
	for range 60 {
		if _, stderr := l.run(exitTimeout, "", "sink flush --timeout 1s"); strings.Contains(stderr, "AccessDenied") {
			return
		}
	}
	t.Error("no flush has named the bucket's error")
}

func TestFlushNamesSettingsThatDifferFromTheLake(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t)
	l.run(exitOK, numbers(0, 3), "push orders -")
	l.expect(exitOK, "sink flush --timeout 1m")
	for _, setting := range []string{"QUEEN_S3_PREFIX=other", "QUEEN_S3_SINK=other"} {
		_ = l.broker.Process.Signal(syscall.SIGTERM)
		l.broker.wait(t)
		env := []string{"QUEEN_RAFT_DIR=" + dataDir(l.broker), setting}
		l.shell, l.broker = startBroker(t, slices.Concat(l.bucket, env)...)
		l.run(exitOK, numbers(3, 4), "push orders -")
		l.awaitStatus("a problem", func(text string) bool { return strings.Contains(text, `"lake_mismatch"`) })
		l.expect(exitTimeout, "sink flush --timeout 0", "this node mirrors nothing")
	}
}

func TestEmptyLakeSaysWhenItsFirstWindowIsDue(t *testing.T) {
	t.Parallel()
	// The time must be known even before the sink has polled for records.
	l := startSlowLake(t, "QUEEN_S3_DISCOVERY_INTERVAL_MS=60000")
	l.run(exitOK, numbers(0, 3), "push orders -")
	for _, command := range []string{"ls", "cat", "stats", "stats --queue orders"} {
		l.expect(exitOK, "lake "+command+" s3://lake",
			"the lake is empty", "The first window is due in", "queen sink flush")
	}
	l.expect(exitFailed, "lake verify s3://lake", "The first window is due in")
	l.expect(exitFailed, "lake ddl s3://lake --for duckdb", "The first window is due in")
	l.expect(exitFailed, "lake ddl s3://lake --for duckdb --iceberg", "The first window is due in")
	l.expect(exitOK, "lake ls s3://lake/other", "five minutes by default")
	l.expect(exitOK, "status", ", due in")
}
