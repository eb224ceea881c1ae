package kafka

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
)

const (
	defaultPartitions = 1     // of a topic that is created automatically, as in Kafka
	maxPartitions     = 1_024 // of one topic
	// maxCreations is how many topics one request may create. Each takes up to three commands.
	maxCreations = 100
)

// topicName matches the names that Kafka allows, and also "." and "..".
var topicName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,249}$`)

func isTopicName(name string) bool { return name != "." && name != ".." && topicName.MatchString(name) }

// topicEntry is the value of a topic's KV entry (kafkastore.TopicKey).
type topicEntry struct {
	Partitions int32 `json:"partitions"`
}

// topic is a queue as Kafka clients see it.
//
// A queue has only the partitions that were written, so a KV entry holds the number that the topic
// was created with. But HTTP and `queen lake replay` know nothing of that entry, and no numbered
// partition that they write may stay hidden. So the topic has as many partitions as the entry says,
// or as its highest numbered partition needs, whichever is more.
type topic struct {
	failure    // set if the queue does not exist, or cannot be a topic
	queue      *state.QueueConfig
	partitions int32
	hasEntry   bool
	isEmpty    bool // the queue has no partition of any name
	numbered   int  // partitions that have been written, and that Kafka clients can see
	hidden     int  // partitions that Kafka clients cannot see, such as "Default"
}

// check returns why a partition cannot be used.
func (t topic) check(partition int32) failure {
	if !t.failed() && (partition < 0 || partition >= t.partitions) {
		return failure{code: kerr.UnknownTopicOrPartition}
	}
	return t.failure
}

func partitionName(partition int32) string { return strconv.Itoa(int(partition)) }

// lookUpTopics returns the caller's topics with these names, which may repeat.
func (c *conn) lookUpTopics(call *service.Call, names []string) (map[string]topic, error) {
	topics := map[string]topic{}
	var distinct []string
	for _, name := range names {
		if _, seen := topics[name]; !seen {
			topics[name] = topic{}
			distinct = append(distinct, name)
		}
	}
	err := call.LookUp(len(distinct), func(rd *state.Reader, i int) (err error) {
		topics[distinct[i]], err = readTopic(rd, call.Tenant(), distinct[i])
		return err
	})
	return topics, err
}

func readTopic(rd *state.Reader, tenant [16]byte, name string) (topic, error) {
	if !isTopicName(name) {
		return topic{failure: failure{
			code: kerr.InvalidTopicException,
			text: "the name of a topic has 1 to 249 letters, digits, dots, underscores and hyphens",
		}}, nil
	}
	q, ok := rd.Queue(tenant, name)
	if !ok {
		return topic{failure: failure{code: kerr.UnknownTopicOrPartition}}, nil
	}
	t := topic{queue: q, isEmpty: rd.PartitionCount(q.ID) == 0}
	if q.Bool(command.OptRemoveEmptyPartitions) {
		t.failure = failure{
			code: kerr.InvalidTopicException,
			text: "a queue with the option removeEmptyPartitions cannot be a topic, because its offsets restart at 0",
		}
		return t, nil
	}
	stored, hasEntry, err := rd.Document(tenant, kafkastore.Namespace, kafkastore.TopicKey(q.ID))
	var entry topicEntry
	// A value that cannot be read counts as 0 partitions.
	_ = json.Unmarshal(stored.Value, &entry)
	t.hasEntry = hasEntry
	numbered, end := numberedPartitions(rd, q)
	t.partitions = max(min(entry.Partitions, maxPartitions), end, defaultPartitions)
	t.numbered = numbered
	t.hidden = rd.PartitionCount(q.ID) - numbered
	return t, err
}

// numberedPartitions counts the partitions of a queue whose names are numbers below maxPartitions.
// end is 1 more than the highest of these numbers, or 0. At most maxPartitions names are looked at.
func numberedPartitions(rd *state.Reader, q *state.QueueConfig) (count int, end int32) {
	if rd.PartitionCount(q.ID) > maxPartitions {
		for n := range int32(maxPartitions) {
			if _, ok := rd.Partition(q.ID, partitionName(n)); ok {
				count++
				end = n + 1
			}
		}
		return count, end
	}
	for i := range rd.PartitionCount(q.ID) {
		name := rd.PartitionAt(q.ID, i).Name
		n, err := strconv.ParseUint(name, 10, 16)
		if err == nil && n < maxPartitions && (name == "0" || name[0] != '0') {
			count++
			end = max(end, int32(n)+1)
		}
	}
	return count, end
}

// markTopics gives a KV entry to the topics that lack one, which protects them from the queue option
// removeEmptyPartitions. An error does not stop the client, whose next request tries again.
func markTopics(call *service.Call, topics map[string]topic, needsMark func(topic) bool) {
	left := maxCreations
	for _, t := range topics {
		if t.failed() || t.hasEntry || !needsMark(t) {
			continue
		}
		left--
		if _, err := call.MarkTopic(t.queue.ID); err != nil || left == 0 {
			return
		}
	}
}

func (c *conn) createTopics(call *service.Call, req *kmsg.CreateTopicsRequest) (kmsg.Response, error) {
	cluster, err := c.server.opts.Cluster(c.socket)
	if err != nil {
		return nil, err
	}
	stale := call.CatchUp() // a node that is behind could take an existing topic for a new topic
	resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
	for i, want := range req.Topics {
		out := kmsg.NewCreateTopicsResponseTopic()
		out.Topic = want.Topic
		if want.NumPartitions == -1 {
			want.NumPartitions = defaultPartitions
		}
		f := failure{code: kerr.PolicyViolation, text: fmt.Sprintf("a request may create %d topics", maxCreations)}
		if stale != nil {
			f = failure{code: kerr.NotController, text: service.AsError(stale).Text}
		} else if i < maxCreations {
			f = c.createRequestedTopic(call, want, len(cluster.Members), req.ValidateOnly)
		}
		out.ErrorCode, out.ErrorMessage = f.fields()
		if !f.failed() {
			out.NumPartitions = want.NumPartitions
			out.ReplicationFactor = int16(len(cluster.Members))
			out.Configs = []kmsg.CreateTopicsResponseTopicConfig{}
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp, nil
}

// createRequestedTopic creates one topic of a CreateTopics request. A queue that was configured
// over HTTP, but never written, may still get its number of partitions.
func (c *conn) createRequestedTopic(
	call *service.Call, want kmsg.CreateTopicsRequestTopic, members int, dry bool,
) failure {
	if err := call.Require(service.AccessReadWrite); err != nil {
		return c.translate(call, err, kerr.RequestTimedOut)
	}
	topics, err := c.lookUpTopics(call, []string{want.Topic})
	if err != nil {
		return c.translate(call, err, kerr.RequestTimedOut)
	}
	exists := failure{code: kerr.TopicAlreadyExists, text: fmt.Sprintf("topic %q already exists", want.Topic)}
	switch t := topics[want.Topic]; {
	case t.code == kerr.InvalidTopicException:
		return t.failure
	case t.queue != nil && (t.hasEntry || !t.isEmpty):
		return exists
	case len(want.ReplicaAssignment) > 0:
		return failure{code: kerr.InvalidReplicaAssignment, text: "every node stores every partition: assign none"}
	case want.NumPartitions < 1 || want.NumPartitions > maxPartitions:
		text := fmt.Sprintf("%d partitions: a topic has 1 to %d", want.NumPartitions, maxPartitions)
		return failure{code: kerr.InvalidPartitions, text: text}
	case int(want.ReplicationFactor) > members:
		text := fmt.Sprintf("replication factor %d: the number of nodes is %d", want.ReplicationFactor, members)
		return failure{code: kerr.InvalidReplicationFactor, text: text}
	}
	options, f := c.queueOptions(want.Configs)
	if f.failed() || dry {
		return f
	}
	entry, _ := json.Marshal(topicEntry{Partitions: want.NumPartitions}) // encoding a number cannot fail
	created, err := call.CreateTopic(want.Topic, entry, options)
	switch {
	case err != nil && service.AsError(err).NoLeader():
		return failure{code: kerr.NotController, text: service.AsError(err).Text}
	case err != nil:
		return c.translate(call, err, kerr.RequestTimedOut)
	case !created:
		return exists
	}
	return failure{}
}

// queueOptions converts the configs of a new topic. A config that would not do what it says is
// rejected.
func (c *conn) queueOptions(configs []kmsg.CreateTopicsRequestTopicConfig) (options []command.Option, _ failure) {
	invalid := func(format string, args ...any) failure {
		return failure{code: kerr.InvalidConfig, text: fmt.Sprintf(format, args...)}
	}
	for _, config := range configs {
		if config.Value == nil {
			continue
		}
		switch value := *config.Value; config.Name {
		case "flush.messages", "min.insync.replicas": // every push is synced on a majority of the nodes
		case "cleanup.policy":
			if value != "delete" {
				c.logUnsupported("CreateTopics", "log compaction")
				return nil, invalid("cleanup.policy=%.40s: Queen does not support log compaction", value)
			}
		case "retention.ms":
			millis, err := strconv.ParseInt(value, 10, 64)
			if err != nil || millis < -1 {
				return nil, invalid("retention.ms=%.40s: give a number of milliseconds, or -1", value)
			}
			options = retentionOptions(millis)
		default:
			c.logUnsupported("CreateTopics", "a topic config")
			return nil, invalid("Queen does not support the config %.100q: leave it out", config.Name)
		}
	}
	return options, failure{}
}

// retentionOptions converts retention.ms, where -1 means forever. The age is rounded up.
func retentionOptions(millis int64) []command.Option {
	if millis < 0 {
		return []command.Option{{Number: command.OptRetentionSeconds, Type: command.TypeInt}}
	}
	return []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: (millis-1)/1000 + 1},
	}
}

func errTooManyEntries() error {
	return malformed("more than %d topics, partitions, groups or other entries in one request", maxEntries)
}
