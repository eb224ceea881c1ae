package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/health"
	"queen/internal/roster"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

var rosterKey = roster.Key("queen", "default")

// quietPeriod is how long a confirmation is refused after the original has written its roster.
const quietPeriod = 90 * time.Second

// roster returns the text of the stored roster, or "".
func (f *historyFixture) roster() string {
	object, _ := f.store.Object(rosterKey)
	text, _ := zstd.DecodeTo(nil, object)
	return string(text)
}

func (f *historyFixture) putRoster(text string) {
	f.store.Put(rosterKey, zstd.EncodeTo(nil, []byte(text)))
}

// stop updates the roster, as waiting for a minute would, and stops the node. It returns the data directory.
func (f *historyFixture) stop() string {
	f.t.Helper()
	if !f.node.broker.State().Recovery().Unconfirmed() {
		must(f.t, f.node.roster.Sync(f.t.Context()))
	}
	closeNode(f.t, f.node)
	return f.dir
}

func (f *historyFixture) startIn(dir string) {
	f.t.Helper()
	f.dir = dir
	f.restart(f.settings...)
}

func (f *historyFixture) startEmpty() { f.startIn(f.t.TempDir()) }

// other starts a second cluster with the same settings.
func (f *historyFixture) other() *historyFixture {
	other := &historyFixture{healthFixture: &healthFixture{t: f.t, store: f.store}, settings: f.settings}
	other.skipped.Store(f.skipped.Load())
	other.startEmpty()
	return other
}

// takeOver does what `queen cluster confirm --original-stopped` does, and returns the result of the resume.
func (f *historyFixture) takeOver() string {
	f.t.Helper()
	f.confirm(200, protocol.AnswerOriginalStopped)
	return f.call(200, "POST", protocol.ResumePath, `{}`)
}

// next returns the next offset of partition 0.
func (f *historyFixture) next() int64 {
	f.t.Helper()
	var answer string
	waitUntil(f.t, "a leader lists the offset", func() bool {
		answer = f.client().listOffset("orders", 0, latestOffset)
		return !f.hasElections || answer != "NOT_LEADER_FOR_PARTITION"
	})
	offset, err := strconv.ParseInt(answer, 10, 64)
	must(f.t, err)
	return offset
}

// expectNoWrites fails if the bucket is changed during do.
func (f *historyFixture) expectNoWrites(do func()) {
	f.t.Helper()
	before := len(f.store.Requests())
	do()
	for _, r := range f.store.Requests()[before:] {
		if !slices.Contains([]string{"get", "head", "list"}, r.Op) {
			f.t.Errorf("%s %s", r.Op, r.Key)
		}
	}
}

// expectDetail waits for the given problems, one of which must contain a text.
func (f *historyFixture) expectDetail(problems, text string) {
	f.t.Helper()
	waitUntil(f.t, "the status says "+text, func() bool {
		return strings.Contains(fmt.Sprint(f.await(0, problems).Problems), text)
	})
}

func (f *historyFixture) expectInBody(path, text string) {
	f.t.Helper()
	if body := f.call(200, "GET", path, ""); !strings.Contains(body, text) {
		f.t.Errorf("%s lacks %s: %s", path, text, body)
	}
}

func TestEmptyClusterContinuesFromItsLake(t *testing.T) {
	f := newHistoryFixture(t)
	f.windows("1 2", "3")
	f.client().commit("behind", "orders", 1)
	f.client().commit("done", "orders", 3)
	f.stop()

	if n := f.downloads(f.startEmpty); n > 0 {
		t.Errorf("the start has read %d data objects", n)
	}
	first := f.next()
	if first < state.MinGap {
		t.Fatalf("offsets continue at %d", first)
	}
	c := f.client()
	c.expect("partitions", c.partitions("orders", false), "16")
	c.expect("a group that is behind", c.committed("behind"), "orders/0:1")
	c.expect("a group that has read everything", c.committed("done"), fmt.Sprint("orders/0:", first))

	f.send("4")
	f.expectAll(fmt.Sprintf("0=1 1=2 2=3 %d=4", first))
	f.expectFetch(700, "4") // the lost cluster may have served this offset
}

func TestContinuedQueueCountsNoGapAsRecords(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1 2", "3")
	f.client().commit("behind", "orders", 1)
	f.client().commit("done", "orders", 3)
	f.stop()
	f.startEmpty()
	first := f.next()
	f.send("4", "9:5")

	f.expectAll(fmt.Sprintf("0=1 1=2 2=3 %d=4", first))
	f.expectInBody("/api/v1/consumer-groups/behind", `"offsetLag":3`)
	f.client().commit("done", "orders", first+1)
	f.expectInBody("/api/v1/pop/queue/orders/partition/9", fmt.Sprint(`"offset":`, first))
	f.expectMetrics(`queen_consumer_lag_messages{group="behind",protocol="kafka",queue="orders"} 3`,
		`queen_consumer_lag_messages{group="done",protocol="kafka",queue="orders"} 0`,
		`queen_consumer_missed_messages_total{group="done",protocol="kafka",queue="orders"} 0`,
		"queen_history_skipped_records_total 0")
}

func TestContinuedQueueSurvivesFurtherLosses(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1", "2")
	var last upload.Manifest
	manifest, _ := f.store.Object(ordersManifest(2))
	must(t, json.Unmarshal(manifest, &last))
	end := last.End
	original := f.stop()

	var lost int64
	f.expectNoWrites(func() {
		f.startEmpty()
		f.send(slices.Repeat([]string{"0"}, 100)...)
		lost = f.next()
		f.expectDetail("unconfirmed []", "1 queue(s) came back from the lake, which has records until "+end.ISO())
		f.stop()
	})
	f.startIn(original)
	f.client().commit("rewrites the roster", "orders", 0)
	f.stop()

	f.startEmpty()
	second := f.next()
	if second < lost {
		t.Fatalf("offsets continue at %d, but the unconfirmed cluster had reached %d", second, lost)
	}
	f.send("3")
	f.takeOver()
	f.awaitComplete("orders")
	f.expectWindows("orders", "parquet 1, parquet 1, parquet 1")
	if _, found := f.store.Object(strings.Replace(ordersManifest(2), "windows", "resume", 1)); !found {
		t.Error("the lake lacks the resume marker")
	}
	f.await(0, "")
	f.stop()

	f.startEmpty()
	third := f.next()
	f.takeOver()
	f.windows("4")
	f.removeAll(2)
	f.expectAll(fmt.Sprintf("0=1 1=2 %d=3 %d=4", second, third))
	f.expectFetch(lost-1, "3")
	got := f.client().listOffset("orders", 0, end.Time().UnixMilli()+1)
	if !strings.HasPrefix(got, fmt.Sprint(second)) {
		t.Errorf("a search by time finds %s, want %d", got, second)
	}
	if skipped := f.stats().Skipped; skipped != 0 {
		t.Errorf("%d records count as skipped", skipped)
	}
}

func TestContinuedQueueHasTheWindowsThatFollowedTheRoster(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, missing := range [][]uint64{nil, {3}, {1, 2, 3}} {
		t.Run(fmt.Sprint("without the checkpoints ", missing), func(t *testing.T) {
			f := newHistoryFixture(t)
			f.windows("1:0")
			must(t, f.node.roster.Sync(t.Context()))
			old := f.roster()
			f.windows("1 2", "3")
			f.stop()
			f.putRoster(old)
			for _, k := range missing {
				f.store.Delete(upload.CheckpointKey("queen", record.DefaultTenant, "orders", k))
			}

			f.startEmpty()
			if n := f.downloads(func() { f.expectFetch(2, "3") }); n != 1 && missing == nil {
				t.Errorf("a seek has downloaded %d windows, so it has ignored the lost cluster's checkpoints", n)
			}
			f.send("4")
			f.expectAll(fmt.Sprintf("0=1 1=2 2=3 %d=4", f.next()-1))
		})
	}
}

func TestContinuedQueueWithoutAWindowLosesNoNewRecord(t *testing.T) {
	f := newHistoryFixture(t, "QUEEN_S3_MAX_WINDOW_MS=3600000")
	f.send("1", "2")
	f.configure(200, "orders", `"sinkEnabled":false`)
	f.stop()

	f.startEmpty()
	f.send("3")
	f.expectFetch(2, "3")
}

func TestContinueTakesFewRequestsForManyWindows(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.stop()
	first, _ := f.store.Object(ordersManifest(1))
	for k := uint64(2); k <= 5000; k++ {
		f.store.Put(ordersManifest(k), bytes.Replace(first, []byte(`"k":1,`), fmt.Appendf(nil, `"k":%d,`, k), 1))
	}

	before := len(f.store.Requests())
	f.startEmpty()
	loaded := len(f.store.Requests())
	if c, _ := f.completeness("orders"); loaded-before > 70 || f.next() < state.MinGap {
		t.Errorf("%d requests for %+v", loaded-before, c)
	}

	f.restart(f.settings...)
	if n := len(f.store.Requests()) - loaded; n != 1 {
		t.Errorf("a restart took %d requests, want only that for the roster", n)
	}
}

func TestRosterKeepsATestClusterFromTouchingProduction(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.startIn(f.stop()) // no checkpoint is on its way
	f.await(0, "")

	f.expectNoWrites(func() {
		test := f.other()
		test.send("9")
		test.await(0, "unconfirmed []")
		test.confirm(200, protocol.AnswerCopy)
		test.await(0, "original_lake [orders], queue_option [orders]")
	})
	f.windows("2")
	f.await(0, "")
}

func TestRosterStopsAnOriginalOnlyIfItWasReplaced(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	original := f.stop()

	own := f.roster()
	foreign := strings.Replace(own, `"cluster":"`, `"cluster":"x`, 1)
	for text, detail := range map[string]string{foreign: "belongs to another cluster", "{": "is not a valid roster"} {
		f.putRoster(text)
		f.startIn(original)
		f.windows("2")
		f.expectDetail("roster []", detail)
		if f.roster() != text {
			t.Errorf("the roster %.20s was overwritten", text)
		}
		f.store.Delete(rosterKey)
		f.await(0, "")
		f.stop()
	}

	f.startEmpty()
	f.takeOver()
	successor := f.stop()
	f.expectNoWrites(func() {
		f.startIn(original)
		f.send("3")
		f.expectDetail("unconfirmed []", "Another cluster has replaced this one")
	})

	// The operator follows the advice, and keeps the original.
	f.takeOver()
	f.awaitComplete("orders")
	f.await(0, "")
	f.stop()
	f.startIn(successor)
	f.expectDetail("unconfirmed []", "Another cluster has replaced this one")
}

func TestRosterStopsAReplacedOriginalThatStillRuns(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	must(t, f.node.roster.Sync(t.Context()))
	f.other().takeOver()
	f.expectDetail("unconfirmed []", "Another cluster has replaced this one")
}

func TestConfirmationLeavesALoadedQueueAloneAndNamesIt(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1 2")
	f.client().commit("there", "orders", 1)
	must(t, f.node.roster.Sync(t.Context()))

	next := f.other()
	first := next.next()
	next.client().commit("passed", "orders", first)
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":365`)
	f.configure(200, "orders", `"retryLimit":77`)
	f.windows("3")
	f.client().commit("there", "orders", 2)
	f.stop()

	next.restart(next.settings...)
	if text := next.confirm(400, protocol.AnswerOriginalStopped); !strings.Contains(text, "try again in") {
		t.Errorf("the refusal: %s", text)
	}
	next.skipped.Add(int64(quietPeriod))
	text := next.takeOver()
	if !strings.Contains(text, `"queue":"orders"`) || !strings.Contains(text, "--accept-loss") {
		t.Fatalf("the routine resume: %s", text)
	}
	next.await(0, "lake_ahead [orders]")
	next.expectInBody("/api/v1/resources/queues/clicks", `"sinkHistoryDays":365`)
	next.expectInBody("/api/v1/resources/queues/orders", `"retryLimit":3`)
	c := next.client()
	c.expect("offsets", c.committed("there")+" "+c.committed("passed"), fmt.Sprint("orders/0:1 orders/0:", first))

	// All groups then get the same records.
	next.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`)
	next.windows("4")
	next.await(0, "")
	next.removeAll(2)
	next.expectFetch(first, "4")
	next.expectAll(fmt.Sprintf("0=1 1=2 %d=4", first))
}

func TestContinuedQueueKeepsItsHistoryIfBothClustersTookPushes(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	must(t, f.node.roster.Sync(t.Context()))
	next := f.other()
	f.windows("102")
	f.stop()
	next.send("2")

	next.skipped.Add(int64(quietPeriod))
	if text := next.takeOver(); !strings.Contains(text, "--accept-loss") {
		t.Fatalf("the routine resume: %s", text)
	}
	next.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`)
	next.windows("3")
	next.removeAll(2)
	next.expectAll(fmt.Sprintf("0=1 %d=2 %d=3", next.next()-2, next.next()-1))
}

func TestContinueBringsNoQueueBackThatWasGivenUp(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	for _, queue := range []string{"deleted", "plain", "deleted-later"} {
		f.configure(200, queue, `"sinkEnabled":true,"sinkHistoryDays":1`)
	}
	waitUntil(t, "the roster lists the queues", func() bool { return strings.Contains(f.roster(), "deleted-later") })
	deleteQueue(t, f.node, "deleted")
	f.configure(200, "plain", `"sinkHistoryDays":null`)
	waitUntil(t, "the roster is rewritten", func() bool { return !strings.Contains(f.roster(), "plain") })

	f.startEmpty()
	deleteQueue(t, f.node, "deleted-later")
	f.restart(f.settings...)
	f.takeOver()
	f.client().expect("topics", f.client().topics(), "orders:16")

	deleteQueue(t, f.node, "orders")
	f.stop()
	f.startEmpty()
	if f.node.broker.State().Recovery().Unconfirmed() {
		t.Error("a roster without queues has made the cluster unconfirmed")
	}
}

func TestRosterContainsNoDataOfUsers(t *testing.T) {
	f := newHistoryFixture(t)
	f.send(`"secret"`)
	f.configure(200, "secret", ``)
	commit := commitRequest("billing", "orders", 1)
	commit.Topics[0].Partitions[0].Metadata = new("secret")
	f.client().sendCommit(commit)
	f.stop()
	if text := f.roster(); strings.Contains(text, "secret") || !strings.Contains(text, `"billing":{"0":1}`) {
		t.Errorf("roster: %s", text)
	}
}

func TestContinueStopsOnlyTheQueueThatCannotBeLoaded(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":1`)
	f.windows("1")
	f.client().commit("billing", "orders", 0)
	f.stop()
	manifest, _ := f.store.Object(ordersManifest(1))
	f.store.Put(ordersManifest(1), []byte("damaged"))

	f.startEmpty()
	f.expectDetail("unconfirmed [], not_loaded [orders]", "is not a valid manifest")
	f.call(503, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
	f.call(503, "POST", "/api/v1/fetch", `{"entries":[{"queue":"orders","partition":"0","offset":1}]}`)
	if text := f.takeOver(); !strings.Contains(text, `"error"`) {
		t.Errorf("the routine resume: %s", text)
	}
	pushOverHTTP(t, f.node, "clicks", "0", "1")
	f.awaitComplete("clicks")

	f.store.Put(ordersManifest(1), manifest)
	f.await(0, "")
	f.windows("2")
	f.expectAll(fmt.Sprintf("0=1 %d=2", f.next()-1))
	f.client().expect("offset", f.client().committed("billing"), "orders/0:0")
}

func TestContinueWaitsForALakeThatIsAheadOfTheClock(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.skipHours(1, f.settings...)
	f.windows("1")
	f.stop()

	f.skipped.Add(-int64(time.Hour))
	f.startEmpty()
	f.expectDetail("unconfirmed [], not_loaded [orders]", "ahead of the cluster's clock")
	f.skipHours(1, f.settings...)
	f.expectAll("0=1")
}

func TestContinueRefusesAForgedEntry(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.stop()
	valid := f.roster()

	for _, edit := range [][2]string{
		{`"next":1`, `"next":-1`},
		{`"next":1`, `"next":1,"gaps":[{"from":0,"to":9000000000000}]`},
		{`"partitions":16`, `"partitions":2000000000`},
		{`"partitions":16`, `"partitions":-1`},
		{`"sinkHistoryDays":2`, `"sinkHistoryDays":2,"encryptionEnabled":true`},
		{`"sinkHistoryDays":2`, `"sinkHistoryDays":2,"columns":"[7]"`},
		{`"sinkHistoryDays":2`, `"sinkHistoryDays":"2"`},
		{`"first":1`, `"first":1,"excluded":[{"first":1,"last":18446744073709551615}]`},
		{`"k":1`, `"k":1,"groups":{"a\tb":{"0":1}}`},
	} {
		f.putRoster(strings.Replace(valid, edit[0], edit[1], 1))
		f.startEmpty()
		f.call(503, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
		if text := fmt.Sprint(problemsOf(t, f.node, health.CauseNotLoaded)); !strings.Contains(text, "invalid") {
			t.Errorf("%s: %s", edit[1], text)
		}
	}

	deleteQueue(t, f.node, "orders") // as the status advises
	f.takeOver()
	f.windows("2")
	f.await(0, "")
}

func TestRosterIsFoundAfterAStartWithoutTheBucket(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, fault := range []fakes3.Rule{{Status: 503, Code: "SlowDown"}, {Status: 403, Code: "AccessDenied"}} {
		t.Run(fault.Code, func(t *testing.T) {
			f := newHistoryFixture(t)
			f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":1`)
			f.windows("1")
			f.stop()
			keys, text := f.store.Keys(), f.roster()

			f.store.Script(fault)
			f.startEmpty()
			pushOverHTTP(t, f.node, "clicks", "0", "1")
			f.store.ClearRules()

			f.expectDetail("unconfirmed []", `Queue "clicks" did not come back whole`)
			f.expectAll("0=1")
			// After a denied read, a probe writes an empty folder marker. The node does not know the roster then.
			after := slices.DeleteFunc(f.store.Keys(), func(key string) bool { return key == "queen/" })
			if !slices.Equal(after, keys) || f.roster() != text {
				t.Errorf("the bucket has changed from %v to %v", keys, after)
			}
		})
	}
}

func TestRosterIsReplacedBeforeTheFirstWindow(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.stop()
	f.startEmpty()
	f.send("2")

	f.store.Script(fakes3.Rule{Op: "put", Key: rosterKey, Status: 403, Code: "AccessDenied"})
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.expectDetail("access_denied [orders], roster []", rosterKey)
	f.expectWindows("orders", "parquet 1")
	f.store.ClearRules()
	f.awaitComplete("orders")
}

func TestContinueBringsOnlyTheOptionsOfAQueueWithManyPartitions(t *testing.T) {
	rounds.Slow(t)
	f := newWideHistoryFixture(t)
	f.windows("1023:1")
	f.stop()

	f.startEmpty()
	f.expectDetail("unconfirmed []", "more than 1024 partitions")
	f.takeOver()
	f.windows("2")
	f.removeAll(2)
	f.expectAll("0=2")
}

// Each backup is taken during a window. The checkpoints of the lost windows have higher offsets.
func TestRestoreKeepsTheHistoryUpToTheBackup(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	restore := func(backedUp string) {
		f.configure(200, "orders", `"sinkEnabled":false`)
		f.send(backedUp)
		lost := f.dir
		f.restore()
		restored := f.dir

		f.startIn(lost)
		f.send("101")
		f.configure(200, "orders", `"sinkEnabled":true`)
		f.awaitComplete("orders")
		f.windows("102 103", "104")
		f.stop()

		f.startIn(restored)
		f.configure(200, "orders", `"sinkEnabled":true`)
		f.takeOver()
	}

	f.windows("0")
	restore("1")
	f.windows("2")
	restore("3")
	f.windows("4", "5")
	f.store.Delete(f.object(3)) // no consumer needs an excluded window
	f.removeAll(2)
	f.expectFetch(2, "2")
	f.expectFetch(4, "4")
	f.expectAll("0=0 1=1 2=2 3=3 4=4 5=5")

	f.stop()
	f.startEmpty()
	f.expectAll("0=0 1=1 2=2 3=3 4=4 5=5")
}

func TestContinueExcludesWhatAResumeAfterTheRosterHasPassed(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0")
	must(t, f.node.roster.Sync(t.Context()))
	old, lost := f.roster(), f.dir
	f.restore()
	restored := f.dir
	f.startIn(lost)
	f.windows("101 102")
	f.startIn(restored)
	f.takeOver()
	f.windows("1")
	f.stop()

	f.putRoster(old)
	f.startEmpty()
	f.expectAll("0=0 1=1")
}

func TestRosterBeyondItsLimitsIsNotLoaded(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.stop()
	valid := f.roster()

	for detail, text := range map[string]string{
		"too large":       valid + strings.Repeat(" ", 33<<20),
		"it is too large": strings.Replace(valid, `"k":0`, `"k":0,"partitions":[`+strings.Repeat("{},", 3<<20)+"{}]", 1),
		"newer version":   strings.Replace(valid, `"format":1`, `"format":2`, 1),
		"not the name":    strings.Replace(valid, `"orders"`, jsonString(300), 1),
	} {
		f.putRoster(text)
		f.startEmpty()
		f.expectDetail("missing_queue [orders], roster []", detail)
	}
}

func TestRosterKeepsAQueueWhoseNameWasTakenWithoutTheBucket(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.stop()
	f.store.Script(fakes3.Rule{Status: 403, Code: "InvalidAccessKeyId"})
	f.startEmpty()
	f.send("101")
	f.store.ClearRules()

	const advice = "again on empty directories"
	f.expectDetail("unconfirmed []", advice)
	f.restore() // changes nothing about that
	f.restart(f.settings...)
	if text := f.takeOver(); !strings.Contains(text, advice) {
		t.Errorf("the routine resume: %s", text)
	}
	f.stop()
	f.startEmpty()
	f.expectAll("0=1")
}

func TestRosterIsReportedByAClusterThatHasMirroredWithoutIt(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")
	f.stop()
	f.settings = f.sink("QUEEN_S3_QUEUES=*", kafkaOn)
	f.dir = t.TempDir()

	// Neither error delays the sink of a cluster without a history.
	for _, fault := range []fakes3.Rule{{Status: 403, Code: "AccessDenied"}, {Status: 503, Code: "SlowDown"}} {
		fault.Key = rosterKey
		f.store.Script(fault)
		f.restart(f.settings...)
		if fault.Status == 403 {
			f.confirmSink()
		}
		pushOverHTTP(t, f.node, "clicks", "0", "1")
		f.awaitComplete("clicks")
		closeNode(t, f.node)
		f.store.ClearRules()
	}

	f.restart(f.settings...)
	const byName = `{"queue":"orders"}` // which this cluster does not have yet
	expectResume := func(request, want string) {
		t.Helper()
		if text := f.call(200, "POST", protocol.ResumePath, request); !strings.Contains(text, want) {
			t.Errorf("the resume %s lacks %q: %s", request, want, text)
		}
	}
	expectResume(byName, "roster of another cluster") // without waiting for the node to look by itself
	f.expectDetail("roster []", "again on empty directories")

	f.store.Script(fakes3.Rule{Op: "get", Key: rosterKey, Status: 403, Code: "AccessDenied"})
	expectResume(byName, "cannot tell whether the roster")

	// A key that cannot list gets the same 403 if there is no roster. It must still be able to resume.
	text := f.roster()
	f.store.Delete(rosterKey)
	f.store.Script(fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"})
	response := f.call(200, "POST", protocol.ResumePath, `{"queue":"orders","dryRun":true}`)
	if strings.Contains(response, `"error"`) || !strings.Contains(response, `"lakeK":1`) {
		t.Errorf("a resume without a roster: %s", response)
	}
	f.store.ClearRules()

	f.putRoster("damaged")
	expectResume(byName, "not a valid roster")
	f.putRoster(text)

	f.send("101")
	expectResume(`{}`, "roster of another cluster")
	f.startEmpty()
	f.expectAll("0=1")
}

func TestRosterDoesNotReplaceARestoredQueue(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0")
	f.stop()
	f.startEmpty()
	f.takeOver()
	lost := f.dir
	f.restore()
	restored := f.dir

	f.startIn(lost)
	deleteQueue(t, f.node, "orders")
	f.create()
	f.windows("101 102")
	f.stop()

	f.startIn(restored)
	f.takeOver()
	f.windows("1")
	f.expectAll(fmt.Sprintf("0=0 %d=1", f.next()-1))
}

func TestContinueDoesNotJoinTwoQueuesOfOneName(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0")
	must(t, f.node.roster.Sync(t.Context()))
	old := f.roster()
	deleteQueue(t, f.node, "orders")
	f.create()
	f.windows("100 101")
	f.stop()

	f.putRoster(old)
	f.startEmpty()
	f.send("1")
	f.expectAll(fmt.Sprintf("0=0 %d=1", f.next()-1))
	f.expectDetail("unconfirmed []", "its name was used again")
}

func TestTableOfAResumedQueueThatOnlyTheLakeHasContinues(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newHealthFixture(t)
	settings := f.sink("QUEEN_S3_QUEUES=*", "QUEEN_S3_ICEBERG=true")
	f.restart(settings...)
	f.push()
	f.awaitComplete("orders")

	f.dir = t.TempDir()
	f.restart(settings...)
	f.confirmSink()
	f.call(200, "POST", protocol.ResumePath, `{"queue":"orders"}`)
	waitUntil(t, "the table is current", func() bool {
		c, found := f.completeness("orders")
		return found && !c.TableBehind
	})
}
