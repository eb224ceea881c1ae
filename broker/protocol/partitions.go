package protocol

const (
	// DefaultPartition is the partition of a record that names no partition.
	DefaultPartition = "Default"
	// FirstTopicPartition replaces DefaultPartition in a Kafka topic that has never stored a record
	// in DefaultPartition.
	FirstTopicPartition = "0"
)

// HiddenPartitionText is part of the error for a partition that a Kafka topic refuses because it has
// no number from 0 to 1023.
const HiddenPartitionText = "would be hidden from the consumers of the Kafka topic"
