package state

import (
	"fmt"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/stages/record"
)

// TopicChanged is the result of a configure command whose command.TopicChange was computed from another
// configuration than the queue has now. Such a command changes nothing.
type TopicChanged struct{}

// IsTopic reports whether a Kafka client has created, written or read the queue.
func (q *QueueConfig) IsTopic() bool { return q.Topic.Partitions > 0 }

// DefaultPartition returns the partition that the name protocol.DefaultPartition means in a queue.
func (r *Reader) DefaultPartition(id record.QueueID) string {
	return r.s.defaultPartition(r.s.queues[id])
}

// defaultPartition is the rule for every record that names no partition, or protocol.DefaultPartition.
// Kafka's consumers cannot see that partition, so a topic uses partition 0 instead. But a queue that
// already has records there keeps the partition, which preserves their order and their transaction
// IDs. q is nil if the queue does not exist.
func (s *State) defaultPartition(q *queue) string {
	if q == nil || !q.config.IsTopic() {
		return protocol.DefaultPartition
	}

	// A timer creates its partition when it is scheduled, which may be before the queue is a topic.
	// Before Version10, the timer also fires into that partition.
	p := q.byName[protocol.DefaultPartition]
	if p != nil && (p.Gaps.Records(0, p.Next) > 0 || s.meta.clusterVersion < command.Version10) {
		return protocol.DefaultPartition
	}
	return protocol.FirstTopicPartition
}

// expects reports whether a queue is as the command requires. q is nil if the queue does not exist.
func (c configureEffect) expects(q *queue) bool {
	switch {
	case c.Topic == nil:
		return true
	case q == nil:
		return c.Topic.IfVersion == 0
	case c.Topic.Creates && len(q.partitions) > 0:
		return false
	}
	return c.Topic.IfVersion == q.config.Version
}

// findTopicConflict returns nil if the options of the queue suit its topic, or if it is no topic.
func (q *QueueConfig) findTopicConflict() *OptionConflict {
	switch {
	case q.IsTopic() && q.Bool(command.OptRemoveEmptyPartitions):
		return &OptionConflict{Message: fmt.Sprintf("removeEmptyPartitions cannot be set, because queue %q is a "+
			"Kafka topic, whose consumers keep offsets", q.Name)}
	case q.Topic.KeepsAll && q.retentionRules().Enabled():
		return &OptionConflict{Message: fmt.Sprintf("queue %q cannot have a retention, because it is a Kafka topic "+
			"with cleanup.policy=compact: first add delete to that policy, with kafka-configs.sh", q.Name)}
	}
	return nil
}

// MaxHistoryDays is the highest value of sinkHistoryDays. It is the history of a topic with retention.ms=-1.
const MaxHistoryDays = 10_000

// Limits are the limits of a queue's retention that do not depend on consumers. 0 means no limit.
type Limits struct {
	Seconds int64 // the age at which a record is removed
	Bytes   int64 // of all partitions together
}

// Limits returns the limits that are in force.
func (q *QueueConfig) Limits() Limits {
	_, age := q.maxAge()
	return Limits{Seconds: max(age, 0), Bytes: q.retentionRules().Bytes}
}

// LimitOptions returns the options that give the queue these limits. They bring no option into force that
// retentionEnabled=false has switched off. With keepsAll, they also end completedRetentionSeconds.
func (q *QueueConfig) LimitOptions(limits Limits, keepsAll bool) []command.Option {
	completed := max(q.retentionRules().Completed, 0)
	if keepsAll {
		completed = 0
	}
	return []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: limits != Limits{} || completed > 0},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: limits.Seconds},
		{Number: command.OptRetentionBytes, Type: command.TypeInt, Int: limits.Bytes},
		{Number: command.OptCompletedRetentionSeconds, Type: command.TypeInt, Int: completed},
		{Number: command.OptMaxWaitTimeSeconds, Type: command.TypeDefault},
	}
}
