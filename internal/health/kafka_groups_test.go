package health

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// commit stores what the Kafka listener stores when a group commits an offset in the first partitions
// of a queue. internal/node tests the listener.
func (n *testNode) commit(queue, group string, partitions int, offset int64) {
	n.t.Helper()
	client := service.Client{Operator: true}
	client.Tenant = record.DefaultTenant
	call, err := n.service.Begin(n.t.Context(), client, service.Request{})
	n.must(err)
	defer call.End()

	var config *state.QueueConfig
	st := n.broker.State()
	n.must(st.Read(func(rd *state.Reader) error {
		config, _ = rd.Queue(call.Tenant(), queue)
		return nil
	}))

	var ops []kv.Op
	for p := range int32(partitions) {
		at := kafkastore.Subscription{Queue: config.ID, Group: group}.At(p)
		value, _, err := call.Offsets().Encode(at, kafkastore.Commit{Offset: offset}, st.Now())
		n.must(err)
		ops = append(ops, kv.Op{Kind: kv.Put, Key: at.Key(), Value: value, Forever: true})
	}

	for batch := range slices.Chunk(ops, kv.MaxOps) {
		_, err := call.ChangeEntries(batch...)
		n.must(err)
	}
}

func TestStalledKafkaGroupIsListedAndIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		for _, queue := range []string{"idle", "orders", "slow"} {
			n.push(queue, 2)
		}
		n.push("slow", 1)
		n.commit("idle", "billing", 2, 1)
		n.commit("orders", "billing", 2, 0)
		n.commit("slow", "billing", 2, 0)
		n.expectProblems(StuckAfter-10*time.Second, "")

		n.commit("orders", "billing", 2, 0) // a client repeats its offsets even if it makes no progress
		n.commit("slow", "billing", 1, 1)   // progress in one partition is enough
		n.expectProblems(20*time.Second, "stuck_group[orders]")

		n.commit("slow", "billing", 2, 2)
		n.pass(10 * time.Minute)
		n.commit("orders", "billing", 2, 0)
		n.push("idle", 1) // the wait begins now, however old the offsets are
		n.expectProblems(10*time.Second, "stuck_group[orders]",
			`Kafka group "billing" of queue "orders" has had messages waiting for 15m`, "lag is 2.",
			"`queen group describe billing --protocol kafka`", "--group billing --topic orders --delete-offsets`")

		n.expectTexts(n.do("GET", "/api/v1/consumer-groups", ""),
			`{"name":"billing","protocol":"kafka","topics":["orders"]`, `"totalLag":2,`, `"state":"Lagging"`)
		n.expectTexts(n.do("GET", "/metrics/prometheus", ""),
			`queen_consumer_stalled_seconds{group="billing",protocol="kafka",queue="orders"} 9`)

		view, err := n.console.Queues(t.Context(), operatorRequest())
		n.must(err)
		orders := decode[queuePage](n, view).Queues[0]
		if len(orders.Problems) != 1 || !orders.Problems[0].Kafka || !orders.Slowest.Stuck {
			t.Errorf("%+v", orders)
		}
		others := n.overview(ConsoleRequest{Tenant: record.TenantID{1}}).Problems
		if len(others) != 0 {
			t.Errorf("another tenant sees %+v", others)
		}

		n.commit("orders", "billing", 1, 1)
		n.expectProblems(10*time.Second, "")
	})
}

func TestKafkaGroupThatMissedRecordsIsAProblemUntilAnHourAfterItMovedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.do("POST", "/api/v1/configure", `{"queue":"q","options":{"maxWaitTimeSeconds":1}}`)
		n.commit("q", "billing", 7, 0)
		n.commit("q", "done", 7, 1)
		n.commit("q", "unset", 7, -1)
		n.push("q", 7)
		time.Sleep(6 * time.Second) // retention runs every 5 s
		const detail = `Kafka group "billing" had committed them: 7 in all. Start or add consumers`
		n.expectProblems(6*time.Second, "missed_messages[q]", detail, "--group billing --topic q --delete-offsets`")
		n.expectProblems(2*time.Hour, "missed_messages[q]", detail)

		n.commit("q", "billing", 7, 1) // auto.offset.reset
		n.commit("q", "billing", 7, 1)
		n.expectProblems(50*time.Minute, "missed_messages[q]", detail)
		n.expectProblems(11*time.Minute, "")
		n.expectTexts(n.do("GET", "/api/v1/consumer-groups/billing", ""), `"missedMessages":7`)
	})
}

func TestCheckReadsALimitedNumberOfOffsetsAndStillFindsTheStuckKafkaGroup(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		const partitions = 1024
		n := startNode(t)
		n.push("q", 1)
		for i := range kafkaVisitsPerCheck/partitions + 4 {
			n.commit("q", fmt.Sprint("done", i), partitions, 1)
		}
		n.commit("q", "stuck", 1, 0)
		n.pass(StuckAfter + time.Minute)

		checker := consumerChecker{state: n.broker.State()}
		expect := func(problems ...int) {
			t.Helper()
			for i, want := range problems {
				visited := checker.check(n.now())
				if visited > kafkaVisitsPerCheck+partitions+searchVisits || len(checker.problems()) != want {
					t.Fatalf("check %d has made %d visits, and found %+v", i, visited, checker.problems())
				}
			}
		}
		expect(0, 1, 1, 1) // a round takes two checks, and the problem stays during the next round
		n.commit("q", "stuck", 1, 1)
		expect(1, 0)
	})
}

func TestConsumeRateCountsKafkaCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		for offset := range int64(20) {
			n.push("q", 2)
			n.commit("q", "billing", 2, offset)
			if offset > 12 {
				n.commit("q", "starts at the end", 2, 13)
			}
			time.Sleep(time.Second)
		}
		_, consumed := n.monitor.Rates(QueueKey{Tenant: operatorRequest().Tenant, Queue: "q"})
		if consumed < 1.7 || consumed > 2.3 {
			t.Errorf("%v records per second are consumed, want 2", consumed)
		}
	})
}

func TestPartitionWithoutACommitDoesNotMakeAKafkaGroupStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.push("q", 2)
		n.commit("q", "first-only", 1, 1)
		n.commit("q", "no-position", 2, -1)
		n.expectProblems(2*StuckAfter, "")
	})
}
