package kafka

import (
	"errors"
	"regexp"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
)

const (
	defaultPartitions = 1 // of a topic that is created automatically, as in Kafka
	maxPartitions     = kafkastore.MaxPartitions
	// maxTopicChanges is how many topics one request may create, change or delete. Each takes a command.
	maxTopicChanges = 100
)

// topicName matches the names that Kafka allows, and also "." and "..".
var topicName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,249}$`)

func isTopicName(name string) bool { return name != "." && name != ".." && topicName.MatchString(name) }

// topic is a queue as Kafka clients see it.
//
// A queue has only the partitions that were written, so its command.Topic has the number that clients
// have asked for. While that number is 0 or 1, HTTP may write any partition, and no numbered partition
// may stay hidden. So the topic has that many partitions, or as many as its highest numbered partition
// needs, whichever is more.
type topic struct {
	failure    // set if the queue does not exist, or cannot be a topic
	queue      *state.QueueConfig
	partitions int32
	isEmpty    bool // the queue has no partition of any name
	counts     kafkastore.PartitionCounts
}

// isLoading reports whether the topic is a lost cluster's queue that is not loaded from the lake yet. Clients must
// wait for it, and each kind of request has its own code for that.
func (t topic) isLoading() bool { return t.code == kerr.LeaderNotAvailable }

// check returns why a partition cannot be used.
func (t topic) check(partition int32) failure {
	if t.isLoading() {
		// After LEADER_NOT_AVAILABLE in a Fetch, Java's poll throws, and drops the records of other topics.
		return failure{code: kerr.NotLeaderForPartition, text: t.text}
	}
	if !t.failed() && (partition < 0 || partition >= t.partitions) {
		return failure{code: kerr.UnknownTopicOrPartition}
	}
	return t.failure
}

// isListed reports whether the topic belongs in a list of all topics. A subscriber to a pattern must
// not fail because of a queue that only HTTP clients use.
func (t topic) isListed() bool { return !t.failed() && (t.queue.IsTopic() || !t.counts.AllHidden()) }

func partitionName(partition int32) string { return strconv.Itoa(int(partition)) }

// lookUpTopics returns the caller's topics with these names, which may repeat. A topic in which the
// caller lacks the access level gets a failure, whether the topic exists or not.
func (c *conn) lookUpTopics(call *service.Call, level service.Access, names []string) (map[string]topic, error) {
	topics := map[string]topic{}
	var allowed []string
	for _, name := range names {
		if _, seen := topics[name]; seen {
			continue
		}
		topics[name] = topic{failure: c.authorize(call, level, name)}
		if !topics[name].failed() {
			allowed = append(allowed, name)
		}
	}

	err := call.LookUp(len(allowed), func(rd *state.Reader, i int) error {
		topics[allowed[i]] = readTopic(rd, call.Tenant(), allowed[i])
		return nil
	})
	return topics, err
}

func readTopic(rd *state.Reader, tenant record.TenantID, name string) topic {
	if !isTopicName(name) {
		return topic{failure: failure{
			code: kerr.InvalidTopicException,
			text: "the name of a topic has 1 to 249 letters, digits, dots, underscores and hyphens",
		}}
	}

	q, ok := rd.Queue(tenant, name)
	if !ok {
		return topic{failure: failure{code: kerr.UnknownTopicOrPartition}}
	}

	if err := service.CheckLoaded(q); err != nil {
		return topic{failure: failure{code: kerr.LeaderNotAvailable, text: err.Error()}}
	}

	t := topic{queue: q, isEmpty: rd.PartitionCount(q.ID) == 0}
	if q.Bool(command.OptRemoveEmptyPartitions) {
		t.failure = failure{
			code: kerr.InvalidTopicException,
			text: "a queue with the option removeEmptyPartitions cannot be a topic, because its offsets restart at 0",
		}
		return t
	}

	t.counts = kafkastore.CountPartitions(rd, q)
	t.partitions = t.counts.Visible
	return t
}

// asTopic returns the command that makes a queue a topic with the default configs. version is that of the
// queue's configuration, or 0 to create the queue.
func asTopic(name string, version uint64) *command.Configure {
	topic := command.Topic{Partitions: defaultPartitions}
	return &command.Configure{Queue: name, Topic: &command.TopicChange{Topic: topic, IfVersion: version}}
}

// markTopics makes queues topics, which protects them from the option removeEmptyPartitions. That needs no
// access level, because it also protects a client that may only read. An error does not stop the client,
// whose next request tries again.
func markTopics(call *service.Call, topics map[string]topic, needsMark func(topic) bool) {
	left := maxTopicChanges
	for name, t := range topics {
		if t.failed() || t.queue.IsTopic() || !needsMark(t) {
			continue
		}
		left--
		_, err := call.Configure(asTopic(name, t.queue.Version))
		if (err != nil && !errors.Is(err, service.ErrTopicChanged)) || left == 0 {
			return
		}
	}
}

func errTooManyEntries() error {
	return malformed("more than %d topics, partitions, groups or other entries in one request", maxEntries)
}
