package service

import (
	"context"
	"errors"
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/kv"
)

// ErrTopicChanged says that the queue is no longer as the command.TopicChange of a command requires. The
// caller may read the queue again, and repeat its change.
var ErrTopicChanged = errors.New("another request has changed the topic")

// findTopic returns the caller's queue with this name, or nil unless the queue is a topic.
func (c *Call) findTopic(name string) (topic *state.QueueConfig, err error) {
	err = c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, exists := rd.Queue(c.tenantID, name)
		if exists && q.IsTopic() {
			topic = q
		}
		return nil
	})
	return topic, err
}

// checkKafkaGroups rejects completedRetentionSeconds for a queue that has a Kafka group. That retention
// waits only for Queen's own groups, because the state machine does not know Kafka's. If the option comes
// before a group's first commit, or at the same time, the Kafka listener refuses the consumers instead.
func (c *Call) checkKafkaGroups(cmd *command.Configure) error {
	removesCompleted := slices.ContainsFunc(cmd.Options, func(o command.Option) bool {
		return o.Number == command.OptCompletedRetentionSeconds && o.Int > 0
	})
	if !removesCompleted {
		return nil
	}

	_ = c.CatchUp() // without a leader, the check uses what this node has applied
	topic, err := c.findTopic(cmd.Queue)
	if topic == nil {
		return err
	}

	groups, _, err := c.Offsets().Groups(c.ctx, topic.ID, 1)
	if len(groups) > 0 {
		return badRequestf("completedRetentionSeconds cannot be set, because it would not wait for the Kafka "+
			"group %q of queue %q: use retentionSeconds. Nothing was changed", groups[0], cmd.Queue)
	}
	return err
}

// Offsets returns a reader of the offsets that the caller's Kafka groups have committed.
func (c *Call) Offsets() kafkastore.Reader {
	opts := &c.service.opts
	return kafkastore.Reader{State: opts.Broker.State(), Tenant: c.tenantID, Turns: c.tenantID, History: opts.History}
}

// Barrier passes a command through the log. Afterwards, this node has applied every earlier write.
// CatchUp is cheaper, but cannot promise that on a leader that has just been replaced.
func (c *Call) Barrier() error {
	_, err := c.ChangeEntries(kv.Op{Kind: kv.Get, Key: "barrier"})
	return err
}

// LocalEntry reads an entry of the caller's kafkastore.Namespace from this node's applied state. A
// missing entry is the zero value.
func (c *Call) LocalEntry(key string) (entry kv.Entry, err error) {
	err = c.service.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		entry, _, err = rd.Document(c.Tenant(), kafkastore.Namespace, key)
		return err
	})
	return entry, err
}

// ChangeEntries runs a batch of single-key operations in the caller's kafkastore.Namespace. It
// checks neither an access level nor a quota.
func (c *Call) ChangeEntries(ops ...kv.Op) (*kv.Outcome, error) {
	return c.changeKafkaEntries(c.ctx, ops...)
}

func (c *Call) changeKafkaEntries(ctx context.Context, ops ...kv.Op) (*kv.Outcome, error) {
	for i := range ops {
		ops[i].NS = kafkastore.Namespace
	}
	if err := kv.Validate(ops); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := command.KV{Tenant: c.tenantID, Ops: ops}
	return Propose[*kv.Outcome](ctx, c, command.KindKV, cmd.Append(nil))
}
