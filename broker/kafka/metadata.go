package kafka

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/service"
	"queen/broker/state"
)

const (
	// maxDescribedPartitions limits the partitions in one Metadata response.
	maxDescribedPartitions = 100_000
	// describedPartitionMemory is the memory in bytes of one such partition, before and after it is
	// encoded.
	describedPartitionMemory = 256
)

// metadata describes the nodes and topics, and creates missing topics if both the client and the node
// allow that.
//
// Every topic has the ID zero, which means that it has none. Real IDs would break franz-go, which
// gives up on a topic whose ID changes, as it would when a queue is deleted and created again.
func (c *conn) metadata(call *service.Call, req *kmsg.MetadataRequest) (kmsg.Response, error) {
	isCurrent := call.CatchUp() == nil // without a leader, the response says so
	listsAll := req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0)
	names, err := topicNames(call, req, listsAll)
	if err != nil {
		return nil, err
	}

	level := service.AccessReadOnly
	mayProduce := call.RequireIn(service.AccessWriteOnly) == nil
	if mayProduce {
		level = service.AccessWriteOnly
	}
	topics, err := c.lookUpTopics(call, level, names)
	if err != nil {
		return nil, err
	}
	asksToCreate := !listsAll && (req.Version < 4 || req.AllowAutoTopicCreation)
	if asksToCreate && mayProduce && c.server.opts.Service.AutoCreates() {
		c.createMissing(call, names, topics)
	}

	cluster, err := c.server.opts.Cluster(c.socket)
	if err != nil {
		return nil, err
	}

	unnamed := describeUnnamed(req)
	entries := len(unnamed)
	for _, t := range topics {
		entries += 1 + int(t.partitions)
	}
	if err := call.ReserveResponse(min(entries, maxDescribedPartitions) * describedPartitionMemory); err != nil {
		return nil, err
	}

	resp := describeCluster(req, cluster)
	resp.Topics = unnamed
	described := len(unnamed)
	for _, name := range names {
		t := topics[name]
		if listsAll && !t.isListed() {
			continue
		}

		described += 1 + int(t.partitions)
		if described > maxDescribedPartitions && !t.failed() {
			t.failure = failure{code: kerr.PolicyViolation, text: "the response has too many partitions"}
		}

		if t.text != "" { // the response has no room for the text
			c.server.warn(call.Log(), "metadata "+t.code.Message).Str("topic", name[:min(len(name), 255)]).
				Str("reason", t.text).Msg("Kafka topic is not available")
		}
		if t.code == kerr.UnknownTopicOrPartition && isCurrent && !listsAll && !c.server.opts.Service.AutoCreates() {
			c.logMissing(call, name)
		}
		if t.counts.Hidden > 0 && !listsAll {
			c.server.warn(call.Log(), "hidden partitions").Str("topic", name).Int("hidden", t.counts.Hidden).
				Msg("Kafka consumers do not see all partitions of this queue, only those named 0 to 1023")
		}
		resp.Topics = append(resp.Topics, describeTopic(name, t, cluster))
	}
	return resp, nil
}

// logMissing logs that a client has asked for a topic that only an operator can create. librdkafka drops the
// records for such a topic without sending them, so no refusal of a Produce reaches the log.
func (c *conn) logMissing(call *service.Call, name string) {
	c.warnOfTopic(call, "missing topic", name).Str("command", "queen queue create "+commandArgument(name)).
		Msg("Kafka topic does not exist, and QUEEN_AUTO_CREATE_QUEUES is false, so a producer may drop its records: " +
			"check the name, or run the command")
}

// topicNames returns the sorted and distinct names that a request asks for. Listing all topics
// needs read-only access. Without that access, the list is empty.
func topicNames(call *service.Call, req *kmsg.MetadataRequest, listsAll bool) (names []string, err error) {
	for _, t := range req.Topics {
		if t.Topic != nil {
			names = append(names, *t.Topic)
		}
	}

	if listsAll && call.RequireIn(service.AccessReadOnly) == nil {
		err = call.LookUp(1, func(rd *state.Reader, _ int) error {
			for _, q := range rd.Queues(call.Tenant()) {
				if call.Queues().Has(q.Name) {
					names = append(names, q.Name)
				}
			}
			return nil
		})
	}

	slices.Sort(names)
	return slices.Compact(names), err
}

// createMissing creates the topics that do not exist, and updates topics. The client asks again for
// a topic that gets LEADER_NOT_AVAILABLE.
func (c *conn) createMissing(call *service.Call, names []string, topics map[string]topic) {
	later := topic{failure: failure{code: kerr.LeaderNotAvailable}}
	left := maxTopicChanges
	for _, name := range names {
		if topics[name].code != kerr.UnknownTopicOrPartition {
			continue
		}

		topics[name] = later
		if left == 0 {
			continue
		}

		left--
		_, err := call.Configure(asTopic(name, 0))
		if err == nil {
			topics[name] = topic{partitions: defaultPartitions}
		}
		if err == nil || errors.Is(err, service.ErrTopicChanged) {
			continue
		}

		left = 0
		f := c.translate(call, err, kerr.LeaderNotAvailable)
		if !f.code.Retriable {
			topics[name] = topic{failure: failure{code: f.code}}
		}
	}
}

func describeCluster(req *kmsg.MetadataRequest, cluster Cluster) *kmsg.MetadataResponse {
	resp := req.ResponseKind().(*kmsg.MetadataResponse)
	resp.ClusterID = &cluster.ID
	if cluster.Leader.Host != "" {
		resp.ControllerID = cluster.Leader.ID
	}
	for _, n := range cluster.Nodes {
		resp.Brokers = append(resp.Brokers, kmsg.MetadataResponseBroker{NodeID: n.ID, Host: n.Host, Port: n.Port})
	}
	return resp
}

// describeUnnamed answers the topics that a request identifies only by an ID. The client must have
// got that ID from another cluster.
func describeUnnamed(req *kmsg.MetadataRequest) (topics []kmsg.MetadataResponseTopic) {
	for _, t := range req.Topics {
		if t.Topic != nil {
			continue
		}
		out := kmsg.NewMetadataResponseTopic()
		out.TopicID = t.TopicID
		out.ErrorCode = kerr.UnknownTopicID.Code
		topics = append(topics, out)
	}
	return topics
}

func describeTopic(name string, t topic, cluster Cluster) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.Topic = &name
	out.ErrorCode = t.number()
	if t.failed() {
		return out
	}

	// The partitions have no leader epoch. With an epoch, clients would check after each election
	// whether the log was truncated, which never happens to records that a client has seen.
	p := kmsg.NewMetadataResponseTopicPartition()
	p.Leader = cluster.Leader.ID
	p.Replicas = cluster.Members
	p.ISR = cluster.Members
	if cluster.Leader.Host == "" {
		p.Leader = -1
		p.ErrorCode = kerr.LeaderNotAvailable.Code
	}

	out.Partitions = make([]kmsg.MetadataResponseTopicPartition, t.partitions)
	for i := range t.partitions {
		p.Partition = i
		out.Partitions[i] = p
	}
	return out
}
