package root_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

// awaitProblems waits until the status has exactly these problems, such as "records_lost clicks orders", and
// returns their advice by cause.
func awaitProblems(l clitest.Lake, want ...string) (advice map[health.Cause]string) {
	l.T.Helper()
	awaitStatus(l, strings.Join(want, ", "), func(text string) bool {
		var status struct{ Problems []health.Problem }
		_ = json.Unmarshal([]byte(text), &status) // awaitStatus has parsed it too
		var got []string
		advice = map[health.Cause]string{}
		for _, p := range status.Problems {
			got = append(got, string(p.Cause)+" "+strings.Join(p.Queues, " "))
			advice[p.Cause] = p.Advice
		}
		return slices.Equal(slices.Sorted(slices.Values(got)), want)
	})
	return advice
}

// advisedCommand returns the command in an advice that begins with "queen " and then with start.
func advisedCommand(advice, start string) string {
	return start + clitest.Between(advice, "`queen "+start, "`")
}

// loseRecord deletes a queue that has a window and one more record, and lets the next queue be mirrored.
func loseRecord(l clitest.Lake, queue string) {
	l.T.Helper()
	l.Run(cli.ExitOK, "1", "push "+queue)
	l.Expect(cli.ExitOK, "sink flush "+queue)
	l.Expect(cli.ExitOK, "queue configure "+queue+" sinkEnabled=false")
	l.Run(cli.ExitOK, "2", "push "+queue)
	l.Expect(cli.ExitOK, "queue delete "+queue+" --yes --no-wait", "1 record(s) were not mirrored")
	l.Expect(cli.ExitOK, "queue create "+queue+" sinkEnabled=true")
}

func TestAdviceForLostRecordsKeepsTheOnlyCopyOfAnEmptiedLake(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	pushWindow(l, "1", "orders")
	pushWindow(l, "1", "users")
	deleteKeys(&l, ".")
	restartLake(&l)
	awaitProblems(l, "lake_emptied orders users")
	loseRecord(l, "clicks")

	advice := awaitProblems(l, "lake_emptied orders users", "records_lost clicks")
	listing, _ := l.Run(cli.ExitOK, "", "sink acknowledge default")
	if strings.Count(listing, "queen sink acknowledge") != 2 {
		t.Errorf("want a command for each problem:\n%s", listing)
	}
	lost := advisedCommand(advice[health.CauseRecordsLost], "sink acknowledge")
	l.Expect(cli.ExitOK, lost, "acknowledged 1 lost record(s)")
	l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "lake_emptied")

	// This is what a node of the previous release advises.
	l.Expect(cli.ExitFailed, strings.Replace(lost, " --problem records_lost", "", 1),
		"acknowledged 0 lost", "--problem lake_emptied", "other problems are left")
	awaitProblems(l, "lake_emptied orders users")

	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseLakeEmptied], "sink acknowledge")+" --queue users")
	l.Expect(cli.ExitOK, "queue delete users --yes")
	l.Expect(cli.ExitFailed, "queue delete orders --yes", "409", "lake_emptied")

	advice = awaitProblems(l, "lake_emptied orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseLakeEmptied], "sink acknowledge"))
	awaitProblems(l)
}

// The problem that began last has the latest --through, which covers the times of the other two.
func TestEachAdviceEndsOnlyItsOwnProblemOfAQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	loseRecord(l, "orders")
	l.Run(cli.ExitOK, "3", "push orders")
	l.Wait(2)
	restartLake(&l, withParquet, withIceberg)
	awaitStatus(l, "two windows that are JSONL", func(text string) bool { return strings.Contains(text, `\": 2, most`) })

	advice := awaitProblems(l, "records_lost orders", "table_incomplete orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseTableIncomplete], "sink acknowledge"))
	awaitProblems(l, "records_lost orders")

	deleteKeys(&l, ".")
	restartLake(&l)
	advice = awaitProblems(l, "lake_emptied orders", "records_lost orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseLakeEmptied], "sink acknowledge"))
	awaitProblems(l, "records_lost orders")
	l.Expect(cli.ExitOK, advisedCommand(advice[health.CauseRecordsLost], "sink acknowledge"))
	awaitProblems(l)
}
