package root_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// pauseWithRecord mirrors one record of a queue, pauses the queue, and pushes another. It returns the two commands
// that the reply to the pause gives.
func pauseWithRecord(sh clitest.Shell, queue string) (resume, exclude string) {
	sh.T.Helper()
	sh.Run(cli.ExitOK, "1", "push "+queue)
	sh.Expect(cli.ExitOK, "sink flush --timeout 5m "+queue)
	stdout, stderr := sh.Run(cli.ExitOK, "", "queue configure "+queue+" sinkEnabled=false")
	sh.Run(cli.ExitOK, "2", "push "+queue+" --partition ada@example.com")

	reply := stdout + stderr
	return clitest.Between(reply, "To resume the queue, run `queen ", "`"), clitest.Between(reply, "lake, run `queen ", "`")
}

func TestReplyToAPauseSaysHowToEndIt(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, selection := range []string{"*", "orders,users"} {
		t.Run(selection, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartSlowLake(t, "QUEEN_S3_QUEUES="+selection)
			resume, _ := pauseWithRecord(l.Shell, "orders")
			_, exclude := pauseWithRecord(l.Shell, "users")
			l.Expect(cli.ExitOK, "sink list", `queue "users" has sinkEnabled=false`, "(paused)")

			l.Expect(cli.ExitOK, resume)
			l.Expect(cli.ExitFailed, strings.Replace(exclude, "users", "orders", 1), "first pause it")
			l.Expect(cli.ExitFailed, flushAll, `queue "users" is paused`, exclude)
			l.Expect(cli.ExitFailed, strings.TrimSuffix(exclude, " --abandon"), `sink "default"`, "nothing was changed")
			l.Expect(cli.ExitFailed, "queue delete users --yes", "409")

			for range 2 {
				l.Expect(cli.ExitOK, exclude, `queue "users" is excluded`)
			}
			l.Expect(cli.ExitOK, flushAll)
			l.Expect(cli.ExitOK, "queue delete users --yes")
			l.Run(cli.ExitOK, "3", "push users")
			l.Expect(cli.ExitOK, flushAll)
			l.Expect(cli.ExitOK, "lake stats s3://lake --queue users", " 1 record")
			l.Expect(cli.ExitOK, "lake stats s3://lake --queue orders", " 2 records")
		})
	}
}

func TestTenantOrOperatorMakesATenantsPausePermanent(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	_, bucket := clitest.StartBucket(t)
	sh, operator := startProxyAndBroker(t, bucket...)
	tenant := addMirroredTenant(sh, bucket, "acme", "00000000-0000-0000-0000-00000000aaaa")

	_, exclude := pauseWithRecord(tenant, "orders")
	tenant.Expect(cli.ExitFailed, "sink unregister default --abandon", "403")
	tenant.Expect(cli.ExitFailed, strings.TrimSuffix(exclude, " --abandon"), "nothing was changed")
	tenant.Expect(cli.ExitOK, exclude, "is excluded")
	tenant.Expect(cli.ExitOK, "queue delete orders --yes")

	// The default tenant has a paused queue with the same name, which no printed command may touch.
	pauseWithRecord(operator, "users")
	_, exclude = pauseWithRecord(tenant, "users")
	other, _ := sh.Run(cli.ExitOK, "", "tenant provision globex")
	sh.With("QUEEN_TOKEN="+other).Expect(cli.ExitFailed, exclude, "403")
	_, refusal := operator.Run(cli.ExitFailed, "", strings.TrimSuffix(exclude, " --abandon"))
	operator.Expect(cli.ExitOK, clitest.Between(refusal, "lake, run `queen ", "`"), "is excluded")
	tenant.Expect(cli.ExitOK, flushAll)
	operator.Expect(cli.ExitFailed, "queue delete users --yes", "409")
}

func TestResumeDoesNotMakeARemirrorCopySkippedRecords(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_QUEUES=other", "QUEEN_S3_START=latest")
	l.Run(cli.ExitOK, clitest.Numbers(0, 20), "push orders -")
	restartLake(&l, "QUEEN_S3_START=latest")
	resume, _ := pauseWithRecord(l.Shell, "orders")
	l.Expect(cli.ExitOK, resume)
	l.Expect(cli.ExitOK, flushAll)
	l.Expect(cli.ExitOK, "sink remirror orders --dry-run", " 2 to be mirrored again")

	// The advice that asks for those records still works.
	_, refusal := l.Run(cli.ExitFailed, "", "queue configure orders retentionEnabled=true retentionSeconds=3600 "+
		"sinkHistoryDays=1")
	for _, command := range regexp.MustCompile("`queen (queue [^`]+)`").FindAllStringSubmatch(refusal, -1) {
		l.Expect(cli.ExitOK, command[1])
	}
	l.Expect(cli.ExitOK, "sink remirror orders --yes", " 22 to be mirrored again")
}

func TestFlushAndDeleteAgreeIfSinkEnabledIsRemovedTooEarly(t *testing.T) {
	t.Parallel()
	l := clitest.StartSlowLake(t, "QUEEN_S3_QUEUES=other")
	l.Expect(cli.ExitOK, "queue create orders sinkEnabled=true")
	l.Run(cli.ExitOK, "1\n2\n", "push orders -")
	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=", "the queue is paused")
	l.Expect(cli.ExitFailed, flushAll, `queue "orders" is paused`)
	expectRefusedDelete(l.Shell, "1\n2\n", endPause)

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	flushAndDelete(l.Shell, "2")
}

func TestDeleteRefusesIfTheBucketComesBackEmptyDuringAPause(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for name, comeBack := range map[string]func(l *clitest.Lake){
		"restart": func(l *clitest.Lake) { restartLake(l) },
		"outage": func(l *clitest.Lake) {
			l.Store.Script(fakes3.Rule{Status: http.StatusServiceUnavailable})
			l.Run(cli.ExitOK, "1", "push clicks") // a failed request lets the sink notice at once
			awaitStatus(*l, "an outage", func(text string) bool { return strings.Contains(text, `"bucket_`) })
			l.Store.ClearRules()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartLake(t)
			pushWindows(&l, "1")
			l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
			l.Expect(cli.ExitOK, flushAll)
			deleteKeys(&l, ".")
			comeBack(&l)

			awaitStatus(l, "lake_emptied", func(text string) bool { return strings.Contains(text, `"lake_emptied"`) })
			l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "lake_emptied")
		})
	}
}

func TestDeleteEndsTheWaitOfARemirror(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, withParquet, withIceberg)
	l.Run(cli.ExitOK, "1\n2\n", "push orders -")
	l.Expect(cli.ExitOK, flushAll)
	l.Expect(cli.ExitOK, "sink remirror orders --yes")

	if out, _ := l.Run(cli.ExitOK, "", "queue delete orders --yes --no-wait"); strings.Contains(out, "record(s)") {
		t.Errorf("the delete counts records as lost that are in the lake: %s", out)
	}
	l.Expect(cli.ExitOK, "queue create clicks") // a flush needs a queue
	l.Expect(cli.ExitOK, flushAll)
	l.Expect(cli.ExitOK, "sink acknowledge default", "no unacknowledged losses")
	l.Expect(cli.ExitOK, "lake verify s3://lake")

	l.Run(cli.ExitOK, "3", "push orders") // a running client creates the queue again
	l.Expect(cli.ExitOK, flushAll)
	l.Expect(cli.ExitOK, "lake verify s3://lake")
	l.Expect(cli.ExitOK, "lake stats s3://lake", " 3 records")
}

func TestDeleteDuringARemirrorReportsALakeThatWasEmptiedAlready(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindows(&l, "1")
	l.Expect(cli.ExitOK, "sink remirror orders --yes")
	deleteKeys(&l, ".")
	l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "remirror")
	l.Expect(cli.ExitOK, "queue delete orders --yes --no-wait")

	advice := awaitProblems(l, "lake_emptied orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseLakeEmptied], "sink acknowledge"))
	awaitProblems(l)
}
