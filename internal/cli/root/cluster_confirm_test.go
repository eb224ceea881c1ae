package root_test

import (
	"slices"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

const confirmStopped = "cluster confirm --original-stopped"

// replaceBroker kills the broker of a lake, and starts another. Its directory is empty, unless env names one.
func replaceBroker(l clitest.Lake, env ...string) clitest.Lake {
	l.T.Helper()
	_ = l.Broker.Process.Kill()
	l.Broker.Wait(l.T)
	l.Shell, l.Broker = clitest.StartBroker(l.T, slices.Concat(l.Bucket, env)...)
	l.Shell = l.With(l.Bucket...)
	return l
}

// restoreBackup takes a backup and restores it. It returns the setting that names the restored directory.
func restoreBackup(sh clitest.Shell) string {
	sh.T.Helper()
	backups, dir := sh.T.TempDir(), sh.T.TempDir()
	sh.Expect(cli.ExitOK, "backup --keep 1 "+backups)
	sh.Expect(cli.ExitOK, "restore "+backups+" --dir "+dir)
	return "QUEEN_RAFT_DIR=" + dir
}

func TestConfirmResumesTheLakeButAcceptsNoLoss(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Expect(cli.ExitOK, "queue create routine")
	l.Expect(cli.ExitOK, "queue create diverged sinkHistoryDays=30")
	restored, broker := clitest.StartBroker(t, append(l.Bucket, restoreBackup(l.Shell))...)
	restored.Run(cli.ExitOK, "1", "push diverged")
	for _, queue := range []string{"routine", "diverged", "a$b"} {
		pushWindow(l, "2", queue)
	}
	waitForRoster(l, `"k":1`)
	_ = l.Broker.Process.Kill()
	l.Broker.Wait(t)

	// The original has written its roster since the restored cluster began.
	setRosterAge(l, 0)
	restored.Expect(cli.ExitFailed, confirmStopped, "the original seems to be running", "try again in")
	setRosterAge(l, 90*time.Second)

	resume := "next: queen lake resume --broker " + broker.URL
	restored.Expect(cli.ExitOK, confirmStopped+" --broker "+broker.URL, "confirmed:", `queue "routine": resumed after`,
		`queue "diverged": NOT resumed: 1 skipped record(s) are not in the lake`,
		resume+" --queue diverged", resume+" --queue 'a$b'")
	restored.Expect(cli.ExitOK, confirmStopped+" --json", `"repeated": true`,
		`"command": "queen lake resume --queue diverged"`)

	restored.Expect(cli.ExitOK, "lake resume --queue diverged --accept-loss", "resumed after")
	restored.Expect(cli.ExitOK, "lake resume --queue a$b", "resumed after")
	restored.Expect(cli.ExitOK, confirmStopped, "already confirmed", "the lake continues")
}

func TestConfirmSucceedsWhileTheBucketFails(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t)
	l.Expect(cli.ExitOK, "queue create orders")
	dir := restoreBackup(l.Shell)
	pushWindow(l, "1", "orders")
	l = replaceBroker(l, dir)

	l.Store.Script(fakes3.Rule{Status: 404, Code: "NoSuchBucket"})
	l.Expect(cli.ExitOK, confirmStopped, "confirmed:", "NOT resumed", "NoSuchBucket", "next: queen lake resume")
	l.Store.ClearRules()
	l.Expect(cli.ExitOK, confirmStopped, "already confirmed", `queue "orders": resumed after`)
}

func TestConfirmWithoutASinkResumesNothing(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	restored, _ := clitest.StartBroker(t, restoreBackup(sh))
	restored.Expect(cli.ExitOK, confirmStopped, "confirmed:", "no lake to resume")
}

func TestConfirmNamesTheSinkOfASuspendedTenant(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	proxy, operator := startProxyAndBroker(t)
	proxy.Expect(cli.ExitOK, "tenant provision acme")
	proxy.Run(cli.ExitOK, "secret", "tenant sink set acme endpoint=http://127.0.0.1:1 region=r bucket=lake queues=* "+
		"accessKey=key --secret-key-file -")
	operator.WaitFor("status --json", `"bucket": "lake"`)
	proxy.Expect(cli.ExitOK, "tenant status acme suspended")

	_, restored := startProxyAndBroker(t, restoreBackup(operator))
	restored.Expect(cli.ExitOK, confirmStopped, "the sink is paused", "next: queen lake resume --tenant ")
}
