package api

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/stages/record"
)

// TopicNamespace is the KV namespace of the Kafka listener's entries (docs/reference/formats.md).
const TopicNamespace = "queen-kafka"

// TopicKey returns the key of the entry that says that a queue is used as a Kafka topic. The key
// has the queue's ID, so a queue that is created again does not inherit the entry.
func TopicKey(queue record.QueueID) string { return "topic/" + strconv.FormatUint(uint64(queue), 10) }

// topicMark is the value of the entry of a topic that no client has asked to create.
const topicMark = "{}"

func putTopic(queue record.QueueID, value []byte) kv.Op {
	return kv.Op{Kind: kv.PutIfAbsent, NS: TopicNamespace, Key: TopicKey(queue), Value: value, Forever: true}
}

// MarkTopic stores the entry of a queue that a Kafka client uses, and reports whether the queue had
// no entry. It needs no access level and no quota, because the entry also protects a client that
// may only read.
func (c *Call) MarkTopic(queue record.QueueID) (marked bool, err error) {
	result, err := c.server.proposeKV(c.ctx, putTopic(queue, []byte(topicMark)))
	return result.Applied, err
}

// AutoCreateTopic creates a queue and marks it. Like a push, it needs write-only access. created is
// false if the queue already has an entry.
func (c *Call) AutoCreateTopic(name string) (created bool, err error) {
	if err := c.Require(AccessWriteOnly); err != nil {
		return false, err
	}
	meta, err := c.server.proposeConfigure(c.ctx, &command.Configure{Tenant: c.Tenant(), Queue: name})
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
	s := c.server
	if err := cmp.Or(c.Require(AccessReadWrite), s.checkStorage(c.ctx)); err != nil {
		return false, err
	}
	meta, err := s.proposeConfigure(c.ctx, &command.Configure{Tenant: c.Tenant(), Queue: name, Options: options})
	if err != nil {
		return false, err
	}
	op := putTopic(meta.ID, value)
	result, err := s.proposeKV(c.ctx, op)
	if err == nil && !result.Applied && string(result.Value) == topicMark {
		op.Kind = kv.Put
		op.Expect = new(result.Version)
		result, err = s.proposeKV(c.ctx, op)
	}
	if result.Applied {
		c.Log().Info().Str("queue", name).RawJSON("topic", value).Dict("options", nonDefaultOptions(meta)).
			Msg("topic created")
	}
	return result.Applied, err
}

// findTopicKey returns the TopicKey of a queue of the caller, or "" if there is no such entry.
func (s *server) findTopicKey(ctx context.Context, queue string) (key string, err error) {
	tenant := callerOf(ctx).tenantID
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, ok := rd.Queue(tenant, queue)
		if !ok {
			return nil
		}
		entry, _, err := rd.Document(tenant, TopicNamespace, TopicKey(q.ID))
		key = entry.Key
		return err
	})
	return key, err
}

// checkTopicOptions rejects removeEmptyPartitions for a Kafka topic. A partition that is removed
// starts again at offset 0, so a consumer that has kept its offset would skip records.
func (s *server) checkTopicOptions(ctx context.Context, cmd *command.Configure) error {
	removes := func(o command.Option) bool { return o.Number == command.OptRemoveEmptyPartitions && o.Bool }
	if !slices.ContainsFunc(cmd.Options, removes) {
		return nil
	}
	s.tryCatchUp(ctx)
	key, err := s.findTopicKey(ctx, cmd.Queue)
	if key != "" {
		return badRequestf("removeEmptyPartitions cannot be set, because queue %q is a Kafka topic, "+
			"whose consumers keep offsets. Nothing was changed", cmd.Queue)
	}
	return err
}

// proposeKV runs one single-key operation of the caller, in any namespace.
func (s *server) proposeKV(ctx context.Context, op kv.Op) (kv.Result, error) {
	ops := []kv.Op{op}
	if err := kv.Validate(ops); err != nil {
		return kv.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	cmd := command.KV{Tenant: callerOf(ctx).tenantID, Ops: ops}
	out, err := propose[*kv.Outcome](ctx, s, command.KindKV, cmd.Append(nil))
	if err != nil {
		return kv.Result{}, err
	}
	return out.Results[0], nil
}
