package node

import (
	"archive/zip"
	"bytes"
	"encoding/hex"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

const (
	rosterTestKey = "QUEEN_ENCRYPTION_KEY=000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
	plainPassword = `"hunter2"`
)

// newLostClusterWithProtections returns a stopped cluster that mirrors every queue without a
// protection.
func newLostClusterWithProtections(t *testing.T) *historyFixture {
	f := newHistoryFixture(t)
	f.settings = f.sink("QUEEN_S3_QUEUES=*", kafkaOn, waitOn, rosterTestKey)
	f.restart(f.settings...)
	f.windows("1")

	f.configure(200, "cards", `"encryptionEnabled":true`)
	f.configure(200, "deleted-cards", `"encryptionEnabled":true`)
	f.configure(200, "excluded", `"sinkEnabled":false`)
	f.configure(200, "deleted-excluded", `"sinkEnabled":false`)
	f.client().expect("create", f.client().create(newTopic("connect-configs", 1, "cleanup.policy=compact")), "ok")
	deleteQueue(t, f.node, "deleted-cards")
	deleteQueue(t, f.node, "deleted-excluded")
	f.stop()
	return f
}

// sendUnmirrored does what the running clients of the queues that must not reach the bucket do.
func (f *historyFixture) sendUnmirrored() {
	f.t.Helper()
	pushOverHTTP(f.t, f.node, "excluded", "0", "1")
	pushOverHTTP(f.t, f.node, "deleted-excluded", "0", "1")
	c := f.client()
	c.partitions("connect-configs", true)
	c.expect("Connect's record", c.produce("connect-configs", plainBatch("1")), "offset 0")
}

// expectOnlyMirrored confirms the cluster, and checks that its sink leaves out the queues of
// sendUnmirrored.
func (f *historyFixture) expectOnlyMirrored() {
	f.t.Helper()
	f.takeOver()
	pushOverHTTP(f.t, f.node, "new", "0", "1")
	f.awaitComplete("new")
	for _, queue := range []string{"excluded", "deleted-excluded", "connect-configs"} {
		isOfQueue := func(key string) bool { return strings.Contains(key, queue) }
		if slices.ContainsFunc(f.store.Keys(), isOfQueue) {
			f.t.Errorf("the bucket has an object of %s", queue)
		}
	}
}

func TestContinuedClusterKeepsTheProtectionsForRunningClients(t *testing.T) {
	rounds.Slow(t)
	f := newLostClusterWithProtections(t)
	if text := f.roster(); strings.Contains(text, "cards") || strings.Contains(text, "connect") {
		t.Errorf("the roster shows a name: %s", text)
	}

	f.store.Script(denyRoster)
	f.startEmpty()
	f.call(503, "POST", protocol.PushPath, `{"items":[{"queue":"cards","payload":`+plainPassword+`}]}`)
	f.store.ClearRules()
	awaitReady(t, f.node)
	f.client().expect("topics", f.client().topics(), "orders:16")

	pushOverHTTP(t, f.node, "cards", "0", plainPassword)
	f.call(200, "POST", "/api/v1/timers", `{"operations":[{"op":"schedule","queue":"deleted-cards",`+
		`"timerKey":"t","txn":"t","delayMs":3600000,"payload":"Imh1bnRlcjIi"}]}`) // plainPassword in base64
	f.client().partitions("cards", true)
	f.client().expect("produce", f.client().produce("cards", plainBatch(plainPassword)), "offset 1")
	f.sendUnmirrored()

	f.expectOnlyMirrored()
	closeNode(t, f.node)
	checkNotOnDisk(t, f.dir, "hunter2")
}

func TestRosterProtectsTheQueuesThatClientsHaveCreatedBeforeItWasRead(t *testing.T) {
	rounds.Slow(t)
	f := newLostClusterWithProtections(t)
	f.store.Script(fakes3.Rule{Status: 403, Code: "InvalidAccessKeyId"})
	f.startEmptyWith(waitOff)
	pushOverHTTP(t, f.node, "cards", "0", "1")
	f.sendUnmirrored()

	f.store.ClearRules()
	f.expectDetail("unconfirmed [], compacted_topic_not_mirrored [connect-configs]", "1 queue(s) came back")
	pushOverHTTP(t, f.node, "cards", "0", plainPassword)
	f.expectOnlyMirrored()
	closeNode(t, f.node)
	checkNotOnDisk(t, f.dir, "hunter2")
}

// addToRoster adds fields to the stored roster.
func (f *historyFixture) addToRoster(fields string) {
	f.putRoster(strings.Replace(f.roster(), "{", "{"+fields+",", 1))
}

func encryptedField(queue string) string {
	hash := command.HashName(queue)
	return fmt.Sprintf(`%q:["encrypted"]`, hex.EncodeToString(hash[:]))
}

func TestPinnedClusterDoesNotDropTheProtectionsOfARoster(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	archive, err := zip.OpenReader(filepath.Join(releasesDir, "history", "format-14.zip"))
	must(t, err)
	defer archive.Close()
	release := &releaseFixture{healthFixture: newHealthFixture(t)}
	release.load(archive)
	f := &historyFixture{healthFixture: release.healthFixture}
	backup, err := fs.ReadFile(archive, "backup")
	must(t, err)
	_, err = broker.Restore(t.Context(), f.dir, bytes.NewReader(backup))
	must(t, err)
	f.skipped.Store(int64(time.Until(release.facts.Killed)))
	f.addToRoster(`"protections":{` + encryptedField("cards") + `}`)
	before := f.roster()

	const pin = "QUEEN_RAFT_CLUSTER_VERSION_MS=0"
	settings := append(historySettings(f.healthFixture), rosterTestKey)
	f.restart(append(settings, pin)...)
	expectWaiting(t, f.node, pin)

	f.restart(append(settings, pin, waitOff)...)
	keys := f.store.Keys()
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.send("7")
	waitUntil(t, "the sink says why it does not begin", func() bool {
		return strings.Contains(f.call(200, "GET", "/status", ""), pin)
	})
	waitUntil(t, "the status warns", func() bool {
		return strings.Contains(fmt.Sprint(problemsOf(t, f.node, health.CauseRoster)), pin)
	})
	if f.roster() != before || !slices.Equal(f.store.Keys(), keys) {
		t.Fatal("the cluster has written to the bucket")
	}

	f.restart(settings...)
	waitUntil(t, "the roster is replaced", func() bool { return f.roster() != before })
	if !strings.Contains(f.roster(), encryptedField("cards")) {
		t.Errorf("the new roster lacks the protection: %s", f.roster())
	}
}

func TestStatusWarnsIfProtectionsDoNotFitIntoTheRoster(t *testing.T) {
	rounds.SkipUnlessLong(t, "loads 100,000 protections, which takes ten seconds of CPU")
	f := newLostCluster(t)
	var fields []string
	for i := range 100_000 {
		fields = append(fields, encryptedField(fmt.Sprint("old-", i)))
	}
	f.addToRoster(`"protections":{` + strings.Join(fields, ",") + `}`)
	f.startEmptyWith(rosterTestKey)
	awaitReady(t, f.node) // if the first read of so large a roster times out, the node loads it in the background
	f.configure(200, "cards", `"encryptionEnabled":true`)
	f.takeOver()
	f.expectDetail("roster []", "The protections of 1 queue name do not fit")
	if text := f.roster(); !strings.Contains(text, encryptedField("cards")) || !strings.Contains(text, `"orders":`) {
		t.Error("the roster lacks an existing queue")
	}

	f.call(200, "POST", protocol.ConfigurePath, // as the status advises
		`{"queue":"old-7","strict":true,"options":{"encryptionEnabled":false,"sinkEnabled":null}}`)
	deleteQueue(t, f.node, "old-7")
	f.await(0, "")
}

func TestRestoreRepeatsAPauseThatFollowedTheBackup(t *testing.T) {
	f := newHistoryFixture(t, "QUEEN_S3_MAX_WINDOW_MS=3600000")
	f.configure(200, "clicks", `"sinkEnabled":true`)
	pushOverHTTP(t, f.node, "clicks", "0", "1")
	original := f.dir
	f.restore()
	restored := f.dir

	f.startIn(original)
	f.configure(200, "clicks", `"sinkEnabled":false`)
	f.stop()

	f.startIn(restored)
	if !queueConfigOf(t, f.node, "clicks").SinkOptions().IsDisabled() {
		t.Error("the queue is mirrored again")
	}
	f.call(409, "DELETE", "/api/v1/resources/queues/clicks", "") // the sink still owes the record
}

func TestRosterNamesNoPartitionOfAnExcludedQueue(t *testing.T) {
	f := newHistoryFixture(t)
	f.configure(200, "users", `"sinkEnabled":true,"sinkHistoryDays":1`)
	f.awaitInRoster("users")
	f.configure(200, "users", `"sinkEnabled":false`)
	f.call(201, "POST", protocol.PushPath, `{"items":[{"queue":"users","partition":"ada@example.com","payload":1}]}`)
	f.stop()
	if text := f.roster(); strings.Contains(text, "example.com") {
		t.Errorf("roster: %s", text)
	}
}
