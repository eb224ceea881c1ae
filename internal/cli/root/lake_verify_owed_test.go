package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

const (
	pauseOrders = "queue configure orders sinkEnabled=false"
	verifyOwed  = "lake verify s3://lake --wait 30s"
)

func TestVerifyWaitsOnlyForWhatTheBrokerOwes(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for name, stop := range map[string]func(l *clitest.Lake){
		"a paused queue is deleted": func(l *clitest.Lake) {
			l.Expect(cli.ExitOK, pauseOrders)
			l.Expect(cli.ExitOK, "queue delete orders --yes --no-wait")
		},
		"a paused queue is deleted with a record": func(l *clitest.Lake) {
			l.Expect(cli.ExitOK, pauseOrders)
			l.Run(cli.ExitOK, "2", "push orders")
			l.Expect(cli.ExitOK, "queue delete orders --yes --no-wait")
		},
		"a pause is made permanent": func(l *clitest.Lake) {
			l.Expect(cli.ExitOK, pauseOrders)
			l.Run(cli.ExitOK, "2", "push orders")
			l.Expect(cli.ExitFailed, verifyOwed, "1 record not mirrored yet", "is paused: queen status says")
			advice := awaitProblems(*l, "queue_paused orders")[health.CauseQueuePaused]
			l.Expect(cli.ExitOK, advisedCommand(advice, "sink unregister"))
		},
		"the queue is unregistered": func(l *clitest.Lake) {
			restartLake(l, "QUEEN_S3_QUEUES=clicks")
			l.Expect(cli.ExitOK, "sink unregister default --queue *")
		},
		"the sink is unregistered": func(l *clitest.Lake) {
			restartLake(l, "QUEEN_S3_EMBEDDED=false")
			l.Expect(cli.ExitOK, "sink unregister default")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartLake(t)
			pushWindows(&l, "1")
			stop(&l)
			l.Run(cli.ExitOK, "3", "push orders") // a client goes on

			stdout, stderr := l.Run(cli.ExitOK, "", verifyOwed)
			if text := stdout + stderr; strings.Contains(text, "sinkEnabled") ||
				!strings.Contains(text, "0 records not mirrored yet, 1 other queue without a sink") {
				t.Error(text)
			}
			l.Expect(cli.ExitOK, "lake stats s3://lake", " 1 record,")
		})
	}
}

func TestVerifyPassesOnceTheAdviceHasResumedAPausedQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindows(&l, "1")
	l.Expect(cli.ExitOK, pauseOrders)
	l.Expect(cli.ExitOK, verifyOwed) // no record waits
	l.Run(cli.ExitOK, clitest.Numbers(0, 58), "push orders -")

	advice := awaitProblems(l, "queue_paused orders")[health.CauseQueuePaused]
	l.Expect(cli.ExitOK, "status", "Working, with 1 warning", "58 records wait")
	l.Expect(cli.ExitOK, "sink list", "(paused)")
	l.Expect(cli.ExitOK, advisedCommand(advice, "queue configure"))
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 5m", " 59 records")
	awaitProblems(l)
}

func TestVerifyPassesWhenAnAbandonedQueueIsMirroredAgain(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindows(&l, "1")
	l.Expect(cli.ExitOK, pauseOrders+" retentionEnabled=true retentionSeconds=1")
	l.Run(cli.ExitOK, "2", "push orders")
	advice := awaitProblems(l, "queue_paused orders")[health.CauseQueuePaused]
	l.Expect(cli.ExitOK, advisedCommand(advice, "sink unregister"))
	l.WaitForNoOutput("tail orders --raw")
	l.Expect(cli.ExitOK, verifyOwed)
	awaitProblems(l)

	l.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	l.Run(cli.ExitOK, "3", "push orders")
	l.Expect(cli.ExitOK, "lake verify s3://lake --wait 5m", " 2 records")
}
