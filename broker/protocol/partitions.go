package protocol

const (
	// DefaultPartition is the partition of a record that names no partition.
	DefaultPartition = "Default"
	// FirstTopicPartition replaces DefaultPartition in a Kafka topic that has never stored a record
	// in DefaultPartition.
	FirstTopicPartition = "0"
)

// Parts of the errors for a partition that a Kafka topic refuses.
const (
	// HiddenPartitionText means that the partition has no number from 0 to 1023.
	HiddenPartitionText = "would be hidden from the consumers of the Kafka topic"
	// RaisesCountText means that the partition's number is too high for the topic.
	RaisesCountText = "would raise the partition count of the Kafka topic"
)
