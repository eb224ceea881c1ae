package api

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// newRetryFixture returns a fixture whose queue q has the given options, and leases of 5 s. Each
// command advances the fixture's clock by one second.
func newRetryFixture(t *testing.T, options string, change func(*options)) *fixture {
	f := newFixture(t, change)
	f.setOptions(t, `"leaseTime":5,`+options)
	return f
}

// popAfter checks that a pop gets nothing for a number of seconds, and then gets want.
func (f *fixture) popAfter(t *testing.T, seconds int, query, want string) []popped {
	t.Helper()
	for range seconds {
		f.pop(t, query, "")
		f.run(t, 1, command.KindTick, nil)
	}
	return f.pop(t, query, want)
}

// crash pops the wanted messages, and lets their lease expire.
func (f *fixture) crash(t *testing.T, query, want string) []popped {
	t.Helper()
	messages := f.pop(t, query, want)
	f.run(t, 5, command.KindTick, nil)
	return messages
}

func TestRetryDelayDoublesUpToItsMaximum(t *testing.T) {
	f := newRetryFixture(t, `"retryDelay":2000,"retryDelayMax":9000,"retryLimit":5`, nil)
	f.pushIDs(t, "a", "1", "2")
	m := f.pop(t, "", "1 2")[0]
	for _, seconds := range []int{2, 4, 8, 9, 9} {
		f.ack(t, "ok", m.as("failed"))
		m = f.popAfter(t, seconds, "", "1 2")[0]
	}
	f.ack(t, "dlq", m.as("failed"))
	f.ack(t, "ok", f.pop(t, "", "2")[0].as("failed"))
	f.popAfter(t, 2, "", "2")
}

func TestHugeRetryDelayDoesNotOverflow(t *testing.T) {
	f := newRetryFixture(t, `"retryDelay":1,"retryDelayMax":9223372036854775807,"retryLimit":100`, nil)
	f.pushIDs(t, "a", "1")
	for range 70 {
		f.ack(t, "ok", f.pop(t, "", "1")[0].as("failed"))
		f.setOptions(t, `"retryDelay":null`)
	}
	f.setOptions(t, `"retryDelay":1`)
	f.popAfter(t, 3, "", "")
	f.setOptions(t, `"retryDelay":9223372036854775807`)
	f.popAfter(t, 3, "", "")
}

func TestRetryDelayHoldsOnePartitionOfOneGroup(t *testing.T) {
	f := newRetryFixture(t, `"retryDelay":60000`, nil)
	f.pushIDs(t, "a", "1")
	f.ack(t, "ok", f.pop(t, "", "1")[0].as("retry"))
	m := f.pop(t, "", "1")[0].as("failed")
	m.Type = "ack"
	f.contains(t, 200, "POST transaction", operations(toJSON(m)), `"success":true`)
	f.pushIDs(t, "a", "2")
	f.pushIDs(t, "b", "3")
	f.pop(t, "?partitions=2", "3")
	f.pop(t, "?partitions=2&consumerGroup=other&subscriptionMode=all", "1 2 3")
}

func TestRetryDelayAppliesOnlyIfSet(t *testing.T) {
	var lines bytes.Buffer
	f := newFixture(t, func(o *options) { o.Log = zerolog.New(&lines) })
	f.setOptions(t, `"retryLimit":9,"retryDelay":1000`)
	f.pushIDs(t, "a", "1")
	f.ack(t, "ok", f.pop(t, "", "1")[0].as("failed"))
	m := f.popAfter(t, 1, "", "1")[0]
	f.contains(t, 200, "GET resources/queues/q", "", `"retryDelay":1000`, `"effectiveRetryDelay":1000`)
	if !strings.Contains(lines.String(), `"retryDelay":1000`) {
		t.Errorf("the option was not logged: %s", &lines)
	}

	f.setOptions(t, `"retryDelay":null`)
	f.ack(t, "ok", m.as("failed"))
	f.pop(t, "", "1")
	text := f.contains(t, 200, "GET resources/queues/q", "", `"retryDelay":1000`)
	if strings.Contains(text, "effectiveRetryDelay") {
		t.Error(text)
	}
}

func TestWhatChangesARetryDelay(t *testing.T) {
	configure := func(options string) func(*testing.T, *fixture, popped) {
		return func(t *testing.T, f *fixture, _ popped) { f.setOptions(t, options) }
	}
	lateAck := func(t *testing.T, f *fixture, m popped, id string) {
		m.TransactionID = id
		m.LeaseID = ""
		f.ack(t, "ok", m.as("completed"))
	}

	// Message 2 has failed, with a delay of 10 s. Each command takes a second of that time.
	for name, c := range map[string]struct {
		change  func(t *testing.T, f *fixture, failed popped)
		seconds int
		want    string
	}{
		"delayedProcessing": {change: configure(`"delayedProcessing":1`), seconds: 8, want: "1 2 3"},
		"higher retryDelay": {change: configure(`"retryDelay":15000`), seconds: 13, want: "1 2 3"},
		"lower retryDelay":  {change: configure(`"retryDelay":5000`), seconds: 3, want: "1 2 3"},
		"no retryDelay":     {change: configure(`"retryDelay":null`), want: "1 2 3"},
		"repeated nack": {seconds: 9, want: "1 2 3", change: func(t *testing.T, f *fixture, m popped) {
			f.ack(t, "noop", m.as("failed"))
		}},
		"late ack of an earlier message": {seconds: 9, want: "2 3", change: func(t *testing.T, f *fixture, m popped) {
			lateAck(t, f, m, "1")
		}},
		"late ack": {want: "3", change: func(t *testing.T, f *fixture, m popped) { lateAck(t, f, m, "2") }},
		"seek": {want: "1 2 3", change: func(t *testing.T, f *fixture, _ popped) {
			f.contains(t, 200, "POST consumer-groups/g/queues/q/partitions/a/seek", `{"timestamp":0}`)
		}},
		"retention": {seconds: 4, want: "4", change: func(t *testing.T, f *fixture, _ popped) {
			f.setOptions(t, `"maxWaitTimeSeconds":1`)
			f.retain(t)
			f.pushIDs(t, "a", "4")
			f.run(t, 1, command.KindTick, nil)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			const query = "?consumerGroup=g&subscriptionMode=all"
			f := newRetryFixture(t, `"retryDelay":10000`, nil)
			f.pushIDs(t, "a", "1", "2", "3")
			m := f.pop(t, query, "1 2 3")[1]
			f.ack(t, "ok", m.as("failed"))
			c.change(t, f, m)
			f.popAfter(t, c.seconds, query, c.want)
		})
	}
}

func TestWaitingPopGetsAFailedMessageWhenItIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newRetryFixture(t, `"retryDelay":3000`, nil)
		f.pushIDs(t, "a", "1")
		m := f.pop(t, "", "1")[0]
		done := f.startPop(t.Context(), "/queue/q?")

		f.ack(t, "ok", m.as("failed"))
		for range 3 {
			synctest.Wait()
			if len(done) > 0 {
				t.Fatal("the pop has ended before the delay")
			}
			f.run(t, 1, command.KindTick, nil)
		}

		start := time.Now()
		if _, ids := poppedMessages(t, <-done); ids != "1" || time.Since(start) > 0 {
			t.Errorf("got %q after %v", ids, time.Since(start))
		}
	})
}

func TestRetryDelayIsNotAStall(t *testing.T) {
	f := newRetryFixture(t, `"retryDelay":20000`, nil)
	f.pushIDs(t, "a", "1", "2")
	f.ack(t, "ok", f.pop(t, "?batch=1", "1")[0].as("failed"))
	due := f.clock + 20_000_000

	expectStallFromDue := func() {
		t.Helper()
		var since record.Micros
		err := f.st.Read(func(rd *state.Reader) error {
			since = rd.Consumers(1).Group(consume.DefaultGroup).Progress(0).StalledSince
			return nil
		})
		if err != nil || since != due {
			t.Errorf("stalled since %d, want %d: %v", since, due, err)
		}
	}

	expectStallFromDue()
	f.popAfter(t, 20, "?batch=1", "1")
	expectStallFromDue() // also while the retry runs
}

func TestConflationDeliversTheNewestMessageAfterARetryDelay(t *testing.T) {
	const query = "?consumerGroup=g&subscriptionMode=all&conflation=true"
	f := newRetryFixture(t, `"retryDelay":4000`, nil)
	f.pushIDs(t, "a", "1", "2")
	f.ack(t, "ok", f.pop(t, query, "2")[0].as("failed"))
	f.pushIDs(t, "a", "3")
	f.popAfter(t, 3, query, "3")
}

func TestDeliveryLimitFindsThePoisonMessageOfABatch(t *testing.T) {
	f := newRetryFixture(t, `"deliveryLimit":3`, nil)
	f.pushIDs(t, "a", "1", "2", "poison", "4")
	f.crash(t, "", "1 2 poison 4")
	f.pushIDs(t, "a", "5", "6")
	f.ack(t, "ok", f.pop(t, "", "1")...)
	f.ack(t, "ok", f.pop(t, "", "2")...)
	for _, attempt := range []int{2, 3} {
		if m := f.crash(t, "", "poison")[0]; m.DeliveryAttempt != attempt {
			t.Errorf("attempt %d, want %d", m.DeliveryAttempt, attempt)
		}
	}
	f.ack(t, "ok", f.pop(t, "", "4")...)
	f.pop(t, "", "5 6")
	f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`, `"poison"`, "deliveryLimit reached: delivered 3 time(s)")
}

func TestDeliveryLimitSparesTheOtherPartitionsOfAPop(t *testing.T) {
	const query = "?partitions=4"
	f := newRetryFixture(t, `"deliveryLimit":1`, nil)
	f.pushIDs(t, "a", "a1")
	f.pushIDs(t, "b", "poison")
	f.pushIDs(t, "c", "c1")
	f.crash(t, query, "a1 poison c1")
	f.ack(t, "ok", f.pop(t, query, "a1")...)
	f.crash(t, query, "poison")
	f.ack(t, "ok", f.pop(t, query, "c1")...)
	f.pushIDs(t, "a", "a2")
	f.pushIDs(t, "c", "c2")
	f.ack(t, "ok", f.pop(t, query, "a2")...) // the pop stops before the partition b, which is next
	f.pop(t, query, "c2")
	f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`, `"poison"`)
}

func TestDeliveryLimitDropsAMessageWithoutDeadLetterQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newRetryFixture(t, `"deliveryLimit":1,"deadLetterQueue":false,"dlqAfterMaxRetries":false`, nil)
		f.pushIDs(t, "a", "poison", "2")
		f.pop(t, "?batch=1", "poison")
		done := f.startPop(t.Context(), "/queue/q?")
		f.run(t, 5, command.KindTick, nil)
		if _, ids := poppedMessages(t, <-done); ids != "2" {
			t.Errorf("the waiting pop got %q", ids)
		}
		f.contains(t, 200, "GET dlq?queue=q", "", `"messages":[]`)
	})
}

func TestDeliveryLimitCountsNacks(t *testing.T) {
	f := newRetryFixture(t, `"deliveryLimit":2`, nil)
	f.pushIDs(t, "a", "1", "2")
	f.ack(t, "ok", f.pop(t, "", "1 2")[0].as("retry"))
	f.ack(t, "ok", f.pop(t, "", "1")[0].as("retry"))
	f.ack(t, "ok", f.pop(t, "", "2")[0].as("failed"))
	m := f.pop(t, "", "2")[0].as("failed")
	m.Error = "the handler's error"
	f.ack(t, "dlq", m)
	f.contains(t, 200, "GET dlq?queue=q", "", `"total":2`, "deliveryLimit reached", "the handler's error")
}

func TestDeliveryLimitCountsEachConflatedMessageSeparately(t *testing.T) {
	const query = "?consumerGroup=g&subscriptionMode=all&conflation=true"
	f := newRetryFixture(t, `"deliveryLimit":2`, nil)
	f.pushIDs(t, "a", "1", "2")
	f.crash(t, query, "2")
	f.crash(t, query, "2")
	f.pushIDs(t, "a", "poison")
	f.crash(t, query, "poison")
	f.crash(t, query, "poison")
	f.pop(t, query, "")
	f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`, `"poison"`)
}

func TestDeliveryLimitIgnoresLostAndRepeatedPops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &unreliableBroker{}
		f := newRetryFixture(t, `"deliveryLimit":1`, func(o *options) { b.Broker, o.Broker = o.Broker, b })
		loseNextResult := func() { b.afterPop = func() error { return raftnode.ErrOutcomeUnknown } }
		f.pushIDs(t, "a", "poison", "2")
		f.crash(t, "", "poison 2")
		for _, want := range []string{"poison", "2"} { // the second round loses the claim of an exhausted message
			loseNextResult()
			f.contains(t, 503, "GET pop/queue/q", "", "outcome_unknown")
			loseNextResult()
			m, ids := poppedMessages(t, <-f.startPop(t.Context(), "/queue/q?"))
			if ids != want || m[0].DeliveryAttempt != 2 {
				t.Fatalf("got %+v, want %s", m, want)
			}
			f.run(t, 5, command.KindTick, nil)
		}
	})
}

func TestExhaustedMessageWaitsForRoomForItsDeadLetter(t *testing.T) {
	for _, blocked := range []bool{true, false} {
		t.Run(fmt.Sprint("blocked tenant ", blocked), func(t *testing.T) {
			disk := &switchableBroker{}
			f := newRetryFixture(t, `"deliveryLimit":1`, func(o *options) { disk.Broker, o.Broker = o.Broker, disk })
			f.pushIDs(t, "a", "poison", "2")
			f.crash(t, "?batch=1", "poison")
			f.pushIDs(t, "b", "3")
			disk.full = !blocked
			proposed := f.proposed
			f.expectAs(t, adminPrincipal(blocked), 204, "GET pop/queue/q/partition/a", "", "")
			f.expectAs(t, adminPrincipal(blocked), 200, "GET pop/queue/q?autoAck=true", "", `"transactionId":"3"`)
			f.expectAs(t, adminPrincipal(blocked), 204, "GET pop/queue/q", "", "")
			if f.proposed != proposed+2 {
				t.Errorf("%d commands, want one for each partition", f.proposed-proposed)
			}
			f.contains(t, 200, "GET dlq?queue=q", "", `"messages":[]`)

			disk.full = false
			f.popAfter(t, 4, "", "2")
			f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`, "delivered 1 time(s)")
		})
	}
}

func TestEachDeadLetterOfAPopMustFitTheQuota(t *testing.T) {
	f := newRetryFixture(t, `"deliveryLimit":1`, func(o *options) {
		o.Quotas = quota.NewLimiter(o.Broker.State(), o.Now)
	})
	for _, partition := range []string{"a", "b"} {
		f.pushIDs(t, partition, partition)
		f.pop(t, "", partition)
	}
	f.run(t, 5, command.KindTick, nil)
	stored, err := f.st.Storage(t.Context(), record.DefaultTenant, 0)
	if err != nil {
		t.Fatal(err)
	}
	tenant := adminPrincipal(false)
	tenant.Quotas.StoredBytes = stored.Total() + 10 // the first dead letter uses this up
	f.expectAs(t, tenant, 204, "GET pop/queue/q", "", "")
	f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`)
}

// switchableBroker is a fullDiskBroker while full is set.
type switchableBroker struct {
	Broker
	full bool
}

func (b *switchableBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	if b.full {
		return fullDiskBroker{Broker: b.Broker}.Propose(ctx, kind, body)
	}
	return b.Broker.Propose(ctx, kind, body)
}
