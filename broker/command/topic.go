package command

import (
	"encoding/binary"
	"math"

	"queen/broker/wire"
)

// Topic is what a queue has in addition once Kafka clients use it. The zero value means that none has.
type Topic struct {
	// Partitions is the number of partitions that clients see, even if they have not been written.
	Partitions int32
	// MaxBatchBytes is the config max.message.bytes, or 0.
	MaxBatchBytes int32
	// KeepsAll means that the cleanup.policy is compact without delete. The queue then has no retention.
	KeepsAll bool
	// Configs has the configs that clients have set, as a JSON object. Apply does not read it.
	Configs string
}

// Append appends the encoded topic.
func (t Topic) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(t.Partitions))
	dst = binary.AppendUvarint(dst, uint64(t.MaxBatchBytes))
	return wire.AppendString(wire.AppendBool(dst, t.KeepsAll), t.Configs)
}

// ReadTopic decodes a topic.
func ReadTopic(r *wire.Reader) Topic {
	return Topic{
		Partitions:    int32(r.Bounded(0, math.MaxInt32)),
		MaxBatchBytes: int32(r.Bounded(0, math.MaxInt32)),
		KeepsAll:      r.Bool(),
		Configs:       r.String(),
	}
}

// TopicChange is the part of a configure command that replaces the queue's Topic. The proposer has
// computed the command from the queue's configuration, so the whole command is conditional.
type TopicChange struct {
	Topic
	// IfVersion is the version that the queue's configuration must still have. With 0, the queue must not
	// exist.
	IfVersion uint64
	// Creates means that a client creates the topic, or makes it compacted before its first record. The queue
	// must have no partitions.
	Creates bool
	// Compacted means that the topic is created with the cleanup.policy compact, with or without delete.
	Compacted bool
}

func (c TopicChange) append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(c.Append(dst), c.IfVersion)
	return wire.AppendBool(wire.AppendBool(dst, c.Creates), c.Compacted)
}

func readTopicChange(r *wire.Reader) *TopicChange {
	return &TopicChange{Topic: ReadTopic(r), IfVersion: r.U64(), Creates: r.Bool(), Compacted: r.Bool()}
}
