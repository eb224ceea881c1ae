package e2e

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// expectHistory checks all payloads that a consumer gets from the queue orders.
func expectHistory(t *testing.T, b *harness.Broker, want string) {
	t.Helper()
	code, out := harness.RunCommand(t, "tail", "orders", "--from", "start", "--raw", "--broker", b.URL)
	if code != 0 || strings.Join(strings.Fields(out), " ") != want {
		t.Fatalf("tail: exit code %d, want the payloads %s:\n%s", code, want, out)
	}
}

func TestHistorySurvivesALostDiskAndARestore(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	env := l.env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true")
	b := harness.StartBroker(t, t.TempDir(), env)
	expectCommand(t, b, 0, "queue create orders sinkHistoryDays=30")
	l.commit(b, 1)
	l.runAgainst(b, 0, "verify --wait 1m "+l.dir, " 3 records")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		return harness.Keys(t, l.dir)["queen/_queen/roster/default.json.zst"] != "", "the lake has no roster"
	})
	b.Kill()

	// The node returns without its disk.
	before := harness.Keys(t, l.dir)
	b = harness.StartBroker(t, t.TempDir(), env)
	expectHistory(t, b, "0 1 2")
	l.push(b)
	l.confirm(b, before)
	l.runAgainst(b, 0, "verify --wait 1m "+l.dir, " 6 records", "1 resume")
	harness.MustBeClean(t, l.dir, b.URL)

	// The backup is taken while only the lake contains the records 0 to 5, and lacks the records 6 to 8.
	expectCommand(t, b, 0, "queue configure orders retentionEnabled=true retentionSeconds=1")
	waitForText(t, b, "/api/v1/console/queues", `"messages":0`)
	backup, restored := filepath.Join(t.TempDir(), "queen.backup"), t.TempDir()
	mustRunCommand(t, "backup", backup, "--broker", b.URL)
	l.push(b)
	l.runAgainst(b, 0, "verify --wait 1m "+l.dir, " 9 records")
	b.Kill()

	before = harness.Keys(t, l.dir)
	mustRunCommand(t, "restore", backup, "--dir", restored)
	b = harness.StartBroker(t, restored, env)
	l.confirm(b, before)
	l.push(b)
	waitForText(t, b, "/api/v1/console/queues", `"messages":0`)
	expectHistory(t, b, "0 1 2 3 4 5 9 10 11")
	l.runAgainst(b, 0, "verify --wait 1m "+l.dir, " 12 records", "2 resumes")
	harness.MustBeClean(t, l.dir, b.URL)
}
