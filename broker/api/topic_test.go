package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

// setTopic makes the queue q a topic with a number of partitions, as the Kafka listener does.
func (f *fixture) setTopic(t *testing.T, partitions int32) {
	t.Helper()
	change := &command.TopicChange{Topic: command.Topic{Partitions: partitions}}
	if err := f.st.Read(func(rd *state.Reader) error {
		if q, ok := rd.Queue(record.DefaultTenant, "q"); ok {
			change.IfVersion = q.Version
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	cmd := command.Configure{Tenant: record.DefaultTenant, Queue: "q", Topic: change}
	if _, err := f.apply(command.KindConfigure, cmd.Append(nil)); err != nil {
		t.Fatal(err)
	}
}

// expectPartitions checks the partitions of a queue and their next offsets, as in "0:2 ada:1".
func (f *fixture) expectPartitions(t *testing.T, queue, want string) {
	t.Helper()
	id := f.queueMeta(t, queue).ID
	var list []string
	err := f.st.Read(func(rd *state.Reader) error {
		for i := range rd.PartitionCount(id) {
			p := rd.PartitionAt(id, i)
			list = append(list, fmt.Sprint(p.Name, ":", p.Next))
		}
		return nil
	})
	if got := strings.Join(list, " "); got != want || err != nil {
		t.Errorf("partitions of %s: got %q, want %q: %v", queue, got, want, err)
	}
}

// inPartition adds a partition to the JSON object of an item or a timer.
func inPartition(object, partition string) string {
	return strings.Replace(object, `"queue":"q"`, `"queue":"q","partition":"`+partition+`"`, 1)
}

func TestMissingPartitionOfATopicIsZero(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.setTopic(t, 3)
			f.storeSecret(t, r.path, r.body)
			f.expectPartitions(t, "q", "0:1")

			// A queue that had records before it became a topic keeps their order.
			f = newFixture(t, nil)
			f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1"))))
			f.setTopic(t, 1)
			f.storeSecret(t, r.path, r.body)
			f.expectPartitions(t, "q", "Default:2")
		})
	}
}

func TestPushToATopicKeepsTheOrderOfItsItems(t *testing.T) {
	f := newFixture(t, nil)
	f.setTopic(t, 3)
	got := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", `{"items":[
		{"queue":"q","payload":0,"transactionId":"a"},
		{"queue":"other","payload":"x"},
		{"queue":"q","partition":"0","payload":1},
		{"queue":"q","partition":"2","payload":"y"},
		{"queue":"q","partition":"Default","payload":2},
		{"queue":"q","partition":"0","payload":"again","transactionId":"a"},
		{"queue":"q","payload":3}]}`)
	if strings.Count(got, `"status":"duplicate","offset":0}`) != 1 || !strings.HasSuffix(got, `"offset":3}]`) {
		t.Errorf("got %s", got)
	}
	f.expectPartitions(t, "q", "0:4 2:1")
	f.expectPartitions(t, "other", "Default:1")
	for offset := range int64(4) {
		if got := fetchOne(t, f, "q", "0", offset); string(got) != fmt.Sprint(offset) {
			t.Errorf("offset %d has %s", offset, got)
		}
	}
}

func TestTimersOfATopicFireInTheOrderOfTheCall(t *testing.T) {
	f := newFixture(t, nil)
	f.setTopic(t, 3)
	f.expect(t, http.StatusOK, "POST", "/api/v1/timers", operations(
		scheduleOp("d", 0, "0"), `{"op":"cancel","queue":"q","timerKey":"none"}`,
		inPartition(scheduleOp("c", 0, "1"), "0"), inPartition(scheduleOp("b", 0, `"x"`), "1"),
		scheduleOp("a", 0, "2")))
	f.run(t, 1, command.KindTick, nil)
	f.fireTimers(t)
	f.expectPartitions(t, "q", "0:3 1:1")
	for offset := range int64(3) {
		if got := fetchOne(t, f, "q", "0", offset); string(got) != fmt.Sprint(offset) {
			t.Errorf("offset %d has %s", offset, got)
		}
	}
}

func TestDefaultOfATopicIsZeroOnEveryRoute(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.setTopic(t, 3)
			f.storeSecret(t, r.path, inPartition(r.body, "Default"))
			f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1"))))
			f.expectPartitions(t, "q", "0:2")
		})
	}
}

func TestTimerFromBeforeTheTopicFiresIntoPartitionZero(t *testing.T) {
	for version, want := range map[int]string{command.Version9: "Default:3", command.Version10: "Default:0 0:3"} {
		f, _ := newManualFixture(t, version)
		f.expect(t, http.StatusOK, "POST", "/api/v1/configure", `{"queue":"q","options":{}}`)
		push := func() { f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1")))) }
		f.expect(t, http.StatusOK, "POST", "/api/v1/timers", operations(scheduleOp("a", 0, "0")))
		f.setTopic(t, 3)
		push()
		f.fireTimers(t)
		push()
		f.expectPartitions(t, "q", want)
	}
}

func TestDeadLetterOfTheDefaultPartitionIsReplayedIntoPartitionZero(t *testing.T) {
	for _, body := range []string{`{"queue":"q"}`, `{"queue":"q","partition":"Default"}`} {
		replayIntoTopic(t, body)
	}
}

func replayIntoTopic(t *testing.T, body string) {
	f := newFixture(t, nil)
	f.setTopic(t, 3)
	f.contains(t, http.StatusCreated, "POST push", `{"items":[{"queue":"jobs","transactionId":"a","payload":1}]}`)
	pop := f.expect(t, http.StatusOK, "GET", "/api/v1/pop/queue/jobs"+popBilling, "")
	lease := decodeAs[struct{ PartitionID, LeaseID string }](t, pop)
	f.expect(t, http.StatusOK, "POST", "/api/v1/ack", fmt.Sprintf(
		`{"transactionId":"a","partitionId":%q,"leaseId":%q,"consumerGroup":"billing","status":"dlq"}`,
		lease.PartitionID, lease.LeaseID))

	f.contains(t, http.StatusOK, "POST dlq/"+f.billingLetter(t)+"/replay", body, `"partition":"0"`)
	f.expectPartitions(t, "q", "0:1")
}

func TestReadWithoutAPartitionFindsWhatWasPushedWithout(t *testing.T) {
	for _, want := range []string{"0", "Default"} {
		f := newFixture(t, nil)
		if want == "0" {
			f.setTopic(t, 1)
		}
		f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("42"))))
		f.setTopic(t, 1)

		for _, c := range []struct{ path, entry, result string }{
			{path: "/api/v1/fetch", entry: `{"queue":"q"}`, result: `"records":[{"offset":0,`},
			{path: "/api/v1/fetch/offsets", entry: `{"queue":"q","timestamp":0}`, result: `"offset":0,`},
		} {
			got := f.expect(t, http.StatusOK, "POST", c.path, `{"entries":[`+c.entry+`]}`)
			if !strings.Contains(got, `"partition":"`+want+`",`+c.result) {
				t.Errorf("%s: want a record of partition %s, got %s", c.path, want, got)
			}
		}
	}
}

func TestRequestCannotRaiseThePartitionCountOfATopic(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.setTopic(t, 3)
			for _, partition := range []string{"3", "742"} {
				got := f.expect(t, http.StatusBadRequest, "POST", r.path, inPartition(r.body, partition))
				if !strings.Contains(got, "from 0 to 2") || !strings.Contains(got, "kafka-topics.sh --alter") {
					t.Errorf("got %s", got)
				}
			}
			f.checkNoProposals(t, "a refused request")
		})
	}
}

func TestRequestCannotGiveATopicItsFirstHiddenPartition(t *testing.T) {
	for name, r := range payloadRequests() {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.setTopic(t, 3)
			for _, partition := range []string{"1042", "cust-1", "02"} {
				got := f.expect(t, http.StatusBadRequest, "POST", r.path, inPartition(r.body, partition))
				if !strings.Contains(got, "use a partition from 0 to 2") {
					t.Errorf("got %s", got)
				}
			}
			f.checkNoProposals(t, "a refused request")
			f.storeSecret(t, r.path, inPartition(r.body, "2"))
			f.expectPartitions(t, "q", "2:1")

			// A topic that already has a hidden partition may get more.
			f = newFixture(t, nil)
			f.setTopic(t, 1)
			f.storeSecret(t, r.path, inPartition(r.body, "cust-1"))
			f.setTopic(t, 3)
			f.storeSecret(t, r.path, inPartition(r.body, "1042"))
			f.expectPartitions(t, "q", "cust-1:1 1042:1")
		})
	}
}

// An earlier build has let pushes raise the count beyond the stored one.
func TestPushMayUseEveryPartitionThatKafkaClientsSee(t *testing.T) {
	f := newFixture(t, nil)
	push := string(pushBody([]byte("1")))
	f.setTopic(t, 1)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", inPartition(push, "9"))
	f.setTopic(t, 3)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", inPartition(push, "7"))
	f.expect(t, http.StatusBadRequest, "POST", "/api/v1/push", inPartition(push, "10"))
	f.expectPartitions(t, "q", "9:1 7:1")
}

// lateFollower is a follower that applies an acknowledged change only once it has to.
type lateFollower struct {
	*fakeBroker
	pending  func()
	catchUps int
}

func (b *lateFollower) applyPending() {
	if b.pending != nil {
		b.pending()
		b.pending = nil
	}
}

func (b *lateFollower) CatchUp(context.Context) error {
	b.catchUps++
	b.applyPending()
	return nil
}

func (b *lateFollower) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	b.applyPending()
	return b.fakeBroker.Propose(ctx, kind, body)
}

func TestFollowerKnowsATopicThatWasJustCreatedOrChanged(t *testing.T) {
	push := string(pushBody([]byte("1")))
	for name, c := range map[string]struct {
		before, after int32 // the stored count; 0 means no queue
		body          string
		status        int
		partitions    string
	}{
		"no partition":    {after: 3, body: push, status: http.StatusCreated, partitions: "0:2"},
		"too high":        {after: 3, body: inPartition(push, "5"), status: http.StatusBadRequest},
		"hidden":          {before: 1, after: 3, body: inPartition(push, "ada"), status: http.StatusBadRequest},
		"fixed meanwhile": {before: 1, after: 3, body: inPartition(push, "5"), status: http.StatusBadRequest},
		"raised": {
			before: 3, after: 6, body: inPartition(push, "5"), status: http.StatusCreated, partitions: "5:2",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)
			if c.before > 0 {
				f.setTopic(t, c.before)
			}
			follower := &lateFollower{fakeBroker: f.fakeBroker, pending: func() { f.setTopic(t, c.after) }}
			g := f.through(t, follower)
			g.expect(t, c.status, "POST", "/api/v1/push", c.body)
			g.expect(t, c.status, "POST", "/api/v1/push", c.body)
			f.expectPartitions(t, "q", c.partitions)
			if c.status == http.StatusCreated && follower.catchUps != 1 {
				t.Errorf("%d catch-ups, but only the first push creates a partition", follower.catchUps)
			}
		})
	}
}
