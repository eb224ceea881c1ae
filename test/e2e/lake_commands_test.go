package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/stages/record"
	"queen/test/harness"
)

// pushBatch pushes n records to partition p of a queue.
func pushBatch(t *testing.T, b *harness.Broker, queue string, n int) {
	t.Helper()
	items := make([]harness.Item, n)
	for i := range items {
		items[i] = harness.Item{Queue: queue, Partition: "p", Payload: "1"}
	}
	if err := b.Push(items...); err != nil {
		t.Fatal(err)
	}
}

// runAgainst runs `queen lake` with the bucket's settings and QUEEN_BROKER, and checks its exit
// code and its output.
func (l *lakeFixture) runAgainst(b *harness.Broker, code int, line string, texts ...string) string {
	l.t.Helper()
	cmd := queenCommand(l.t, l.env.With("QUEEN_BROKER", b.URL), strings.Fields("lake "+line)...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		l.t.Fatalf("queen lake %s: %v, want exit code %d:\n%s", line, err, code, out)
	}
	for _, text := range texts {
		if !strings.Contains(string(out), text) {
			l.t.Fatalf("queen lake %s: no %q in:\n%s", line, text, out)
		}
	}
	return string(out)
}

func TestVerifyReportsAndAwaitsRecordsThatAreNotMirrored(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	b := harness.StartBroker(t, t.TempDir(), l.env.With("QUEEN_S3_QUEUES", "orders,clicks"))
	l.commit(b, 1)
	l.proxy.SetFault(harness.Down)
	pushBatch(t, b, "orders", 1000)
	pushBatch(t, b, "clicks", 500)
	pushBatch(t, b, "private", 7)
	l.runAgainst(b, 0, "verify "+l.dir, "ok: ", "; 1500 records not mirrored yet (the oldest is ",
		`queue "clicks": 500 records not mirrored yet`, "1 other queue without a sink")
	l.runAgainst(b, 1, "verify --wait 300ms "+l.dir, "queue=clicks: has 500 records not mirrored yet")
	l.runAgainst(b, 1, "verify --wait 300ms --queue clicks "+l.dir, "queue=clicks: has 500 records not mirrored yet")

	l.proxy.SetFault(nil)
	l.runAgainst(b, 0, "verify --wait 2m "+l.dir, "1503 compared with the log; 0 records not mirrored yet")
	for _, command := range []string{"ls", "cat", "stats", "ddl --for duckdb"} {
		if out := l.runAgainst(b, 0, command+" "+l.dir, "1503 records"); strings.Contains(out, "ok: ") {
			t.Errorf("%s says ok", command)
		}
	}
}

func TestVerifyExplainsTheFirstOffsetOrFails(t *testing.T) {
	t.Parallel() // the test mostly waits, because retention gives the sink a minute to catch up
	l := newLakeFixture(t)
	b := harness.StartBroker(t, t.TempDir(), nil)
	l.push(b)
	b.Kill()
	env := l.env.With("QUEEN_S3_START", "latest", "QUEEN_S3_QUEUES", "*")
	b = harness.StartBroker(t, b.Dir, env)
	l.commit(b, 1)
	l.runAgainst(b, 0, "verify "+l.dir, "1 partition without the offsets from before the sink started")

	// Retention removes the first records of a new queue before the bucket is back.
	l.proxy.SetFault(harness.Down)
	mustRunCommand(t, "queue", "create", "short", "maxWaitTimeSeconds=1", "--broker", b.URL)
	pushBatch(t, b, "short", 5)
	harness.Eventually(t, 3*time.Minute, func() (bool, string) {
		_, body, err := b.Do("POST", "/api/v1/partitions/changed", []byte(`{"entries":[{"queue":"short"}]}`))
		return strings.Contains(string(body), `"logStart":5`), fmt.Sprint(string(body), err)
	})
	l.runAgainst(b, 0, "verify "+l.dir, `queue "short": 5 records not mirrored yet`)
	l.proxy.SetFault(nil)
	l.runAgainst(b, 0, "verify --wait 2m "+l.dir, " 5 lost", "; 0 records not mirrored yet")
	l.runAgainst(b, 0, "ls "+l.dir, "  5 lost\n")
	pushBatch(t, b, "short", 1)
	l.runAgainst(b, 0, "verify --wait 2m "+l.dir, "; 0 records not mirrored yet")

	// Remove offsets 0 to 3 from the manifest's list of lost records. The lake then looks as if
	// those records had been dropped silently.
	manifest := filepath.Join(l.dir, "queen/_queen/tenant="+record.DefaultTenant.String(),
		"queue=short/windows/0000000001.json")
	text, err := os.ReadFile(manifest)
	if err == nil {
		err = os.WriteFile(manifest, bytes.Replace(text, []byte(`"from":0`), []byte(`"from":4`), 1), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	l.fail(`partition "p" begins at offset 5, and nothing explains that`, "verify", l.dir, "--broker", b.URL)
}

func TestVerifyFindsACorruptObjectAfterADeletedQueue(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	b := harness.StartBroker(t, t.TempDir(), l.env.With("QUEEN_S3_QUEUES", "*"))
	pushBatch(t, b, "deleted", 2)
	l.commit(b, 1)
	b.WaitWindows(t, "deleted", 1, time.Minute)
	mustRunCommand(t, "queue", "delete", "deleted", "--yes", "--broker", b.URL)
	l.run("2 of a deleted queue", "verify", l.dir, "--broker", b.URL)
	harness.MustBeClean(t, l.dir, b.URL)
	for key := range harness.Keys(t, l.dir) {
		if strings.Contains(key, "queue=orders/dt=") {
			if err := os.WriteFile(filepath.Join(l.dir, key), []byte("corrupt"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	l.fail(".jsonl.zst: cannot be read", "verify", l.dir, "--broker", b.URL)
}

// This test follows "Bring back a deleted queue" in docs/read-the-lake.md.
func TestReplayDoesNotMirrorRecordsIntoTheirOwnLakeAgain(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	env := l.env.With("QUEEN_S3_QUEUES", "*")
	b := harness.StartBroker(t, t.TempDir(), env)
	pushBatch(t, b, "orders", 100)
	b.WaitWindows(t, "orders", 1, time.Minute)
	mustRunCommand(t, "queue", "delete", "orders", "--yes", "--broker", b.URL)
	for _, source := range []string{"s3://lake", "s3://lake --append", l.dir} {
		l.runAgainst(b, 1, "replay "+source, `mirrors queue "orders" into this lake`, "--into orders-restored")
	}
	if n := countRecords(b); n != 0 {
		t.Fatalf("a refused replay has pushed %d records", n)
	}

	const restore = "replay s3://lake --queue orders --into orders-restored"
	l.runAgainst(b, 1, restore, "sinkEnabled=false", "sinkEnabled=true")
	expectCommand(t, b, 0, "queue create orders-restored sinkEnabled=true retentionEnabled=false")
	l.runAgainst(b, 0, restore)
	l.runAgainst(b, 0, "verify s3://lake --wait 1m --queue orders-restored", " 100 records")

	b.Kill()
	b = harness.StartBroker(t, b.Dir, env.With("QUEEN_S3_PREFIX", "new"))
	expectCommand(t, b, 0, "sink move default --continue --yes")
	l.runAgainst(b, 0, "replay s3://lake/queen --queue orders")
	l.runAgainst(b, 0, "verify s3://lake/new --wait 1m --queue orders", " 100 records")
	l.runAgainst(b, 0, "stats s3://lake/queen --queue orders", " 100 records")
}

// The lake is not ahead of the backup, so nothing but the restore itself shows the loss.
func TestWaitReportsTheTimeBetweenABackupAndItsRestore(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	b := harness.StartBroker(t, t.TempDir(), l.env)
	l.commit(b, 1)
	b.Kill()
	b = harness.StartBroker(t, b.Dir, nil)
	backup := filepath.Join(t.TempDir(), "queen.backup")
	mustRunCommand(t, "backup", backup, "--broker", b.URL)
	l.push(b)
	b.Kill()

	restored := t.TempDir()
	mustRunCommand(t, "restore", backup, "--dir", restored)
	b = harness.StartBroker(t, restored, l.env)
	expectCommand(t, b, 0, "cluster confirm --original-stopped")
	l.runAgainst(b, 3, "wait --through 0s --timeout 1m", "may be lost")
	l.runAgainst(b, 0, "wait --from "+time.Now().Add(2*time.Second).Format(time.RFC3339)+
		" --through "+time.Now().Add(3*time.Second).Format(time.RFC3339)+" --timeout 1m")
}

func TestOrdinaryRestoreResumesWithoutAcceptingLoss(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"jsonl", "parquet"} {
		l := newLakeFixture(t)
		env := l.env.With("QUEEN_S3_FORMAT", format)
		b := harness.StartBroker(t, t.TempDir(), env)
		l.commit(b, 1)
		b.Kill()
		b = harness.StartBroker(t, b.Dir, nil) // without a sink, so that both pushes share window 2
		l.push(b)
		backup := filepath.Join(t.TempDir(), "queen.backup")
		mustRunCommand(t, "backup", backup, "--broker", b.URL)
		l.push(b)
		b.Kill()
		b = harness.StartBroker(t, b.Dir, env)
		l.waitFor(l.pushed - 1)
		b.Kill()

		before := harness.Keys(t, l.dir)
		restored := t.TempDir()
		mustRunCommand(t, "restore", backup, "--dir", restored)
		b = harness.StartBroker(t, restored, env)
		l.confirm(b, before)
		l.push(b)
		l.runAgainst(b, 0, "verify --wait 1m "+l.dir, " 12 records")
	}
}
