package kafkastore

import (
	"encoding/json"
	"maps"
	"strings"

	"queen/broker/protocol"
	"queen/broker/state"
)

// DescribeTopic returns what it takes to create a topic again, or nil if the queue is not a topic.
func DescribeTopic(rd *state.Reader, q *state.QueueConfig) *protocol.TopicInfo {
	if !q.IsTopic() {
		return nil
	}
	info := &protocol.TopicInfo{Partitions: int(CountPartitions(rd, q).Visible)}
	_ = json.Unmarshal([]byte(q.Topic.Configs), &info.Configs) // the text is empty without configs

	// These stored configs are out of date if someone has changed the queue's options since.
	maps.DeleteFunc(info.Configs, func(name, _ string) bool {
		return strings.HasPrefix(strings.TrimPrefix(name, "local."), "retention.") || name == "remote.storage.enable"
	})
	return info
}
