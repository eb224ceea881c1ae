package node

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/state"
)

// failToLoadEvents creates "events" as a queue of a lost cluster whose lake cannot be read.
func failToLoadEvents(t *testing.T, n *Node) {
	t.Helper()
	found := command.Roster{Event: command.RosterFound, Lake: "s3://lake/queen", Clusters: []string{"lost"}}
	must(t, n.broker.State().Read(func(rd *state.Reader) error {
		found.Self = rd.RosterName()
		return nil
	}))
	_, err := n.broker.Propose(t.Context(), command.KindRoster, found.Append(nil))
	must(t, err)
	failed := command.Continue{Step: command.ContinueFail, Queue: "events", Created: 1, Note: "a manifest is invalid"}
	_, err = n.broker.Propose(t.Context(), command.KindContinue, failed.Append(nil))
	must(t, err)
}

// Java and librdkafka repeat each kind of request only after certain codes.
func TestKafkaClientsAreToldToWaitForAQueueThatIsNotLoaded(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t)
	failToLoadEvents(t, n)

	c.expect("Metadata", c.partitions("events", true), "LEADER_NOT_AVAILABLE")
	c.expect("Produce", c.produce("events", plainBatch("1")), "NOT_LEADER_FOR_PARTITION")
	c.expect("Fetch", c.fetch("events", 7), "NOT_LEADER_FOR_PARTITION")
	c.expect("ListOffsets", c.listOffset("events", 3, latestOffset), "NOT_LEADER_FOR_PARTITION")
	c.expect("OffsetCommit", c.commit("billing", "events", 7), "COORDINATOR_LOAD_IN_PROGRESS")
	offsets := c.roundTrip(&kmsg.OffsetFetchRequest{
		Version: 7,
		Group:   "billing",
		Topics:  []kmsg.OffsetFetchRequestTopic{{Topic: "events", Partitions: []int32{0}}},
	}).(*kmsg.OffsetFetchResponse)
	c.expect("OffsetFetch", outcome(offsets.ErrorCode, "ok"), "COORDINATOR_LOAD_IN_PROGRESS")

	c.expect("CreateTopics", c.create(newTopic("events", 1)), "TOPIC_ALREADY_EXISTS")
	c.expect("CreatePartitions", c.grow("events", 2), "LEADER_NOT_AVAILABLE")
	c.expect("DescribeConfigs", c.configs("events"), "LEADER_NOT_AVAILABLE")
	c.expect("IncrementalAlterConfigs", c.alter("events", "retention.ms=60000"), "LEADER_NOT_AVAILABLE")
	c.expect("DeleteTopics", c.deleteTopics("events"), "LEADER_NOT_AVAILABLE")

	c.expect("all topics", c.topics(), "orders:1")
	c.expect("Produce to another topic", c.produce("orders", plainBatch("1")), "offset 0")
	c.expect("Fetch from another topic", c.fetch("orders", 0), "1")
}

func TestKafkaGroupRebalancesOnceItsTopicIsNoLongerLoading(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n, _ := openNode(t, dir, kafkaOn)
	failToLoadEvents(t, n)
	c := dialKafka(t, n)

	join := joinRequest("billing", "")
	join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{"events"}}).AppendTo(nil)
	join.MemberID = c.join(join)
	c.expect("sync", c.sync("billing", join.MemberID, 1, "nothing"), "nothing")
	heartbeat := func(generation int32) string {
		request := &kmsg.HeartbeatRequest{Group: "billing", MemberID: join.MemberID, Generation: generation}
		return outcome(c.roundTrip(request).(*kmsg.HeartbeatResponse).ErrorCode, "ok")
	}

	closeNode(t, n) // the next coordinator must know what the member waits for
	n, _ = openNode(t, dir, kafkaOn)
	c = dialKafka(t, n)
	c.expect("while the topic is loading", heartbeat(1), "ok")
	deleteQueue(t, n, "events")
	c.expect("afterwards", heartbeat(1), "REBALANCE_IN_PROGRESS")

	c.join(join)
	c.expect("in the next generation", heartbeat(2), "ok")
}
