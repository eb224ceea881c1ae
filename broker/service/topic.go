package service

import (
	"cmp"
	"context"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/kafkastore"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/stages/record"
)

// topicMark is the value of the entry of a topic that no client has asked to create.
const topicMark = "{}"

func putTopic(queue record.QueueID, value []byte) kv.Op {
	return kv.Op{Kind: kv.PutIfAbsent, Key: kafkastore.TopicKey(queue), Value: value, Forever: true}
}

// MarkTopic stores the entry of a queue that a Kafka client uses, and reports whether the queue had
// no entry. It needs no access level and no quota, because the entry also protects a client that
// may only read.
func (c *Call) MarkTopic(queue record.QueueID) (marked bool, err error) {
	result, err := c.changeEntry(putTopic(queue, []byte(topicMark)))
	return result.Applied, err
}

// AutoCreateTopic creates a queue and marks it. Like a push, it needs write-only access. created is
// false if the queue already has an entry.
func (c *Call) AutoCreateTopic(name string) (created bool, err error) {
	if err := c.Require(AccessWriteOnly); err != nil {
		return false, err
	}
	meta, err := c.Configure(&command.Configure{Queue: name})
	if err != nil {
		return false, err
	}
	return c.MarkTopic(meta.ID)
}

// CreateTopic configures a queue, and stores value as its entry. It needs read-write access.
// created is false if the queue already has an entry other than a mark. The caller must have
// checked, after CatchUp, that the queue has no records, because options may shorten the retention.
//
// The steps are separate commands. The entry comes last, so that a client can repeat a request that
// has failed. A producer may mark the queue in between, so value replaces a mark.
func (c *Call) CreateTopic(name string, value []byte, options []command.Option) (created bool, err error) {
	if err := cmp.Or(c.Require(AccessReadWrite), c.CheckStorage(c.ctx)); err != nil {
		return false, err
	}
	meta, err := c.Configure(&command.Configure{Queue: name, Options: options})
	if err != nil {
		return false, err
	}
	op := putTopic(meta.ID, value)
	result, err := c.changeEntry(op)
	if err == nil && !result.Applied && string(result.Value) == topicMark {
		op.Kind = kv.Put
		op.Expect = new(result.Version)
		result, err = c.changeEntry(op)
	}
	if result.Applied {
		c.Log().Info().Str("queue", name).RawJSON("topic", value).Dict("options", NonDefaultOptions(meta)).
			Msg("topic created")
	}
	return result.Applied, err
}

// FindTopic returns the caller's queue with this name, or nil unless the queue is a topic.
func (c *Call) FindTopic(name string) (topic *state.QueueConfig, err error) {
	err = c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, ok := rd.Queue(c.tenantID, name)
		if !ok {
			return nil
		}
		_, isTopic, err := rd.Document(c.tenantID, kafkastore.Namespace, kafkastore.TopicKey(q.ID))
		if isTopic {
			topic = q
		}
		return err
	})
	return topic, err
}

// checkTopicOptions rejects two options that would make Kafka consumers skip records. A partition
// that removeEmptyPartitions has removed starts again at offset 0. And completedRetentionSeconds
// waits only for Queen's own groups, because the state machine does not know Kafka's groups.
func (c *Call) checkTopicOptions(cmd *command.Configure) error {
	removesPartitions := slices.ContainsFunc(cmd.Options, func(o command.Option) bool {
		return o.Number == command.OptRemoveEmptyPartitions && o.Bool
	})
	removesCompleted := slices.ContainsFunc(cmd.Options, func(o command.Option) bool {
		return o.Number == command.OptCompletedRetentionSeconds && o.Int > 0
	})
	if !removesPartitions && !removesCompleted {
		return nil
	}
	_ = c.CatchUp() // without a leader, the check uses what this node has applied
	topic, err := c.FindTopic(cmd.Queue)
	if topic == nil {
		return err
	}
	if removesPartitions {
		return badRequestf("removeEmptyPartitions cannot be set, because queue %q is a Kafka topic, "+
			"whose consumers keep offsets. Nothing was changed", cmd.Queue)
	}
	groups, _, err := c.Offsets().Groups(c.ctx, topic.ID, 1)
	if len(groups) > 0 {
		return badRequestf("completedRetentionSeconds cannot be set, because it would not wait for the Kafka "+
			"group %q of queue %q: use retentionSeconds. Nothing was changed", groups[0], cmd.Queue)
	}
	return err
}

// topicCleanupTimeout limits the time that deleting a topic spends on its entries.
const topicCleanupTimeout = 5 * time.Second

// DeleteTopicEntries deletes the entries of a topic whose queue has been deleted. It also deletes
// the offsets that earlier calls have left behind.
func (c *Call) DeleteTopicEntries(ctx context.Context, queue record.QueueID) error {
	ctx, cancel := context.WithTimeout(ctx, topicCleanupTimeout)
	defer cancel()
	if _, err := c.changeKafkaEntries(ctx, kv.Op{Kind: kv.Delete, Key: kafkastore.TopicKey(queue)}); err != nil {
		return err
	}
	offsets := c.Offsets()
	return offsets.Subscriptions(ctx, func(sub kafkastore.Subscription, topic string) error {
		if topic != "" {
			return nil
		}
		return offsets.Scan(ctx, kafkastore.QueuePrefix(sub.Queue), func(page []kafkastore.Offset) error {
			_, err := c.changeKafkaEntries(ctx, kafkastore.Deletions(page)...)
			return err
		})
	})
}

// Offsets returns a reader of the offsets that the caller's Kafka groups have committed.
func (c *Call) Offsets() kafkastore.Reader {
	return kafkastore.Reader{State: c.service.opts.Broker.State(), Tenant: c.tenantID, Turns: c.tenantID}
}

// Barrier passes a command through the log. Afterwards, this node has applied every earlier write.
// CatchUp is cheaper, but cannot promise that on a leader that has just been replaced.
func (c *Call) Barrier() error {
	_, err := c.changeEntry(kv.Op{Kind: kv.Get, Key: "barrier"})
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

// changeEntry is like ChangeEntries, for one operation that is not Required.
func (c *Call) changeEntry(op kv.Op) (kv.Result, error) {
	out, err := c.ChangeEntries(op)
	if err != nil {
		return kv.Result{}, err
	}
	return out.Results[0], nil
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
