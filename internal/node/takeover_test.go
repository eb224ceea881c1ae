package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const sinkUnconfirmed = "sink_unconfirmed default[]"

// newLostLake returns a stopped cluster without a history, and so without a roster. It has mirrored one record of
// orders, and has excluded users.
func newLostLake(t *testing.T, settings ...string) *historyFixture {
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.settings = f.sink(append(settings, "QUEEN_S3_QUEUES=*")...)
	f.startEmpty()
	f.configure(200, "users", `"sinkEnabled":false`)
	f.pushTo("users", "orders")
	f.awaitComplete("orders")
	closeNode(t, f.node)
	return f
}

// pushTo pushes one record to each queue in one request, which can be repeated.
func (f *healthFixture) pushTo(queues ...string) {
	f.t.Helper()
	var items []string
	for _, queue := range queues {
		items = append(items, fmt.Sprintf(`{"queue":%q,"transactionId":"%d","payload":1}`, queue, f.now().UnixNano()))
	}
	f.call(201, "POST", protocol.PushPath, `{"items":[`+strings.Join(items, ",")+`]}`)
}

func (f *healthFixture) awaitSinkRunning() {
	f.t.Helper()
	waitUntil(f.t, "the sink runs", func() bool {
		return f.node.sink.Status(record.DefaultTenant).Sinks[0].Phase == "running"
	})
}

func (f *healthFixture) awaitSinkUnconfirmed() {
	f.t.Helper()
	waitUntil(f.t, "the sink is unconfirmed", func() bool {
		return len(problemsOf(f.t, f.node, health.CauseSinkUnconfirmed)) == 1
	})
}

// confirmSink confirms the default tenant's sink, once that has found the windows of an earlier cluster.
func (f *healthFixture) confirmSink() {
	f.t.Helper()
	f.awaitSinkUnconfirmed()
	f.confirm(200, protocol.AnswerOriginalStopped)
}

// excludeUsersAndConfirm follows the advice of sink_unconfirmed.
func (f *healthFixture) excludeUsersAndConfirm() {
	f.t.Helper()
	f.configure(200, "users", `"sinkEnabled":false`)
	f.call(200, "POST", protocol.UnregisterPath, `{"sink":"default","queue":"users","abandon":true}`)
	f.confirm(200, protocol.AnswerOriginalStopped)
	if text := f.call(200, "POST", protocol.ResumePath, `{}`); strings.Contains(text, `"error"`) {
		f.t.Fatalf("the resume: %s", text)
	}
}

// expectMirrored checks how many records of each queue the lake gets, and that it has no trace of users.
func (f *healthFixture) expectMirrored(want map[string]int) {
	f.t.Helper()
	for queue, records := range want {
		f.awaitComplete(queue)
		got := 0
		for window := range strings.SplitSeq(f.windows(queue), ", ") {
			var n int
			_, _ = fmt.Sscanf(window, "parquet %d", &n)
			got += n
		}
		if got != records {
			f.t.Errorf("the windows of %s are %q, want %d records", queue, f.windows(queue), records)
		}
	}
	if i := slices.IndexFunc(f.store.Keys(), func(key string) bool { return strings.Contains(key, "users") }); i >= 0 {
		f.t.Errorf("the bucket has %s", f.store.Keys()[i])
	}
}

func TestNewSinkWaitsForASlowOperatorIfItsLakeHasWindows(t *testing.T) {
	rounds.Slow(t)
	f := newLostLake(t, hourMarkers)
	f.expectNoWrites(func() {
		f.startEmpty()
		f.configure(200, "orders", `"retentionEnabled":true,"retentionSeconds":60`)
		f.pushTo("users", "orders", "new")
		f.await(0, sinkUnconfirmed)

		for _, path := range []string{protocol.FlushPath, protocol.ResumePath} {
			if text := f.call(400, "POST", path, `{}`); !strings.Contains(text, "first restore the queues' exclusions") {
				t.Errorf("%s: %s", path, text)
			}
		}
		if text := f.confirm(400, protocol.AnswerCopy); !strings.Contains(text, "another prefix") {
			t.Errorf("--copy: %s", text)
		}

		f.restartAfter(48*time.Hour, f.settings...)
		f.pushTo("users", "orders", "new")
		f.await(pastAllowedLag, sinkUnconfirmed)
	})

	f.excludeUsersAndConfirm()
	f.pushTo("users", "orders", "new")
	f.restart(f.settings...)
	f.expectMirrored(map[string]int{"orders": 4, "new": 3})
	f.await(pastAllowedLag, "")
	if text := f.confirm(200, protocol.AnswerOriginalStopped); !strings.Contains(text, `"repeated":true`) {
		t.Errorf("a second confirmation: %s", text)
	}
}

func TestUnconfirmedSinkOutlastsItsLeader(t *testing.T) {
	rounds.Slow(t)
	f := newLostLake(t, "QUEEN_S3_LEASE_TTL_MS=3000")
	nodes := f.startThree(waitOff, waitOff, waitOff)
	for _, n := range nodes {
		awaitReady(t, n)
	}
	f.node = nodes[0]
	f.pushTo("users", "orders", "new")
	f.awaitSinkUnconfirmed()

	leader := -1
	waitUntil(t, "a node leads", func() bool {
		leader = slices.IndexFunc(nodes, func(n *Node) bool { return n.broker.Node().IsLeader() })
		return leader >= 0
	})
	closeNode(t, nodes[leader])
	f.node = nodes[(leader+1)%3]
	f.pushTo("users", "orders", "new")
	f.awaitSinkUnconfirmed()
	f.expectWindows("new", "")

	f.excludeUsersAndConfirm()
	f.expectMirrored(map[string]int{"orders": 3, "new": 2})
}

// The sink has started before any queue exists, so it can only probe them later.
func TestNewSinkWithoutListBucketProbesTheQueuesThatExist(t *testing.T) {
	rounds.Slow(t)
	f := newLostLake(t)
	f.store.Script(denyList)
	f.startEmpty()
	f.awaitSinkRunning()

	f.pushTo("users", "orders")
	f.await(0, sinkUnconfirmed)
	f.excludeUsersAndConfirm()
	f.expectMirrored(map[string]int{"orders": 2})
}

func TestNewSinkDoesNotTakeADeniedLakeForAnEmptyOne(t *testing.T) {
	rounds.Slow(t)
	f := newLostLake(t)
	f.store.Script(fakes3.Rule{Status: 403, Code: "AccessDenied"})
	f.startEmpty()
	f.pushTo("users")
	f.await(0, "access_denied [users]")

	f.store.ClearRules()
	f.await(0, sinkUnconfirmed)
	f.pushTo("orders")
	f.excludeUsersAndConfirm()
	f.expectMirrored(map[string]int{"orders": 2})
}

func TestUnconfirmedSinkBeginsInAnotherPrefix(t *testing.T) {
	f := newLostLake(t)
	f.startEmptyWith("QUEEN_S3_SINK=other")
	f.pushTo("orders")
	f.await(0, "sink_unconfirmed other[]")

	f.restart(append([]string{"QUEEN_S3_SINK=other", "QUEEN_S3_PREFIX=other"}, f.settings...)...)
	f.awaitComplete("orders")
	f.await(0, "")
	f.expectWindows("orders", "parquet 1")
}

func TestNewSinkIgnoresQueuesThatItDoesNotSelect(t *testing.T) {
	f := newLostLake(t)
	f.startEmptyWith("QUEEN_S3_QUEUES=new")
	f.pushTo("new", "orders")
	f.expectMirrored(map[string]int{"new": 1})
}

func TestRestoredBackupOfAnUnconfirmedSinkNeedsOneConfirmation(t *testing.T) {
	f := newLostLake(t)
	f.startEmpty()
	f.pushTo("users", "orders")
	f.await(0, sinkUnconfirmed)

	f.restore()
	f.restart(f.settings...)
	f.await(0, sinkUnconfirmed+", unconfirmed []")
	f.excludeUsersAndConfirm()
	f.expectMirrored(map[string]int{"orders": 2})
}

func TestConfirmedRestoreWithoutAWindowIsNotAskedAgain(t *testing.T) {
	f := newLostLake(t)
	f.dir = t.TempDir()
	f.restart()
	f.restore()
	f.restart(f.settings...)
	f.pushTo("orders")
	f.takeOver()
	f.expectMirrored(map[string]int{"orders": 2})
}

func TestSearchOfANewSinkIsBounded(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, c := range []struct {
		queues          string
		names, listings int
	}{
		{queues: "*", names: 300, listings: 2 + 2*100},
		{queues: "orders", names: 13_000, listings: 11 + 2},
	} {
		f := newHealthFixture(t)
		for i := range c.names { // objects stand for the directories, which the fake store lists slowly
			dir := sinkapi.MetadataRoot("queen", record.DefaultTenant, fmt.Sprint("old", i))
			f.store.Put(strings.TrimSuffix(dir, "/"), nil)
		}
		f.restart(f.sink("QUEEN_S3_QUEUES=" + c.queues)...)
		f.awaitSinkRunning()

		listings := slices.DeleteFunc(f.store.Requests(), func(r fakes3.Request) bool { return r.Op != "list" })
		if len(listings) != c.listings {
			t.Errorf("%+v: the sink has sent %d listings", c, len(listings))
		}
	}
}
