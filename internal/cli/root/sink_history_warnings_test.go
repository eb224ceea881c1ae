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

func TestResumeAsksBeforeAHistoryBeginsAgain(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartSlowLake(t)
	l.Expect(cli.ExitOK, "queue create orders sinkHistoryDays=30")
	backups, dir := t.TempDir(), t.TempDir()
	l.Expect(cli.ExitOK, "backup --keep 1 "+backups)
	l.Run(cli.ExitOK, "1", "push orders")
	l.Expect(cli.ExitOK, "sink flush --timeout 1m")

	_ = l.Broker.Process.Kill()
	l.Broker.Wait(t)
	l.Expect(cli.ExitOK, "restore "+backups+" --dir "+dir)
	restored, _ := clitest.StartBroker(t, append(l.Bucket, "QUEEN_RAFT_DIR="+dir, "QUEEN_S3_LEASE_TTL_MS=1000")...)
	restored.Expect(cli.ExitOK, "cluster confirm --original-stopped")
	restored.Expect(cli.ExitOK, "lake resume --dry-run", "its history begins again", "would resume")
	restored.Expect(cli.ExitUsage, "lake resume", "its history begins again", "add --yes")
	restored.Expect(cli.ExitOK, "lake resume --yes", "its history begins again", "resumed")
}
