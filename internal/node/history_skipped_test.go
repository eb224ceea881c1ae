package node

import (
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

const (
	oneWeek         = "retention.ms=604800000"
	lacksRecords    = "which are not in the bucket"
	hourWithHistory = `"sinkHistoryDays":365,"retentionEnabled":true,"retentionSeconds":3600`
)

// newSkippedFixture returns a topic with a week of retention, and two records from before the sink's start.
func newSkippedFixture(t *testing.T) *historyFixture {
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.restart(kafkaOn)
	f.client().expect("create", f.client().create(newTopic("orders", 1, oneWeek)), "ok")
	f.send("1", "2")
	f.start("QUEEN_S3_START=latest")
	waitUntil(t, "the sink is registered", func() bool {
		_, found := f.completeness("orders")
		return found
	})
	return f
}

func (f *historyFixture) expectSkippedRefusal(options string, configs ...string) {
	f.t.Helper()
	before := tiersOf(f.t, f.node, "orders")
	c := f.client()
	c.expectRefusal(alterRequest("orders", configs...), invalidConfig, lacksRecords)
	if text := f.configure(400, "orders", options); !strings.Contains(text, lacksRecords) {
		f.t.Errorf("%s: %s", options, text)
	}
	c.expect("the options", tiersOf(f.t, f.node, "orders"), before)
}

func TestHistoryDoesNotHastenTheRemovalOfSkippedRecords(t *testing.T) {
	f := newSkippedFixture(t)
	f.expectSkippedRefusal(hourWithHistory, tiered, oneYear, oneLocalHour)
	f.windows("3")
	f.expectSkippedRefusal(hourWithHistory, tiered, oneYear, oneLocalHour)

	c := f.client()
	c.expect("the same retention", c.alter("orders", tiered, oneYear, "local."+oneWeek), "ok")
	c.expect("writing back", c.alter("orders", c.describeAll("orders")...), "ok")
	f.expectSkippedRefusal(`"retentionSeconds":3600`, oneLocalHour)
	f.expectSkippedRefusal(`"retentionBytes":1`, "local.retention.bytes=1")
	f.expectSkippedRefusal(`"maxWaitTimeSeconds":3600`, oneDay, "local.retention.ms")
	f.configure(400, "orders", `"completedRetentionSeconds":1`)

	// The advice for giving the records up.
	f.configure(200, "orders", `"sinkHistoryDays":null,"retentionSeconds":3600`)
	c.expect("the history", c.alter("orders", tiered, oneYear, oneLocalHour), "ok")
}

func TestRetentionCanBeShortenedOnceSkippedRecordsHaveExpired(t *testing.T) {
	rounds.Slow(t)
	f := newSkippedFixture(t)
	f.removeAll(8 * 24)
	f.windows("3")
	f.configure(200, "orders", hourWithHistory)
}

func TestEmptyTopicFromBeforeTheSinkGetsAHistory(t *testing.T) {
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.restart(kafkaOn)
	f.client().mustCreate("orders", 1)
	f.start("QUEEN_S3_START=latest")
	f.windows("1")
	f.configure(200, "orders", hourWithHistory)
}

func TestAdviceForSkippedRecordsPutsThemInTheHistory(t *testing.T) {
	rounds.Slow(t)
	f := newSkippedFixture(t)
	f.windows("3")
	f.configure(200, "orders", `"sinkEnabled":true`)
	f.expectSkippedRefusal(hourWithHistory, tiered, oneYear, oneLocalHour)

	f.call(200, "POST", "/api/v1/system/s3/remirror", `{"queue":"orders"}`)
	f.client().expect("the history", f.client().alter("orders", tiered, oneYear, oneLocalHour), "ok")
	for _, key := range f.store.Keys() {
		if strings.Contains(key, "orders") {
			f.store.Delete(key)
		}
	}
	f.runFor(200 * time.Second) // the sink waits for late requests
	f.removeAll(2)
	f.expectAll("0=1 1=2 2=3")
}

func TestAdviceForGroupsThatPopSuitsKafkaConsumersToo(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.start()
	pop := func() int {
		const path = "/api/v1/pop/queue/orders?subscriptionMode=all&autoAck=true&batch=9&consumerGroup=billing"
		return strings.Count(f.call(200, "GET", path, ""), `"transactionId"`)
	}
	f.client().mustCreate("orders", 1)
	f.windows("1")
	pop()
	f.windows("2 3")

	text := f.configure(200, "orders", hourWithHistory)
	if !strings.Contains(text, `Choose a retention that is longer than their longest outage"`) {
		t.Error(text)
	}
	f.configure(200, "orders", `"retentionSeconds":604800`)
	f.skipHours(2, f.settings...)
	if got := pop(); got != 2 {
		t.Errorf("the group got %d of its other 2 messages", got)
	}
	f.expectAll("0=1 1=2 2=3")
}

func TestKafkaConfigsLogTheGroupsThatAHistoryDoesNotProtect(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	n, logs := openNodeWithClock(t, f.dir, f.now, f.sink(kafkaOn)...)
	f.node = n
	c := dialKafka(t, n)
	c.mustCreate("orders", 1)
	f.push()
	f.awaitComplete("orders")
	f.call(200, "GET", "/api/v1/pop/queue/orders?subscriptionMode=all&consumerGroup=billing", "")

	c.expect("the history", c.alter("orders", tiered, oneYear, oneLocalHour), "ok")
	c.expect("another config", c.alter("orders", "flush.ms=1"), "ok")
	if got := strings.Count(logs.String(), "the history does not protect HTTP consumer groups"); got != 1 {
		t.Errorf("%d warnings in %s", got, logs)
	}
}
