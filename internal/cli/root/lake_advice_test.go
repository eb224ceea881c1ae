package root_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

const (
	withParquet = "QUEEN_S3_FORMAT=parquet"
	withIceberg = "QUEEN_S3_ICEBERG=true"
	flushAll    = "sink flush --timeout 1m"
)

// Each case gives a lake a history, runs into the problem, and then does only what the messages advise.
func TestAdviceEndsTheProblem(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, c := range []struct {
		name     string
		settings []string
		history  func(l *clitest.Lake)
		follow   func(l *clitest.Lake)
	}{
		{
			name:     "the first window expires before Iceberg is turned on",
			settings: []string{withParquet},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1", "2")
				deleteWindow(l, 1)
				restartLake(l, withParquet, withIceberg)
			},
			follow: acknowledgeGaps("all of 1 window"),
		},
		{
			name:     "a window between two others is deleted before Iceberg is turned on",
			settings: []string{withParquet},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1", "2", "3")
				deleteWindow(l, 2)
				restartLake(l, withParquet, withIceberg)
			},
			follow: acknowledgeGaps("all of 1 window"),
		},
		{
			name: "a JSONL window expires and another stays before Iceberg is turned on",
			history: func(l *clitest.Lake) {
				pushWindows(l, "1", "2")
				deleteWindow(l, 1)
				restartLake(l, withParquet, withIceberg)
			},
			follow: acknowledgeGaps("1, and all of 1 window"),
		},
		{
			name:     "the name of a removed table is used again",
			settings: []string{withParquet, withIceberg},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1", "2")
				l.Expect(cli.ExitOK, "queue delete orders --yes")
				l.Expect(cli.ExitOK, "lake drop --remove-table --queue orders --yes")
				deleteKeys(l, `/(queue=)?orders/`)
			},
			follow: acknowledgeGaps("all of 2 windows"),
		},
		{
			name:     "the store returns empty, and the table is built again",
			settings: []string{withParquet, withIceberg},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1", "2")
				deleteKeys(l, ".")
				restartLake(l, withParquet, withIceberg)
			},
			follow: acknowledgeEmptied,
		},
		{
			name:     "a sink with tables moves to another prefix and back",
			settings: []string{withParquet, withIceberg},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1")
				moveLake(l, "other", withParquet, withIceberg)
				pushWindows(l, "2")
				l.Expect(cli.ExitOK, "sink acknowledge default", "no unacknowledged losses")
				moveLake(l, "queen", withParquet, withIceberg)
				pushWindows(l, "3")
			},
			follow: func(l *clitest.Lake) {
				l.Expect(cli.ExitOK, "sink acknowledge default", "no unacknowledged losses")
				l.Expect(cli.ExitOK, flushAll+" "+lossAdvice(l, flushAll+" --from 1h", false))
			},
		},
		{
			name: "a sink moves to another prefix and back, twice",
			history: func(l *clitest.Lake) {
				pushWindows(l, "1")
				for i, prefix := range []string{"other", "queen", "other", "queen"} {
					moveLake(l, prefix)
					pushWindows(l, fmt.Sprint(i+2))
				}
			},
			follow: readAroundTheGaps,
		},
		{
			name:     "Iceberg is turned off",
			settings: []string{withParquet, withIceberg},
			history: func(l *clitest.Lake) {
				pushWindows(l, "1")
				restartLake(l)
			},
			follow: unregisterOutput("--tables", flushAll, "lake wait --through 0s", "lake verify s3://lake --wait 1h"),
		},
		{
			name: "Glue is turned off",
			settings: []string{
				withParquet, withIceberg, "QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT=http://127.0.0.1:1",
			},
			history: func(l *clitest.Lake) {
				l.Run(cli.ExitOK, "1", "push orders")
				restartLake(l, withParquet, withIceberg)
			},
			follow: unregisterOutput("--glue", flushAll, "lake wait --through 0s"),
		},
		{
			name: "all disks are lost, and the key may not read the roster",
			history: func(l *clitest.Lake) {
				l.Expect(cli.ExitOK, "queue create orders sinkHistoryDays=30")
				pushWindows(l, "1")
				waitForRoster(*l, `"orders"`)
				l.Store.Script(fakes3.Rule{Op: "get", Key: rosterKey, Status: 403, Code: "AccessDenied"})
			},
			follow: grantTheRoster,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartLake(t, c.settings...)
			c.history(&l)
			c.follow(&l)
		})
	}
}

// acknowledgeGaps follows the advice of a flush, and then that of the status, which must say what is missing.
func acknowledgeGaps(missing string) func(*clitest.Lake) {
	return func(l *clitest.Lake) {
		l.Run(cli.ExitOK, "9", "push orders")
		from := lossAdvice(l, flushAll, true)
		l.Expect(cli.ExitOK, flushAll+" "+from)

		var status string
		awaitStatus(*l, missing, func(text string) bool {
			status = text
			return strings.Contains(text, `"table_incomplete"`) && strings.Contains(text, ": "+missing+", most")
		})
		l.Expect(cli.ExitOK, "sink acknowledge default", "missing window(s) are unacknowledged")

		// The advice must not be outdated by the table's next version.
		l.Run(cli.ExitOK, "10", "push orders")
		l.Expect(cli.ExitLoss, flushAll)
		l.Expect(cli.ExitOK, "sink acknowledge"+clitest.Between(status, "`queen sink acknowledge", "`"))
		l.Run(cli.ExitOK, "11", "push orders")
		l.Expect(cli.ExitOK, flushAll, "except for gaps")
		awaitStatus(*l, "no problem", func(text string) bool { return !strings.Contains(text, "table_incomplete") })

		// A job still hears that its range has a gap.
		l.Expect(cli.ExitOK, "lake wait --through 0s "+lossAdvice(l, "lake wait --through 0s --from 1h", false))
	}
}

// acknowledgeEmptied is slow to follow the advice, so the table has noticed the loss too.
func acknowledgeEmptied(l *clitest.Lake) {
	var status string
	awaitStatus(*l, "lake_emptied", func(text string) bool {
		status = text
		return strings.Contains(text, `"lake_emptied"`)
	})
	if !strings.Contains(status, "repair-a-table") {
		l.T.Errorf("no advice for objects that are put back:\n%s", status)
	}
	l.Run(cli.ExitOK, "9", "push orders")
	lossAdvice(l, flushAll, true)

	listed, _ := l.Run(cli.ExitOK, "", "sink acknowledge default")
	if strings.Contains(listed, "all of") {
		l.T.Errorf("the windows count twice:\n%s", listed)
	}
	l.Expect(cli.ExitOK, "sink acknowledge"+clitest.Between(status, "`queen sink acknowledge", "`"))
	l.Expect(cli.ExitOK, flushAll, "except for gaps")
	lossAdvice(l, "lake wait --through 0s --from 1h", false)
}

// lossAdvice runs a command that must report a loss, and returns the flag that it advises.
func lossAdvice(l *clitest.Lake, line string, mayAcknowledge bool) string {
	l.T.Helper()
	_, stderr := l.Run(cli.ExitLoss, "", line)
	if strings.Contains(stderr, "acknowledge the losses") != mayAcknowledge {
		l.T.Errorf("queen %s: want advice to acknowledge: %v\n%s", line, mayAcknowledge, stderr)
	}
	return clitest.Between(stderr, "use `", "`")
}

// readAroundTheGaps reads a lake that has the windows 1, 3 and 5.
func readAroundTheGaps(l *clitest.Lake) {
	explain := func(sh clitest.Shell, line string) (after, before string) {
		_, stderr := sh.Run(cli.ExitFailed, "", line)
		if !strings.Contains(stderr, "deleted, or written to another prefix") || strings.Contains(stderr, "verify") {
			l.T.Errorf("queen %s:\n%s", line, stderr)
		}
		return clitest.Between(stderr, "time range `", "`"), clitest.Between(stderr, "` or `", "`")
	}
	for _, command := range []string{"ls", "stats", "ddl --for duckdb"} {
		explain(l.Shell, "lake "+command+" s3://lake")
	}

	after, before := explain(l.Shell, "lake cat s3://lake")
	l.Expect(cli.ExitOK, "lake cat s3://lake "+after, `"payload":5}`, " 1 record")
	l.Expect(cli.ExitOK, "lake cat s3://lake "+before, `"payload":1}`, " 1 record")

	for i, want := range []string{"5\n", "1\n"} {
		target, _ := clitest.StartBroker(l.T)
		target = target.With(l.Bucket...)
		after, before := explain(target, "lake replay s3://lake")
		target.Expect(cli.ExitOK, "lake replay s3://lake "+[]string{after, before}[i])
		target.ExpectPayloads("orders", want)
	}
}

// unregisterOutput expects commands to fail instead of waiting, and follows their advice.
func unregisterOutput(flag string, lines ...string) func(*clitest.Lake) {
	return func(l *clitest.Lake) {
		l.Run(cli.ExitOK, "9", "push orders")
		advice := "sink unregister default " + flag
		for _, line := range lines {
			l.Expect(cli.ExitFailed, line, "`queen "+advice+"`")
		}

		l.Expect(cli.ExitOK, advice)
		for _, line := range lines {
			l.Expect(cli.ExitOK, line)
		}
	}
}

func grantTheRoster(l *clitest.Lake) {
	empty := l.With("QUEEN_RAFT_DIR=" + l.T.TempDir())
	for _, wait := range []string{"false", "true"} {
		stdout, _ := empty.With("QUEEN_S3_WAIT_FOR_ROSTER="+wait).Run(cli.ExitFailed, "", "check")
		if !strings.Contains(stdout, "s3:GetObject") || regexp.MustCompile(`PREFIX|resume`).MatchString(stdout) {
			l.T.Errorf("want only the permission:\n%s", stdout)
		}
	}

	l.Store.ClearRules()
	empty.Expect(cli.ExitOK, "check", "continues 1 queue")
	*l = replaceBroker(*l)
	l.Expect(cli.ExitOK, confirmStopped, "the lake continues")
	l.ExpectPayloads("orders", "1\n")
}

// pushWindows writes a window of the queue orders for each payload.
func pushWindows(l *clitest.Lake, payloads ...string) {
	l.T.Helper()
	for _, payload := range payloads {
		pushWindow(*l, payload, "orders")
	}
}

// restartLake restarts the broker with other settings.
func restartLake(l *clitest.Lake, settings ...string) {
	l.T.Helper()
	_ = l.Broker.Process.Signal(syscall.SIGTERM)
	l.Broker.Wait(l.T)
	dir := []string{"QUEEN_RAFT_DIR=" + clitest.DataDir(l.Broker)}
	l.Shell, l.Broker = clitest.StartBroker(l.T, slices.Concat(l.Bucket, dir, settings)...)
	l.Shell = l.With(l.Bucket...)
}

func moveLake(l *clitest.Lake, prefix string, settings ...string) {
	l.T.Helper()
	restartLake(l, append(settings, "QUEEN_S3_PREFIX="+prefix)...)
	l.WaitFor("sink move default --continue --yes", "saved views still read the old lake")
}

// deleteWindow deletes the data object, the manifest and the checkpoint of a window.
func deleteWindow(l *clitest.Lake, k int) { deleteKeys(l, fmt.Sprintf(`[/-]%010d[.-]`, k)) }

func deleteKeys(l *clitest.Lake, pattern string) {
	for _, key := range l.Store.Keys() {
		if regexp.MustCompile(pattern).MatchString(key) {
			l.Store.Delete(key)
		}
	}
}
