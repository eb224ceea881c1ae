package health

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const pauseOption = `"sinkEnabled":false`

// pause pauses a queue whose only record is in the lake.
func (n *testNode) pause(queue string) {
	n.t.Helper()
	n.push(queue, 1)
	n.mirrorAll(queue)
	n.do("POST", "/api/v1/configure", fmt.Sprintf(`{"queue":%q,%s}`, queue, pauseOption))
}

// stopForGood runs the command of some advice that excludes a queue, with the request that `queen` would send.
func (n *testNode) stopForGood(advice string) {
	n.t.Helper()
	match := regexp.MustCompile("`queen sink unregister (\\S+) --queue (\\S+) --abandon`").FindStringSubmatch(advice)
	if match == nil {
		n.t.Fatalf("no command in\n%s", advice)
	}
	n.do("POST", protocol.ExcludePath, fmt.Sprintf(`{"sink":%q,"queue":%q,"abandon":true}`, match[1], match[2]))
}

func TestPausedQueueIsAProblemWhileRecordsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.do("POST", "/api/v1/configure", `{"queue":"excluded",`+pauseOption+`}`)
		n.push("excluded", 1)
		n.pause("a")
		n.pause("b")
		n.expectProblems(6*time.Second, "")

		n.push("b", 58)
		n.pass(time.Minute)
		n.push("a", 1)
		n.expectProblems(6*time.Second, "queue_paused[b a]", `Queue "b"`, "58 records wait", "Retention keeps",
			"`queen queue configure b sinkEnabled=true`", "`queen sink list --all`")
		overview := n.overview(operatorRequest())
		if lag := *overview.Sinks[0].LagSeconds; lag < 66 {
			t.Errorf("the sink's lag is %v s", lag)
		}

		n.stopForGood(overview.Problems[0].Advice)
		n.expectProblems(6*time.Second, "queue_paused[a]", "1 record waits")
		n.follow(advisedCommands(n.overview(operatorRequest()).Problems[0].Advice)[0])
		n.expectProblems(6*time.Second, "")
	})
}

func TestWaitingRecordsOfALongPauseAreEstimated(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.pause("q")
		const partitions, records = 500, maxCountedAppends + 5000
		for range records / partitions {
			n.push("q", partitions)
		}

		n.expectProblems(6*time.Second, "queue_paused[q]", "and about 5")
		p := n.monitor.Pause(QueueKey{Tenant: record.DefaultTenant, Queue: "q"})
		if !p.Estimated || p.Records < records-500 || p.Records > records+500 {
			t.Errorf("%+v, want about %d records", p, records)
		}
	})
}

func TestLossOfAPausedQueueShowsWhenItHappens(t *testing.T) {
	for _, limit := range []string{
		`"maxWaitTimeSeconds":100`, oneSecondOfRetention + `,"retentionSinkHoldMaxSeconds":100`,
	} {
		synctest.Test(t, func(t *testing.T) {
			n := startNode(t)
			n.register(testRegistration())
			n.pause("q")
			n.do("POST", "/api/v1/configure", `{"queue":"q",`+limit+`}`)
			n.push("q", 58)
			n.expectProblems(time.Minute, "queue_paused[q]")

			time.Sleep(3 * time.Minute)
			n.push("q", 2)
			n.expectProblems(6*time.Second, "records_lost[q] queue_paused[q]", `sink "s": 58,`, "2 records wait")
			n.acknowledge(n.overview(operatorRequest()).Problems[0].Through)
			n.expectProblems(6*time.Second, "queue_paused[q]", "2 records wait")
		})
	}
}

func TestAdviceForAPauseDoesNotGiveUpAnEmptiedLake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.pause("q")
		span := sinkstate.Span{From: 1, To: n.broker.State().Now()}
		entry, err := json.Marshal(sinkstate.Emptied{Sink: "s", Queue: "q", K: 1, Span: span, Windows: 1})
		n.putSinkEntry(sinkstate.EmptiedKey("s", "q"), entry, err)
		n.push("q", 1)

		n.expectProblems(6*time.Second, "lake_emptied[q] queue_paused[q]", "end the error lake_emptied")
		problems := n.overview(operatorRequest()).Problems
		if strings.Contains(problems[1].Advice, "--abandon") {
			t.Error(problems[1].Advice)
		}
		n.do("POST", protocol.AcknowledgePath,
			fmt.Sprintf(`{"sink":"s","problem":"lake_emptied","through":%q}`, problems[0].Through))
		n.expectProblems(6*time.Second, "queue_paused[q]", "--abandon")
	})
}

func TestAdviceForATenantsPausedQueueNeedsTheTenantsKey(t *testing.T) {
	for tenant, want := range map[record.TenantID]bool{record.DefaultTenant: false, otherTenant: true} {
		q := pausedQueue{sink: sinkKey{tenant: tenant, name: "s"}, backlog: &state.Backlog{Queue: "$(q)"}}
		q.backlog.Emptied = retention.Forever
		advice := q.advice()
		if strings.Contains(advice, "API key of the tenant") != want || strings.Contains(advice, "$(q)") {
			t.Errorf("tenant %s: %s", tenant, advice)
		}
	}
}

func TestAdviceForADiskThatAPausedQueueHasFilled(t *testing.T) {
	for _, remedy := range []string{"resume", "stop for good"} {
		t.Run(remedy, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.startSink()
				m.configure(oneSecondOfRetention)
				m.pushWindows(1)
				m.awaitLake()
				m.configure(pauseOption)
				m.fill(time.Second)
				time.Sleep(outlastWait)

				advice := m.fullDiskProblem().Advice
				m.expectTexts(advice, `queue "q"`, "wait because it is paused")
				if remedy == "stop for good" {
					m.stopForGood(advice)
					m.awaitSpace(3 * time.Minute)
					return
				}

				m.follow(advisedCommands(advice)[0])
				m.awaitSpace(3 * time.Minute)
				if lost := m.awaitLake(); lost > 0 {
					m.t.Errorf("%d records are lost", lost)
				}
			})
		})
	}
}
