package service

import (
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/stages/record"
)

// Kafka clients see only the partitions named 0 to 1023, and they choose the partition of a key from
// the number of partitions. A push that creates a partition could therefore hide its records from
// Kafka's consumers, or move the keys of Kafka's producers. So a topic has three rules:
//   - The name "Default", which the public clients send if the application names no partition, means
//     what state.Reader.DefaultPartition says. That is usually partition 0.
//   - If a client has asked for more than one partition, no push may raise the number.
//   - Nor may a push give such a topic its first hidden partition.

// partitionOrDefault returns the partition that a read means. partition is empty if it names none.
func partitionOrDefault(rd *state.Reader, tenant record.TenantID, queue, partition string) string {
	if partition != "" {
		return partition
	}
	if q, exists := rd.Queue(tenant, queue); exists {
		return rd.DefaultPartition(q.ID)
	}
	return protocol.DefaultPartition
}

// namesReplacedDefault reports whether the push has records that FitTopics would move to partition 0.
func (p *Push) namesReplacedDefault(rd *state.Reader, tenant record.TenantID) bool {
	return slices.ContainsFunc(p.Groups, func(g PushGroup) bool {
		return g.Partition == protocol.DefaultPartition &&
			partitionOrDefault(rd, tenant, p.Queues[g.Queue], "") != g.Partition
	})
}

// topicPlan is what the rules for topics mean for a push.
type topicPlan struct {
	moves   map[int]bool // the queues, by index, in which "Default" means partition 0
	refusal error
	// needsCatchUp means that the plan may be wrong if a topic was just created or changed.
	needsCatchUp bool
}

// FitTopics applies the rules for topics to a push, which may change its groups. Push does that
// itself. Call it before Transact, whose command refers to the groups.
func (c *Call) FitTopics(p *Push) error {
	if !slices.ContainsFunc(p.Groups, concernsTopics) {
		return nil
	}

	var plan topicPlan
	readPlan := func(rd *state.Reader) error {
		plan = p.planTopics(rd, c.tenantID)
		return nil
	}
	st := c.service.opts.Broker.State()
	err := st.Read(readPlan)
	if err == nil && plan.needsCatchUp { // a partition that was created by mistake would stay for good
		_ = c.CatchUp() // without a leader, the plan uses what this node has applied
		err = st.Read(readPlan)
	}

	switch {
	case err != nil:
		return err
	case plan.refusal != nil || len(plan.moves) == 0:
		return plan.refusal
	}
	return p.regroup(protocol.FirstTopicPartition, func(from *PushGroup) bool {
		return from.Partition == protocol.DefaultPartition && plan.moves[from.Queue]
	})
}

// concernsTopics reports whether a rule for topics may apply to the group's partition.
func concernsTopics(g PushGroup) bool { return g.Partition != protocol.FirstTopicPartition }

func (p *Push) planTopics(rd *state.Reader, tenant record.TenantID) topicPlan {
	plan := topicPlan{moves: map[int]bool{}}
	counted := map[record.QueueID]kafkastore.PartitionCounts{}
	for _, g := range p.Groups {
		if !concernsTopics(g) {
			continue
		}
		q, exists := rd.Queue(tenant, p.Queues[g.Queue])
		if !exists {
			plan.needsCatchUp = true
			continue
		}
		if g.Partition == protocol.DefaultPartition && rd.DefaultPartition(q.ID) != g.Partition {
			plan.moves[g.Queue] = true
			continue
		}

		_, hasPartition := rd.Partition(q.ID, g.Partition)
		number, visible := kafkastore.PartitionNumber(g.Partition)
		isNamed := !visible && g.Partition != protocol.DefaultPartition
		switch {
		case hasPartition, q.Bool(command.OptRemoveEmptyPartitions): // that option excludes a topic
			continue
		case visible && number < q.Topic.Partitions:
			continue
		case isNamed && rd.PartitionCount(q.ID) > kafkastore.MaxPartitions+1:
			continue // some are hidden already, so a queue with a partition per customer needs no count
		}

		counts, known := counted[q.ID]
		if !known {
			counts = kafkastore.CountPartitions(rd, q)
			counted[q.ID] = counts
		}
		switch {
		case isNamed && counts.Hidden > 0:
		case q.Topic.Partitions <= 1:
			plan.needsCatchUp = true
		case isNamed:
			return topicPlan{refusal: errHidden(q.Name, g.Partition, counts.Visible), needsCatchUp: true}
		case number >= counts.Visible:
			return topicPlan{refusal: errRaisesCount(q.Name, number, counts.Visible), needsCatchUp: true}
		}
	}
	return plan
}

func errHidden(topic, partition string, count int32) error {
	return badRequestf("partition %q %s %q: use a partition from 0 to %d. This request stored nothing",
		partition, protocol.HiddenPartitionText, topic, count-1)
}

func errRaisesCount(topic string, number, count int32) error {
	return badRequestf("partition %[1]d %[6]s %[2]q from %[3]d to %[4]d, "+
		"which moves keys to other partitions: use a partition from 0 to %[5]d, or raise the count with "+
		"`kafka-topics.sh --alter --topic %[2]s --partitions %[4]d`. This request stored nothing",
		number, topic, count, number+1, count-1, protocol.RaisesCountText)
}
