package node

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/testutil/rounds"
)

const groupDenied = "GROUP_AUTHORIZATION_FAILED"

// commitRequest commits an offset in partition 0, for a client that is not a member.
func commitRequest(group, topic string, offset int64) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{Version: 8, Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}},
	}}
}

func (c *rawClient) sendCommit(request *kmsg.OffsetCommitRequest) string {
	c.t.Helper()
	return outcome(c.roundTrip(request).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode, "ok")
}

func (c *rawClient) commit(group, topic string, offset int64) string {
	c.t.Helper()
	return c.sendCommit(commitRequest(group, topic, offset))
}

// committed lists the offsets of a group in some topics or in all, as in "orders/0:5 orders/1:7".
func (c *rawClient) committed(group string, topics ...kmsg.OffsetFetchRequestTopic) string {
	c.t.Helper()
	request := &kmsg.OffsetFetchRequest{Version: 7, Group: group, Topics: topics}
	response := c.roundTrip(request).(*kmsg.OffsetFetchResponse)
	var list []string
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			list = append(list, fmt.Sprintf("%s/%d:%d", topic.Topic, p.Partition, p.Offset))
		}
	}
	return outcome(response.ErrorCode, strings.Join(list, " "))
}

// groups lists all groups, as in "audit:Empty billing:Stable".
func (c *rawClient) groups() string {
	c.t.Helper()
	response := c.roundTrip(&kmsg.ListGroupsRequest{Version: 5}).(*kmsg.ListGroupsResponse)
	var list []string
	for _, g := range response.Groups {
		list = append(list, g.Group+":"+g.GroupState)
	}
	return outcome(response.ErrorCode, strings.Join(list, " "))
}

// describeGroup returns the state of a group and the number of its members.
func (c *rawClient) describeGroup(name string) string {
	c.t.Helper()
	response := c.roundTrip(&kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{name}})
	g := response.(*kmsg.DescribeGroupsResponse).Groups[0]
	return outcome(g.ErrorCode, fmt.Sprint(g.State, " ", len(g.Members)))
}

func (c *rawClient) deleteGroup(name string) string {
	c.t.Helper()
	response := c.roundTrip(&kmsg.DeleteGroupsRequest{Groups: []string{name}})
	return outcome(response.(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode, "ok")
}

// deleteOffset deletes a group's offset in partition 0.
func (c *rawClient) deleteOffset(group, topic string) string {
	c.t.Helper()
	response := c.roundTrip(&kmsg.OffsetDeleteRequest{Group: group, Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: topic, Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1)},
	}})
	return outcome(response.(*kmsg.OffsetDeleteResponse).ErrorCode, "ok")
}

func joinRequest(group, member string) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{
		Version:                7,
		Group:                  group,
		MemberID:               member,
		SessionTimeoutMillis:   60_000,
		RebalanceTimeoutMillis: 60_000,
		ProtocolType:           "consumer",
		Protocols:              []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
	}
}

// join returns the id of the member.
func (c *rawClient) join(request *kmsg.JoinGroupRequest) string {
	c.t.Helper()
	response := c.roundTrip(request).(*kmsg.JoinGroupResponse)
	return outcome(response.ErrorCode, response.MemberID)
}

// sync sends the SyncGroup of a group's only member. Its result is the assignment.
func (c *rawClient) sync(group, member string, generation int32, assignment string) string {
	c.t.Helper()
	own := kmsg.SyncGroupRequestGroupAssignment{MemberID: member, MemberAssignment: []byte(assignment)}
	response := c.roundTrip(&kmsg.SyncGroupRequest{
		Group:           group,
		MemberID:        member,
		Generation:      generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{own},
	}).(*kmsg.SyncGroupResponse)
	return outcome(response.ErrorCode, string(response.MemberAssignment))
}

func TestKafkaMemberSurvivesRestarts(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const unknown = "UNKNOWN_MEMBER_ID"
	dir := t.TempDir()
	n, _ := openNode(t, dir, kafkaOn)
	c := dialKafka(t, n)
	c.mustCreate("events", 1)
	members := map[string]string{}
	for group, assignment := range map[string]string{"kept": "p", "left": "p", "large": strings.Repeat("p", 50_000)} {
		members[group] = c.join(joinRequest(group, ""))
		c.expect("sync", c.sync(group, members[group], 1, assignment), assignment)
	}
	c.roundTrip(&kmsg.LeaveGroupRequest{Group: "left", MemberID: members["left"]})
	c.expect("a member that has left", c.sync("left", members["left"], 1, ""), unknown)

	for restart := range 2 {
		closeNode(t, n)
		n, _ = openNode(t, dir, kafkaOn)
		c = dialKafka(t, n)
		if restart == 0 {
			c.expect("a reset before the member is back", c.commit("kept", "events", 0), unknown)
		} else {
			c.expect("a delete before the member is back", c.deleteGroup("kept"), "NON_EMPTY_GROUP")
		}
		for group, want := range map[string]string{"kept": "p", "left": unknown, "large": unknown} {
			c.expect("the assignment of "+group, c.sync(group, members[group], 1, ""), want)
		}
		request := commitRequest("kept", "events", 1)
		request.MemberID = members["kept"]
		request.Generation = 1
		c.expect("commit", c.sendCommit(request), "ok")
	}
}

func TestKafkaGroupContinuesAfterARestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, value := range []string{"a", "b"} {
		n, _ := openNode(t, dir, kafkaOn)
		produceRecords(t, newKafkaClient(t, n), "orders", kgo.StringRecord(value))

		member := newKafkaClient(t, n, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"))
		fetches := member.PollFetches(kafkaContext(t))
		records := fetches.Records()
		if len(records) != 1 || string(records[0].Value) != value {
			t.Fatalf("got %d records and %v, want only %q", len(records), fetches.Err(), value)
		}
		if err := member.CommitRecords(kafkaContext(t), records...); err != nil {
			t.Fatal(err)
		}

		c := dialKafka(t, n)
		c.expect("with a member", c.describeGroup("billing"), "Stable 1")
		member.Close()
		c.expect("after it has left", c.describeGroup("billing"), "Empty 0")
		closeNode(t, n)
	}
}

func TestKafkaCommitNeedsTheCurrentGeneration(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	c.mustCreate("events", 1)
	member := c.join(joinRequest("g", ""))

	commit := func(generation int32, offset int64) string {
		request := commitRequest("g", "events", offset)
		request.MemberID = member
		request.Generation = generation
		return c.sendCommit(request)
	}

	// assignAndCommit returns the version of the group's fence.
	assignAndCommit := func(generation int32) uint64 {
		c.expect("before the assignment", commit(generation, 0), "REBALANCE_IN_PROGRESS")
		c.sync("g", member, generation, "p")
		c.expect("after the assignment", commit(generation, 5), "ok")
		return getJSON[struct{ Version uint64 }](t, n, "/api/v1/kv/queen-kafka/fence/g").Version
	}

	fence := assignAndCommit(1)
	c.join(joinRequest("g", member))
	if assignAndCommit(2) == fence {
		t.Error("the fence has kept its version through a rebalance")
	}

	c.expect("an old generation", commit(1, 0), "ILLEGAL_GENERATION")
	c.expect("not a member", c.commit("g", "events", 0), "UNKNOWN_MEMBER_ID")
	c.expect("delete the group", c.deleteGroup("g"), "NON_EMPTY_GROUP")
	c.expect("delete an offset", c.deleteOffset("g", "events"), "NON_EMPTY_GROUP")
	c.expect("offsets", c.committed("g"), "events/0:5")

	other := joinRequest("g", "")
	other.Protocols[0].Name = "sticky"
	c.expect("another assignor", c.join(other), "INCONSISTENT_GROUP_PROTOCOL")
	other.SessionTimeoutMillis = 1
	c.expect("a short session", c.join(other), "INVALID_SESSION_TIMEOUT")
}

func getJSON[T any](t *testing.T, n *Node, path string) (body T) {
	t.Helper()
	if err := json.Unmarshal([]byte(identity{url: n.URL()}.expect(t, 200, "GET", path, "")), &body); err != nil {
		t.Fatal(err)
	}
	return body
}

func TestKafkaOffsetsLastUntilTheirGroupOrTopicIsDeleted(t *testing.T) {
	t.Parallel()
	const partitions = 600 // more than one KV batch holds
	n, c := openKafka(t)
	c.mustCreate("events", partitions)

	for _, group := range []string{"g", "g/0", "h"} {
		request := commitRequest(group, "events", 1)
		for p := range int32(partitions) {
			request.Topics[0].Partitions = append(request.Topics[0].Partitions,
				kmsg.OffsetCommitRequestTopicPartition{Partition: p, Offset: 7})
		}
		c.expect("commit", c.sendCommit(request), "ok")
	}

	c.expect("an unknown topic", c.commit("g", "none", 1), "UNKNOWN_TOPIC_OR_PARTITION")
	c.expect("a control character", c.commit("g\t0", "events", 1), "INVALID_GROUP_ID")
	large := commitRequest("h", "events", 1)
	large.Topics[0].Partitions[0].Metadata = new(strings.Repeat("x", 4097))
	c.expect("large metadata", c.sendCommit(large), "OFFSET_METADATA_TOO_LARGE")
	configureQueue(t, n, 400, "events", `{"retentionEnabled":true,"completedRetentionSeconds":60}`)

	c.expect("delete a group", c.deleteGroup("g"), "ok")
	c.expect("delete its offset", c.deleteOffset("g", "events"), "GROUP_ID_NOT_FOUND")
	c.expect("delete it again", c.deleteGroup("g"), "GROUP_ID_NOT_FOUND")
	c.expect("delete an offset", c.deleteOffset("g/0", "events"), "ok")
	c.expect("groups", c.groups(), "g/0:Empty h:Empty")
	for group, want := range map[string]string{"g": "0", "g/0": "599", "h": "600"} {
		c.expect("the offsets of "+group, fmt.Sprint(strings.Count(c.committed(group), ":7")), want)
	}

	deleteQueue(t, n, "events")
	c.mustCreate("events", 1)
	c.expect("a new topic with the same name", c.groups()+c.committed("h"), "")
	left := identity{url: n.URL()}.expect(t, 200, "POST", "/api/v1/kv",
		`[{"op":"getPrefix","ns":"queen-kafka","prefix":"offset/"}]`)
	if strings.Contains(left, `"offset":`) {
		t.Errorf("offsets of the deleted topic are left: %.200s", left)
	}
}

func TestKafkaGroupLagShowsInTheConsoleAndTheMetrics(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	operator := identity{url: n.URL()}
	c.mustCreate("events", 1)
	c.produce("events", plainBatch("a", "b", "c"))
	c.commit("billing", "events", 1)
	c.commit("ahead", "events", 99)
	slowest := getJSON[console.QueueDetail](t, n, "/api/v1/console/queue?queue=events").Queue.Slowest
	c.expect("the slowest group", fmt.Sprintf("%s %v %d", slowest.Name, slowest.Kafka, slowest.Lag), "billing true 2")

	// A Queen group with the same name is another group.
	const page = "/api/v1/console/group?queue=events&group=billing"
	operator.expect(t, 404, "GET", page, "")
	operator.expect(t, 200, "GET", "/api/v1/pop/queue/events?consumerGroup=billing&subscriptionMode=all", "")
	p := getJSON[console.GroupDetail](t, n, page+"&kafka=true").Partitions[0]
	c.expect("next, end and lag", fmt.Sprint(p.Next, p.End, p.Lag), "1 3 2")
	operator.expect(t, 404, "GET", page+"2&kafka=true", "")

	metrics := operator.expect(t, 200, "GET", "/metrics/prometheus", "")
	for _, want := range []string{
		`queen_consumer_lag_messages{group="billing",queue="events"} 3`,
		`queen_consumer_lag_messages{group="billing",protocol="kafka",queue="events"} 2`,
		`queen_consumer_lag_messages{group="ahead",protocol="kafka",queue="events"} 0`,
		`queen_consumer_lag_seconds{group="billing",protocol="kafka",queue="events"} `,
		"queen_metrics_incomplete 0",
	} {
		if !strings.Contains(metrics, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}

func TestPartitionWithoutACommitIsListedWithUnknownLag(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	pushOverHTTP(t, n, "events", "hidden", "1")
	c.expect("grow", c.grow("events", 3), "ok") // partition 2 is never written
	c.produce("events", plainBatch("a"))
	c.roundTrip(produceRequest("events", 1, encodeBatch(plainBatch("a", "b", "c"))))
	operator := identity{url: n.URL()}
	c.commit("billing", "events", 1)

	expect := func(path string, texts ...string) {
		t.Helper()
		got := operator.expect(t, 200, "GET", path, "")
		for _, want := range texts {
			if !strings.Contains(got, want) {
				t.Errorf("%s: no %s in %.1000s", path, want, got)
			}
		}
	}
	commitInPartition1 := func(offset int64) {
		request := commitRequest("billing", "events", offset)
		request.Topics[0].Partitions[0].Partition = 1
		c.expect("the commit", c.sendCommit(request), "ok")
	}

	const labels = `{group="billing",protocol="kafka",queue="events"} `
	for range 2 {
		expect("/api/v1/consumer-groups", `"partitionsWithUnknownLag":1`, `"totalLag":0,`, `"Stable"`)
		expect("/api/v1/consumer-groups/billing", `{"partition":"1","workerId":null,"lastConsumedAt":null,`+
			`"totalConsumed":null,"offsetLag":null,"timeLagSeconds":null,"leaseActive":false}]`)
		expect("/api/v1/consumer-groups/lagging?minLagSeconds=0", "[]")
		expect("/api/v1/resources/queues/events/depth?group=billing",
			`{"partition":"1","pending":null,"processing":0,"ready":null}],"pending":0,`)
		expect("/api/v1/console/group?queue=events&group=billing&kafka=true",
			`"partitionsWithUnknownLag":1`, `"stalledSeconds":0,`, `"total":2`, `"end":3,"lagUnknown":true`)
		expect("/metrics/prometheus",
			"queen_consumer_unknown_lag_partitions"+labels+"1\n", "queen_consumer_stalled_seconds"+labels+"0\n")
		commitInPartition1(-1) // means "no offset"
	}

	commitInPartition1(1)
	expect("/api/v1/consumer-groups", `"partitionsWithLag":1,"totalLag":2,`)
	expect("/metrics/prometheus", "queen_consumer_unknown_lag_partitions"+labels+"0\n")
}

func TestGroupRoutesShowAKafkaGroupAndRefuseToChangeIt(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	c.mustCreate("events", 1)
	c.produce("events", plainBatch("a", "b", "c"))
	c.commit("billing", "events", 1)

	expect := func(status int, method, path, body, want string) {
		t.Helper()
		got := identity{url: n.URL()}.expect(t, status, method, "/api/v1/"+path, body)
		if !strings.Contains(got, want) {
			t.Errorf("%s %s: no %s in %s", method, path, want, got)
		}
	}

	const group, depth = "consumer-groups/billing", "resources/queues/events/depth?group=billing"
	const toEnd = `{"toEnd":true}`
	expect(200, "GET", group, "", `"totalConsumed":1,"offsetLag":2`)
	expect(404, "GET", group+"?protocol=queen", "", "has the protocol kafka")
	expect(400, "GET", group+"?protocol=amqp", "", "queen or kafka")
	expect(200, "GET", "consumer-groups/lagging?minLagSeconds=0", "", `"billing","protocol":"kafka"`)
	expect(200, "GET", depth, "", `"pending":2,"processing":0,"ready":2`)
	expect(404, "GET", depth+"2&protocol=kafka", "", "first committed offset")

	expect(400, "DELETE", group, "", "--group billing --delete")
	expect(400, "DELETE", group+"?deleteMetadata=false", "", "--all-topics --reset-offsets")
	expect(400, "DELETE", group+"/queues/events", "", "--topic events --delete-offsets")
	expect(400, "POST", group+"/subscription", toEnd, "--all-topics --reset-offsets")
	expect(400, "POST", group+"/queues/events/seek", toEnd, "--topic events --reset-offsets")
	expect(400, "POST", group+"/queues/events/partitions/0/seek", toEnd, "--topic events:0 --reset-offsets")

	// A Queen group with the same name is another group.
	expect(200, "GET", "pop/queue/events?consumerGroup=billing&subscriptionMode=all", "", "messages")
	var listed []string
	for _, g := range getJSON[[]protocol.GroupInfo](t, n, "/api/v1/consumer-groups") {
		listed = append(listed, fmt.Sprint(g.Protocol, " ", g.TotalLag))
	}
	c.expect("the list", strings.Join(listed, ", "), "queen 3, kafka 2")

	expect(200, "GET", group, "", `"protocol":"queen","alsoKafkaGroup":true`)
	expect(200, "GET", group+"?protocol=kafka", "", `"offsetLag":2`)
	expect(200, "GET", depth, "", `"pending":3`)
	expect(200, "GET", depth+"&protocol=kafka", "", `"pending":2`)
	expect(200, "POST", group+"/subscription", toEnd, `"alsoKafkaGroup":true`)
	expect(200, "DELETE", group, "", `"queues":["events"],"alsoKafkaGroup":true`)
	c.expect("the offsets", c.committed("billing"), "events/0:1")
}

func TestKafkaCommitIsProgressOnlyIfItMovesTheOffset(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	c.mustCreate("events", 1)
	for _, step := range []struct {
		offset   int64
		repeated bool
	}{{offset: 1}, {offset: 1, repeated: true}, {offset: 2}} {
		c.expect("commit", c.commit("billing", "events", step.offset), "ok")
		entry := identity{url: n.URL()}.expect(t, 200, "POST", "/api/v1/kv",
			`[{"op":"getPrefix","ns":"queen-kafka","prefix":"offset/"}]`)
		if strings.Contains(entry, `"since":`) != step.repeated {
			t.Errorf("%+v: %s", step, entry)
		}
	}
}

func TestKafkaGroupsKeepToAccessLevelsAndQuotas(t *testing.T) {
	t.Parallel()
	f := openProxy(t, t.TempDir(), kafkaOn)
	key, _ := f.Provision("acme")
	withScope := func(scope string) *rawClient { return loginKafka(t, f.node, f.createKey("acme", scope).APIKey) }
	loginKafka(t, f.node, key).mustCreate("orders", 2)

	c := withScope(`"consume"`)
	c.expect("a consumer commits", c.commit("g", "orders", 1), "ok")
	c.expect("a consumer deletes a group", c.deleteGroup("g"), groupDenied)
	c.expect("a consumer deletes an offset", c.deleteOffset("g", "orders"), groupDenied)
	c = withScope(`"read"`)
	c.expect("a reader commits", c.commit("g", "orders", 2), groupDenied)
	c.expect("a reader joins", c.join(joinRequest("g", "")), groupDenied)
	c.expect("a reader looks", c.groups()+" "+c.committed("g"), "g:Empty orders/0:1")
	c = withScope(`"produce"`)
	c.expect("a producer looks", c.groups()+c.committed("g")+c.describeGroup("g"), strings.Repeat(groupDenied, 3))

	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":1}`).Expect("200")
	c = loginKafka(t, f.node, key)
	mixed := commitRequest("g", "orders", 100)
	partitions := &mixed.Topics[0].Partitions
	*partitions = append(*partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: 1})
	c.expect("an old and a new partition over the quota", c.sendCommit(mixed)+" "+c.committed("g"), "ok orders/0:100")
	c.expect("a new group over the quota", c.commit("new", "orders", 1), "POLICY_VIOLATION")
}

func TestKafkaTenantsShareNeitherGroupsNorTheirMemory(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := openProxy(t, t.TempDir(), kafkaOn, "QUEEN_BODY_MEMORY_MB=1")
	acmeKey, _ := f.Provision("acme")
	globexKey, _ := f.Provision("globex")
	large := func(group string) *kmsg.JoinGroupRequest {
		request := joinRequest(group, "")
		request.Protocols[0].Metadata = make([]byte, 300<<10)
		return request
	}
	acme := loginKafka(t, f.node, acmeKey)
	acme.mustCreate("orders", 1)
	acme.commit("g", "orders", 5)
	acme.join(large("g"))
	acme.expect("more than half of the budget", acme.join(large("h")), "COORDINATOR_NOT_AVAILABLE")

	globex := loginKafka(t, f.node, globexKey)
	globex.mustCreate("orders", 1)
	globex.expect("what globex sees", globex.groups()+globex.committed("g")+globex.describeGroup("g"), "Dead 0")
	f.WithKey(acmeKey, "GET", "/api/v1/consumer-groups/g", "").Expect("200", `"protocol":"kafka"`)
	f.WithKey(globexKey, "GET", "/api/v1/consumer-groups/g", "").Expect("404 not_found")
	listed := f.WithKey(globexKey, "GET", "/api/v1/consumer-groups", "").Body
	globex.expect("its list over HTTP", strings.TrimSpace(listed), "[]")
	globex.expect("delete", globex.deleteGroup("g"), "GROUP_ID_NOT_FOUND")
	globex.expect("commit", globex.commit("g", "orders", 1), "ok")
	globex.join(large("g"))
	globex.expect("the group of globex", globex.describeGroup("g"), "CompletingRebalance 1")
	acme.expect("the group of acme", acme.describeGroup("g"), "CompletingRebalance 1")
	acme.expect("the offsets of acme", acme.committed("g"), "orders/0:5")
}

func TestKafkaLimitsThePairsOfAGroupAndATopic(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const topics, groups = 50, 200
	_, c := openKafka(t)
	request := &kmsg.OffsetCommitRequest{Version: 8, Generation: -1}
	for i := range topics {
		c.mustCreate(fmt.Sprint("t", i), 1)
		request.Topics = append(request.Topics, commitRequest("", fmt.Sprint("t", i), 1).Topics...)
	}
	for i := range groups {
		request.Group = fmt.Sprint("g", i)
		c.expect(request.Group, c.sendCommit(request), "ok")
	}
	c.expect("one pair more", c.commit("new", "t0", 1), "POLICY_VIOLATION")
	c.expect("an existing pair", c.commit("g0", "t0", 2), "ok")
	c.deleteGroup("g0")
	c.expect("after a delete", c.commit("new", "t0", 1), "ok")
}

func TestKafkaFetchWithoutAGroupWarnsOfHiddenPartitions(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	pushOverHTTP(t, n, "orders", "ada", "1")
	c.fetch("orders", 0)
	ctx := kafkaContext(t)
	for len(getJSON[console.QueueDetail](t, n, "/api/v1/console/queue?queue=orders").Queue.Problems) == 0 {
		if ctx.Err() != nil {
			t.Fatal("the queue has no warning")
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func TestMessageStatesFollowKafkaGroups(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	c.mustCreate("events", 1)
	c.produce("events", plainBatch("a", "b"))
	expect := func(want string) {
		t.Helper()
		browsed := getJSON[protocol.BrowseResponse](t, n, "/api/v1/console/messages?queue=events").Messages
		listed := getJSON[struct{ Total int }](t, n, "/api/v1/messages?status=pending").Total
		q := getJSON[protocol.QueueDetailResponse](t, n, "/api/v1/resources/queues/events")
		c.expect("states", fmt.Sprint([]any{browsed[1].Status, browsed[0].Status, listed, q.Totals.Pending}), want)
	}
	expect("[stored stored 2 2]")
	c.commit("billing", "events", 99)
	expect("[completed completed 0 0]")
	c.commit("shipping", "events", 1)
	expect("[completed pending 1 1]")

	const pop = "/api/v1/pop/queue/events?consumerGroup=g&subscriptionMode=all&autoAck=true&batch=2"
	identity{url: n.URL()}.expect(t, 200, "GET", pop, "")
	expect("[completed pending 1 1]")
	c.produce("events", plainBatch("c"))
	c.commit("shipping", "events", 3)
	expect("[completed pending 1 1]") // now for the Queen group
}
