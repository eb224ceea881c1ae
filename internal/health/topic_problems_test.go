package health

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/kafka/schemaregistry"
)

func TestLatestUndecodedTopicsAreDescribed(t *testing.T) {
	failed := func(topic string, second int64, reason string) schemaregistry.Undecoded {
		return schemaregistry.Undecoded{Topic: topic, Values: 1, Reason: reason, At: time.Unix(second, 0)}
	}
	reports := make([]nodeReport, 2)
	reports[0].Node.ID = 1
	reports[0].Undecoded = []schemaregistry.Undecoded{failed("a", 1, "503"), failed("d", 4, "503")}
	reports[1].Node.ID = 2
	reports[1].Undecoded = []schemaregistry.Undecoded{
		failed("b", 2, "401"), failed("c", 3, "404"), failed("d", 5, "no."),
	}

	var s Snapshot
	s.addProblems(undecodedProblems(reports))
	const want = `Node 2 could not decode 1 of the values of "d". The last reason: no. ` +
		`Node 2 could not decode 1 of the values of "c". The last reason: 404. ` +
		`Node 2 could not decode 1 of the values of "b". The last reason: 401.`
	if len(s.Problems) != 1 {
		t.Fatalf("the problems are %+v", s.Problems)
	}

	p := s.Problems[0]
	queues := []string{"d", "c", "b", "a"}
	if p.Detail != want || !slices.Equal(p.Queues, queues) || !slices.Equal(p.Nodes, []int{1, 2}) {
		t.Errorf("the problem is %+v", p)
	}
}

func TestHiddenPartitionsAreAProblemUntilProducersOrConsumersStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		push := func() { n.do("POST", "/api/v1/push", `{"items":[{"queue":"q","partition":"01","payload":1}]}`) }
		fetch := func(wait time.Duration, want string) {
			t.Helper()
			n.monitor.NotePartialFetch(1)
			n.expectProblems(wait, want)
		}
		const warning = "hidden_partitions[q]"
		n.push("q", 2)
		push()
		n.expectProblems(2*time.Hour, "")
		fetch(40*time.Minute, warning)

		var sent nodeReport
		body, err := n.monitor.handleQuery([]byte("{}"))
		n.must(err)
		n.must(json.Unmarshal(body, &sent))
		if got := hiddenProblems([]nodeReport{{}, sent, sent}); len(got) != 1 {
			t.Errorf("another node finds %+v", got)
		}

		n.push("q", 2) // the remedy
		fetch(40*time.Minute, "")
		push()
		fetch(40*time.Minute, warning)
		push()
		n.expectProblems(40*time.Minute, "")

		n.do("POST", "/api/v1/configure", `{"queue":"q","options":{"maxWaitTimeSeconds":1}}`)
		time.Sleep(6 * time.Second) // retention empties the partitions
		fetch(10*time.Second, "")
	})
}

func TestRefusedKafkaConsumerIsAProblemUntilTheQueueHasANumberedPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.do("POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1}]}`)
		for range 3 {
			n.monitor.NotePartialFetch(1)
			n.expectProblems(40*time.Minute, "hidden_partitions[q]", "get no records", "--partition 0")
		}

		n.do("POST", "/api/v1/push", `{"items":[{"queue":"q","partition":"0","payload":1}]}`)
		n.monitor.NotePartialFetch(1)
		n.expectProblems(time.Minute, "")
	})
}

func TestRefusedFetchIsAProblemUntilAMinuteAfterTheLastOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.push("q", 1)
		for range 3 {
			n.monitor.NoteRefusedFetch(1, "set the key")
			n.expectProblems(30*time.Second, "kafka_fetch_refused[q]", `consumers of queue "q": set the key.`)
		}

		var sent nodeReport
		body, err := n.monitor.handleQuery([]byte("{}"))
		n.must(err)
		n.must(json.Unmarshal(body, &sent))
		if got := refusalProblems([]nodeReport{{}, sent, sent}); len(got) != 1 {
			t.Errorf("another node finds %+v", got)
		}
		n.expectProblems(40*time.Second, "")
	})
}
