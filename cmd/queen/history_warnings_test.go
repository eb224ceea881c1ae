package main

import (
	"strings"
	"testing"
)

func TestCommandsSayFirstWhatHappensToAHistory(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.expect(exitOK, "queue create plain")
	l.expect(exitOK, "queue describe plain", "sinkHistoryDays no history")
	l.expect(exitOK, "queue create orders sinkHistoryDays=30 sinkEnabled=true")
	l.run(exitOK, "1", "push orders")
	l.expect(exitOK, "lake wait --through 0s")

	const has = `queue "orders" has sinkHistoryDays: `
	l.expect(exitUsage, "queue delete orders", has+"its history ends")
	l.expect(exitUsage, "sink remirror orders", has+"its history begins again")
	l.expect(exitUsage, "lake drop --before 2020-01-01", has+"consumers can no longer read")
	l.expect(exitFailed, "sink move default --continue", has+"its history begins again")
	l.expect(exitFailed, "sink unregister default", has+"its history ends")

	for _, line := range []string{"lake resume", "queue delete plain --yes"} {
		if _, stderr := l.run(exitOK, "", line); strings.Contains(stderr, "sinkHistoryDays") {
			t.Errorf("%s: %s", line, stderr)
		}
	}

	l.expect(exitOK, "queue delete orders --yes", has+"its history ends")
	if _, stderr := l.run(exitUsage, "", "queue delete orders"); strings.Contains(stderr, has) {
		t.Errorf("the option has outlived its queue: %s", stderr)
	}
}

func TestResumeAsksBeforeAHistoryBeginsAgain(t *testing.T) {
	t.Parallel()
	l := startSlowLake(t)
	l.expect(exitOK, "queue create orders sinkHistoryDays=30")
	backups, dir := t.TempDir(), t.TempDir()
	l.expect(exitOK, "backup --keep 1 "+backups)
	l.run(exitOK, "1", "push orders")
	l.expect(exitOK, "sink flush --timeout 1m")

	_ = l.broker.Process.Kill()
	l.broker.wait(t)
	l.expect(exitOK, "restore "+backups+" --dir "+dir)
	restored, _ := startBroker(t, append(l.bucket, "QUEEN_RAFT_DIR="+dir, "QUEEN_S3_LEASE_TTL_MS=1000")...)
	restored.expect(exitOK, "cluster confirm --original-stopped")
	restored.expect(exitOK, "lake resume --dry-run", "its history begins again", "would resume")
	restored.expect(exitUsage, "lake resume", "its history begins again", "add --yes")
	restored.expect(exitOK, "lake resume --yes", "its history begins again", "resumed")
}
