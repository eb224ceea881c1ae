package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestAdviceForAnEmptiedLakeEndsTheProblem(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	advised := func(status, command string) string {
		return command + clitest.Between(status, "`queen "+command, "`")
	}

	for name, follow := range map[string]func(l *clitest.Lake, status string){
		"acknowledge": func(l *clitest.Lake, status string) {
			l.Run(cli.ExitOK, "3", "push orders")
			lossAdvice(l, flushAll, true)
			l.Expect(cli.ExitOK, "sink acknowledge default", "up to 2 windows")
			l.Expect(cli.ExitOK, advised(status, "sink acknowledge"))
			l.Expect(cli.ExitOK, flushAll, "except for gaps")
			l.Expect(cli.ExitLoss, "lake wait --through 0s --from 1h") // a job still hears of the gap
		},
		// The pause takes minutes, so package node tests its end.
		"remirror": func(l *clitest.Lake, status string) {
			l.Expect(cli.ExitOK, advised(status, "sink remirror")+" --yes")
			l.Expect(cli.ExitOK, "sink acknowledge default", "no unacknowledged losses")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartLake(t)
			pushWindows(&l, "1", "2")
			deleteKeys(&l, ".")
			restartLake(&l)

			var status string
			awaitStatus(l, "lake_emptied", func(text string) bool {
				status = text
				return strings.Contains(text, `"lake_emptied"`)
			})
			l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "lake_emptied")
			follow(&l, status)
			awaitStatus(l, "no problem", func(text string) bool { return !strings.Contains(text, "lake_emptied") })
		})
	}
}

func TestBucketThatComesBackEmptyDuringAPauseIsAProblem(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindows(&l, "1")
	l.Expect(cli.ExitOK, pauseOrders)
	l.Run(cli.ExitOK, "2", "push orders")
	deleteKeys(&l, ".")
	restartLake(&l)

	advice := awaitProblems(l, "lake_emptied orders", "queue_paused orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseQueuePaused], "queue configure"))
	l.Wait(1)
	advice = awaitProblems(l, "lake_emptied orders")
	l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "lake_emptied")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseLakeEmptied], "sink remirror")+" --yes")
	awaitProblems(l, "remirror orders")
}
