package root_test

import (
	"net/http"
	"strings"
	"sync"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

const endPause = "end its pause with `queen queue configure orders sinkEnabled=true`; "

// expectRefusedDelete checks that the queue "orders" stays with its payloads, and that the error has
// the usual advice. steps are the texts that must come before that advice.
func expectRefusedDelete(sh clitest.Shell, payloads string, steps ...string) {
	sh.T.Helper()
	advice := "To keep them: " + strings.Join(steps, "") +
		"stop its producers and timers; run `queen sink flush orders`; and delete it again"
	sh.Expect(cli.ExitFailed, "queue delete orders --yes", "409", `queue "orders" was not deleted`, advice,
		"`queen queue delete orders --no-wait`", "?wait=false")
	sh.ExpectPayloads("orders", payloads)
}

// flushAndDelete follows the usual advice, and checks that the lake then has this number of records.
func flushAndDelete(sh clitest.Shell, records string) {
	sh.T.Helper()
	sh.Expect(cli.ExitOK, "sink flush orders --timeout 5m")
	if out, _ := sh.Run(cli.ExitOK, "", "queue delete orders --yes"); strings.Contains(out, "record(s)") {
		sh.T.Errorf("the delete left records out of the lake: %s", out)
	}
	sh.Expect(cli.ExitFailed, "queue describe orders", "does not exist")
	sh.Expect(cli.ExitOK, "lake stats s3://lake", " "+records+" records")
}

func TestDeleteRefusesWhileTheBucketIsDown(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	store.Script(fakes3.Rule{Status: http.StatusServiceUnavailable})
	sh, _ := clitest.StartBroker(t, bucket...)
	sh = sh.With(bucket...)
	sh.Run(cli.ExitOK, "1\n2\n", "push orders -")
	expectRefusedDelete(sh, "1\n2\n")

	sh.Run(cli.ExitOK, "1", "push clicks")
	sh.Expect(cli.ExitOK, "queue delete clicks --yes --no-wait", "1 record(s) were not mirrored")

	store.ClearRules()
	flushAndDelete(sh, "2")
}

func TestDeleteRefusesWhileTheGuardIsLongerThanItsWait(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_SAFE_GUARD_MS=300000")
	l.Run(cli.ExitOK, "1\n2\n", "push orders -")
	expectRefusedDelete(l.Shell, "1\n2\n")
}

func TestDeleteRefusesIfARecordArrivesDuringItsWait(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for name, request := range map[string]struct{ path, body string }{
		"push": {path: "/api/v1/push", body: `{"items":[{"queue":"orders","payload":2}]}`},
		"timer": {
			path: "/api/v1/timers",
			body: `{"operations":[{"op":"schedule","queue":"orders","timerKey":"k","delayMs":1,"payload":"Mg=="}]}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartSlowLake(t)
			release := make(chan struct{})
			l.Store.Script(fakes3.Rule{Op: "put", Key: "*.zst", Hold: release})
			l.Run(cli.ExitOK, "1", "push orders")

			var deleting sync.WaitGroup
			deleting.Go(func() { expectRefusedDelete(l.Shell, "1\n2\n") })
			l.WaitForUpload()
			clitest.Request(t, l.Broker, "POST", request.path, request.body)
			l.WaitFor("tail --from start --raw orders", "1\n2\n")
			close(release)
			deleting.Wait()

			flushAndDelete(l.Shell, "2")
		})
	}
}

func TestDeleteOfAPausedQueueRefusesUntilItIsMirroredAgain(t *testing.T) {
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Run(cli.ExitOK, "1", "push orders")
	l.Expect(cli.ExitOK, "sink flush orders --timeout 5m")
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Run(cli.ExitOK, "2", "push orders")
	expectRefusedDelete(l.Shell, "1\n2\n", endPause)

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	flushAndDelete(l.Shell, "2")
}

func TestDeleteInAnUnconfirmedClusterRefusesUntilItIsConfirmed(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_LEASE_TTL_MS=1000")
	l.Run(cli.ExitOK, "1\n2\n", "push orders -")
	backups, dir := t.TempDir(), t.TempDir()
	l.Expect(cli.ExitOK, "backup --keep 1 "+backups)
	_ = l.Broker.Process.Kill()
	l.Broker.Wait(t)
	l.Expect(cli.ExitOK, "restore "+backups+" --dir "+dir)

	restored, _ := clitest.StartBroker(t, append(l.Bucket, "QUEEN_RAFT_DIR="+dir, "QUEEN_S3_LEASE_TTL_MS=1000")...)
	restored = restored.With(l.Bucket...)
	expectRefusedDelete(restored, "1\n2\n",
		"confirm the cluster (see `queen cluster confirm --help`), because no sink runs until then; ")

	restored.Expect(cli.ExitOK, "cluster confirm --help", "--original-stopped")
	restored.Expect(cli.ExitOK, "cluster confirm --original-stopped")
	flushAndDelete(restored, "2")
}

func TestDeleteRefusesForAPausedQueueThatNeverReachedTheBucket(t *testing.T) {
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	store.Script(fakes3.Rule{Status: http.StatusServiceUnavailable})
	sh, _ := clitest.StartBroker(t, bucket...)
	sh.Run(cli.ExitOK, "1\n2\n", "push orders -")
	sh.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	expectRefusedDelete(sh, "1\n2\n", endPause)

	out, _ := sh.Run(cli.ExitOK, "", "queue delete orders --yes --no-wait")
	if !strings.Contains(out, "2 record(s) were not mirrored") || strings.Contains(out, "lake") {
		t.Errorf("the delete printed: %s", out)
	}
}

func TestDeleteRefusesForAPausedQueueThatOnlyItsOptionSelected(t *testing.T) {
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_QUEUES=other")
	l.Expect(cli.ExitOK, "queue create orders sinkEnabled=true")
	l.Run(cli.ExitOK, "1", "push orders")
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Run(cli.ExitOK, "2", "push orders")
	expectRefusedDelete(l.Shell, "1\n2\n", endPause)
}

func TestQueueThatAClientCreatesAgainStaysExcluded(t *testing.T) {
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Expect(cli.ExitOK, "queue create secrets sinkEnabled=false")
	for range 2 {
		l.Run(cli.ExitOK, "1", "push secrets")
		l.Expect(cli.ExitOK, "sink flush --timeout 5m", "0 queues complete")
		l.Expect(cli.ExitFailed, "sink flush secrets", "no sink mirrors it")
		l.Expect(cli.ExitOK, "queue delete secrets --yes")
	}

	l.Expect(cli.ExitOK, "queue create secrets sinkEnabled=")
	l.Run(cli.ExitOK, "2", "push secrets")
	l.Expect(cli.ExitOK, "sink flush --timeout 5m", "1 queue complete")
	l.Expect(cli.ExitOK, "lake stats s3://lake", " 1 record")
}

func TestNoManifestListsThePartitionsOfADeletedPausedQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Run(cli.ExitOK, "1", "push orders")
	l.Expect(cli.ExitOK, "sink flush --timeout 5m")
	l.Run(cli.ExitOK, "2", "push orders --partition ada@example.com")
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	l.Expect(cli.ExitOK, "queue delete orders --yes --no-wait", "its lake stays", "1 record(s) were not mirrored")

	l.Expect(cli.ExitLoss, "lake wait --queue orders --through 0s --timeout 1m", "may be lost")
	l.Run(cli.ExitOK, "3", "push orders") // a running client creates the queue again
	l.Expect(cli.ExitLoss, "lake wait --queue orders --through 0s --timeout 1m", "may be lost")
	l.Expect(cli.ExitLoss, "sink flush --timeout 5m", "acknowledge")
	listing, _ := l.Run(cli.ExitOK, "", "sink acknowledge default")
	_, acknowledge, _ := strings.Cut(listing, "run:\n  queen ")
	l.Expect(cli.ExitOK, acknowledge)
	l.Expect(cli.ExitOK, "sink flush --timeout 5m")

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	l.Expect(cli.ExitOK, "sink flush --timeout 5m")
	l.Expect(cli.ExitOK, "lake verify s3://lake --align none")
	l.Expect(cli.ExitOK, "lake stats s3://lake", " 2 records")
	if clitest.FilesContain(t, l.Copy(func(_ string, data []byte) []byte { return data }), "example.com") {
		t.Error("the bucket has the name of the partition")
	}
}
