package root_test

import (
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestCommandsSayFirstWhatHappensToAHistory(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.Expect(cli.ExitOK, "queue create plain")
	l.Expect(cli.ExitOK, "queue describe plain", "sinkHistoryDays no history")
	l.Expect(cli.ExitOK, "queue create orders sinkHistoryDays=30 sinkEnabled=true")
	l.Run(cli.ExitOK, "1", "push orders")
	l.Expect(cli.ExitOK, "lake wait --through 0s")

	const has = `queue "orders" has sinkHistoryDays: `
	l.Expect(cli.ExitUsage, "queue delete orders", has+"its history ends")
	l.Expect(cli.ExitUsage, "sink remirror orders", has+"its history begins again")
	l.Expect(cli.ExitUsage, "lake drop --before 2020-01-01", has+"consumers can no longer read")
	l.Expect(cli.ExitFailed, "sink move default --continue", has+"its history begins again")
	l.Expect(cli.ExitFailed, "sink unregister default", has+"its history ends")

	for _, line := range []string{"lake resume", "queue delete plain --yes"} {
		if _, stderr := l.Run(cli.ExitOK, "", line); strings.Contains(stderr, "sinkHistoryDays") {
			t.Errorf("%s: %s", line, stderr)
		}
	}

	l.Expect(cli.ExitOK, "queue delete orders --yes", has+"its history ends")
	if _, stderr := l.Run(cli.ExitUsage, "", "queue delete orders"); strings.Contains(stderr, has) {
		t.Errorf("the option has outlived its queue: %s", stderr)
	}
}
