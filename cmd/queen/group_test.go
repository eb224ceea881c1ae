package main

import (
	"strings"
	"testing"
)

func TestRemovedTimeIsNoPlainSuccess(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, "1\n2\n", "push q")
	l.wait(2)
	request(t, l.broker, "GET", "/api/v1/pop/queue/q?consumerGroup=g", "")
	l.expect(exitOK, "group seek g --to 30d --yes", "repeats 2") // older than the queue, but nothing is missing

	l.expect(exitOK, "queue configure q retentionEnabled=true retentionSeconds=1")
	l.waitFor("tail q", "no records")
	l.expect(exitOK, "queue configure q retentionEnabled= retentionSeconds=")
	l.run(exitOK, "3", "push q")
	oldest := l.lastTime("q")
	l.expect(exitOK, "group seek g --to end --yes")

	for _, flag := range []string{"", "--yes", "--dry-run"} {
		l.expect(exitFailed, "group seek g --to 30d "+flag, "the oldest record is from "+oldest, "was not moved")
	}
	l.expect(exitFailed, "group seek g --to 30d --yes --json", `"updated": false`, `"oldest": "`+oldest)
	l.expect(exitOK, "group seek g --to "+oldest+" --yes", "repeats 1") // so the group was still at the end
	l.expect(exitOK, "group seek g --to start --yes")

	stdout, _ := l.run(exitFailed, "", "group seek g --to 30d --broker "+l.broker.url)
	_, replay, _ := strings.Cut(stdout, "  queen ")
	shell{t: t, env: l.bucket}.expect(exitOK, replay)
	l.expectPayloads("q-restored", "1\n2\n")

	for flags, want := range map[string]bool{
		"--from 30d": true, "--to 1d": true, "--from start": false, "--from " + oldest: false, "": false,
	} {
		if _, stderr := l.run(exitOK, "", "tail q "+flags); strings.Contains(stderr, "retention has removed") != want {
			t.Errorf("tail %s: want a warning: %t, got %q", flags, want, stderr)
		}
	}
}
